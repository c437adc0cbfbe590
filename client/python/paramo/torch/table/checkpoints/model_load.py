"""Owns a load of a checkpoint, from its first check to its commit."""

from __future__ import annotations

import contextlib
import contextvars
import functools
import types
import weakref
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from torch import Tensor, nn

from paramo.internal import Link
from paramo.torch import callers
from paramo.torch.registry import registry
from paramo.torch.table.checkpoints.state_check import check_state

MARKS_MAX = 256  # held at one time, because each mark counts as a table

running = contextvars.ContextVar["ModelLoad | None"]("load", default=None)
_unfinished = weakref.WeakKeyDictionary[nn.Module, "ModelLoad"]()


class ModelLoad:
    """Keeps a model with parts of two states from training.

    1. `check_state` refuses a state that does not fit, before any write.
    2. Each table gets a mark, is written, and leaves its mark with `hold`.
    3. The commit uploads the dense layers, and then drops all marks.

    A `with` block commits at its end. An exception or a kill leaves the marks.

    Attributes:
        has_weights: the load has, or will have, a model's state.
        has_dense: that state has a dense parameter that trains.
        uploads: the functions that send loaded dense layers to the servers.
    """

    def __init__(self, parameters: Iterable[Tensor] = ()) -> None:
        self.has_weights = self.has_dense = False
        self._parameters = parameters
        self.uploads: list[Callable[[], None]] = []
        self._held: set[Any] = set()  # the `WriteCheck` of each written part
        # These three describe a call of PyTorch that `join` has found.
        self._errors: list[str] | None = None
        self._is_strict = True
        self._hooks = contextlib.ExitStack()

    def __enter__(self) -> ModelLoad:
        self._token = running.set(self)
        return self

    def __exit__(self, kind: Any, *_: Any) -> None:
        try:
            if kind is None:
                for upload in self.uploads:
                    upload()
                self._drop_marks(set(self._parameters if self._held else ()))
        finally:
            running.reset(self._token)

    @staticmethod
    def wrap(module: nn.Module, cleanup: contextlib.ExitStack) -> None:
        """Runs each `module.load_state_dict` as one load, until `cleanup`. An
        override of that method may change the state, and is left to `join`."""
        plain = nn.Module.load_state_dict

        @functools.wraps(plain)
        def load(
            self: Any, state_dict: Any, strict: bool = True, *a: Any, **k: Any
        ) -> Any:
            with ModelLoad._begin(self) as owner:
                owner.has_dense = check_state(self, state_dict, strict)
                return plain(self, state_dict, strict, *a, **k)

        if getattr(module.load_state_dict, "__func__", None) is plain:
            vars(module)["load_state_dict"] = types.MethodType(load, module)
            cleanup.callback(vars(module).pop, "load_state_dict", None)

    @staticmethod
    @contextlib.contextmanager
    def join(errors: list[str] | None = None) -> Iterator[ModelLoad]:
        """Makes the block a part of its caller's load, or else a whole load.

        If the caller is a module without `wrap`, or `set_state_dict`, the stack
        shows which module loads, and a post-hook of that module commits.

        Args:
            errors: PyTorch's `error_msgs`. An optimizer's load has none.
        """
        if load := running.get():
            yield load
            return
        call = callers.loading_module(is_under_way=errors is not None)
        if not call:
            with ModelLoad() as load:
                yield load
            return
        load = _unfinished.get(module := call["self"])
        if load is None or load._errors is not errors:
            load = _unfinished[module] = ModelLoad._begin(module)
            load._errors = errors
            load._parameters = ()
            if errors is not None:
                state = call["state_dict"]
                load._is_strict = call["strict"]
                load.has_dense = check_state(module, state, load._is_strict)
        token = running.set(load)
        try:
            yield load
        finally:
            running.reset(token)
        if load._held or load.uploads:
            load._hooks.close()
            add_hook: Any = nn.Module.register_load_state_dict_post_hook
            load._hooks.enter_context(add_hook(module, ModelLoad._after_call))

    def hold(self, check: Any) -> bool:
        """Returns whether the commit will drop the marks of a `WriteCheck`."""
        if len(self._held) < MARKS_MAX:
            self._held.add(check)
        return check in self._held

    @staticmethod
    def _begin(module: nn.Module) -> ModelLoad:
        """Takes over the marks of moments that `set_state_dict` has loaded."""
        load = ModelLoad(module.parameters())
        load.has_weights = True
        if earlier := _unfinished.pop(module, None):
            earlier._hooks.close()
            load._held = earlier._held if earlier._errors is None else set()
        return load

    @staticmethod
    def _after_call(module: nn.Module, keys: Any) -> None:
        """Commits, unless PyTorch is about to raise an error."""
        if load := _unfinished.get(module):
            if not (load._errors or (load._is_strict and any(keys))):
                with ModelLoad(module.parameters()) as commit:
                    commit._held = load._held
                    commit.uploads = load.uploads
            load._held = set()
            load.uploads = []

    def _drop_marks(self, loaded: set[Tensor]) -> None:
        """Waits for the next upload if the servers lack a loaded parameter."""
        for check in self._held:
            check.allow_steps()
        for cluster in {x.cluster for x in self._held} if loaded else ():
            for pipeline in registry(cluster).pipelines:
                modified = pipeline.dense.modified() if pipeline.dense else ()
                if any(remote.parameter in loaded for remote in modified):
                    later = functools.partial(self._drop_marks, loaded)
                    pipeline.dense.after_upload.append(later)
                    return
        for cluster in {x.cluster for x in self._held}:
            own = [x for x in self._held if x.cluster is cluster]
            if names := {name for x in own for name in x.finished_marks()}:
                Link(cluster).drop_tables(names)
            for check in own:
                check.note_dropped()
