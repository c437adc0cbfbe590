"""Tells a run when the program saves or loads the state of its module."""

from __future__ import annotations

import weakref
from contextlib import ExitStack
from typing import Any

from torch import nn

from paramo.torch import private
from paramo.torch.run.placement import SavePlacement
from paramo.torch.run.state import RunState
from paramo.torch.table import selection
from paramo.torch.table.checkpoints.model_load import ModelLoad
from paramo.torch.table.checkpoints.saved_rows import SavedRows

_ORIGIN = "paramo_origin"  # in the metadata of the model's own module


class ModuleHooks:
    """Hooks every submodule until `cleanup`, because a program may load a
    single submodule."""

    def __init__(
        self, state: RunState, placement: SavePlacement, cleanup: ExitStack
    ) -> None:
        assert state.model is not None
        self._state = state
        self._placement = placement
        self._names = state.model.parts.names
        self._loaded = set[str]()
        self._tables = state.pipeline.tables
        model = state.model.module
        plain_names = selection.plain_names(model)
        for path, module in model.named_modules():
            if not plain_names[path]:  # the model, or a wrapper of the model
                hook = WeakHook(self._before_load)
                cleanup.enter_context(private.add_load_hook(module, hook))
            own = nn.Module.named_parameters(module, recurse=False)
            if keys := {k: self._names[x] for k, x in own if x in self._names}:
                hook = WeakHook(self._count_parameters, keys)
                cleanup.enter_context(private.add_load_hook(module, hook))
            if private.saved_tensors(module):
                hook = WeakHook(self._note_tensors, weakref.ref(module))
                cleanup.enter_context(private.add_load_hook(module, hook))
        if state.records_origin:
            hook = WeakHook(self._after_save)
            cleanup.enter_context(private.add_save_hook(model, hook))
        if self._tables.names:
            ModelLoad.wrap(model, cleanup)
            tables = state.model.parts.tables.values()
            saved = [x.checks.saved_rows for x in tables]
            SavedRows.watch(model, saved, resumes=state.decision.plan.keeps)

    def _after_save(self, *arguments: Any) -> None:
        arguments[-1][_ORIGIN] = self._tables.role.origin()

    def _before_load(self, _: Any, __: str, metadata: Any, *rest: Any) -> None:
        self._tables.role.admit(metadata.get(_ORIGIN))
        with ModelLoad.join(errors=rest[-1]) as load:
            if self._tables.names:
                self._placement.join_load(load)

    def _count_parameters(
        self, keys: dict[str, str], state: Any, prefix: str, *_: Any
    ) -> None:
        if self._state.decision.is_open:
            self._loaded.update(keys[x] for x in keys if prefix + x in state)
            self._state.decision.learn(loaded_parameters=len(self._loaded))

    def _note_tensors(
        self,
        module: weakref.ref[nn.Module],
        state: Any,
        prefix: str,
        metadata: Any,
        *_: Any,
    ) -> None:
        if (layer := module()) is None:
            return
        keys = (key for _, key in private.saved_tensors(layer))
        loaded = {x: state[prefix + x] for x in keys if prefix + x in state}
        assigns = bool(metadata.get("assign_to_params_buffers"))
        if tensors := self._state.last_step.note_load(layer, loaded, assigns):
            self._placement.note_load(tensors)


class WeakHook:
    """Refers to a method weakly, because the module outlives its run."""

    def __init__(self, method: Any, *first: Any) -> None:
        self._method = weakref.WeakMethod(method)
        self._first = first

    def __call__(self, *arguments: Any) -> None:
        if method := self._method():
            method(*self._first, *arguments)

    def __reduce__(self) -> Any:
        """Gives a built-in function that ignores its arguments and returns
        None, so that a copy of the module can be unpickled without Paramo."""
        return getattr, ("", "__init__")
