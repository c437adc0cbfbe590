"""Runs a model's own code on a coming batch, only to see its tables' ids.

The code runs before its turn and again in the forward pass, so the first run
must change nothing. It therefore ends before the first operator that would
compute a dense layer or have a lasting effect.
"""

from __future__ import annotations

import contextlib
import copy
import functools
import random
import threading
from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple, NoReturn

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn.modules.module import register_module_forward_pre_hook

from paramo.torch import private
from paramo.torch.batch.call import Pooling
from paramo.torch.batch.inputs import count_bags
from paramo.torch.foreign import is_instance
from paramo.torch.messages import invalid
from paramo.torch.table.rows import Rows
from paramo.torch.tensor.virtual import Virtual, aten, written

# Calls the model's tables for a batch. Its result is ignored.
LookupsOf = Callable[[Any], object]

_HINT = (
    "call only the submodule that computes the keys and passes them to the "
    "table. If the keys need more than that, name them with keys="
)

# PyTorch's own attributes of a module, such as its hooks, without its tensors.
_UNPROTECTED = vars(nn.Module()).keys() - private.TENSOR_DICTS

# A run changes settings of the whole process, and then restores them.
_lock = threading.RLock()


class _Running(threading.local):
    recorder: Recorder | None = None


running = _Running()


class DryRun:
    """Runs the function of `lookups=` on the batches of one pass.

    Args:
        model: the function may call any method of its modules, which no hook
            would see.
    """

    def __init__(self, function: LookupsOf, model: nn.Module | None) -> None:
        self._function = function
        self._model = model
        self._has_reached_table = False

    @torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
    def inputs(self, batch: Any) -> list[tuple[Rows, Tensor]]:
        """Returns the table and the ids of each lookup, in their order.

        Raises:
            InvalidArgument: the function has ended before its first table, and
                has reached no table in an earlier batch either.
        """
        recorder = Recorder()
        # The function may replace the entries of its batch.
        own = private.tree_map_only(object, _shallow_copy, batch)
        with recorder.recording(), contextlib.suppress(_Ended):
            for root in self._model, getattr(self._function, "__self__", None):
                if isinstance(root, nn.Module):
                    recorder.protect(root.modules())
            self._function(own)
        self._has_reached_table |= bool(recorder.inputs)
        if recorder.end and not self._has_reached_table:
            raise invalid(
                f"lookups= {recorder.end} before it calls a table", _HINT
            )
        return recorder.inputs


class _Ended(Exception):
    """Unwinds the function of a dry run."""


class _Operator(NamedTuple):
    is_view: bool
    is_pointwise: bool
    writes: bool
    end: str | None  # why no dry run may use it


class Recorder(private.TorchDispatchMode):
    """Sees the modules, operators and lookups of one dry run.

    Attributes:
        inputs: the table and the ids of each lookup.
        end: what the function was about to do, if it was ended.
    """

    def __init__(self) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self.inputs: list[tuple[Rows, Tensor]] = []
        self.end: str | None = None
        self._made: set[Any] = set()  # the storages that the run may write
        self._outputs: set[Any] = set()  # those of tables, without values
        self._protected: set[nn.Module] = set()
        # The containers of those modules, each with a copy.
        self._held: list[tuple[Any, Any]] = []

    @contextlib.contextmanager
    def recording(self) -> Iterator[None]:
        with _lock, contextlib.ExitStack() as undo:
            undo.callback(_restore, self._held)
            undo.callback(random.setstate, random.getstate())
            undo.callback(np.random.set_state, np.random.get_state(False))
            # A compiled graph would hide its operators.
            undo.enter_context(torch.compiler.set_stance("force_eager"))
            undo.enter_context(register_module_forward_pre_hook(self._enter))
            undo.callback(setattr, running, "recorder", running.recorder)
            running.recorder = self
            with torch.no_grad(), self:
                yield

    def protect(self, modules: Iterable[nn.Module]) -> None:
        """Restores their attributes after the run, and the entries of those
        that are lists or dicts."""
        for module in set(modules) - self._protected:
            self._protected.add(module)
            own = vars(module)
            self._held += [
                (x, list(x) if isinstance(x, list) else dict(x))
                for x in (own, *map(own.get, own.keys() - _UNPROTECTED))
                if isinstance(x, (dict, list))
            ]

    def look_up(
        self,
        rows: Rows,
        pooling: Pooling,
        dtype: torch.dtype,
        ids: Tensor,
        offsets: Tensor | None,
        weights: Tensor | None,
    ) -> Tensor:
        """Records a call as `make_call` takes it. Returns an output that has
        the right shape and no values."""
        self.inputs.append((rows, ids.clone()))
        shape: tuple[int, ...] = ids.shape
        if pooling[0] is not None:
            shape = (count_bags(pooling, ids, offsets, weights),)
        return self._output((*shape, rows.dim), dtype, ids.device)

    def __torch_dispatch__(
        self, func: Any, types: Any, args: Any = (), kwargs: Any = None
    ) -> Any:
        kwargs = kwargs or {}
        operator = _describe(func)
        if operator.end:
            self._stop(operator.end)
        uses_output = False
        for tensor in _tensors((*args, *kwargs.values())):
            if isinstance(tensor, Virtual):
                self._stop("uses a table's weight")
            if isinstance(tensor, nn.Parameter) and tensor.is_floating_point():
                self._stop(f"uses a dense parameter of {list(tensor.shape)}")
            if self._outputs and _storage(tensor) in self._outputs:
                if func is aten._to_copy.default:
                    dtype = kwargs.get("dtype") or tensor.dtype
                    device = kwargs.get("device") or tensor.device
                    return self._output(tensor.shape, dtype, device)
                # An embedding's own `forward` may scale its rows.
                is_scaled = operator.is_pointwise and tensor.is_floating_point()
                if not (operator.is_view or is_scaled):
                    self._stop("uses a table's output")
                uses_output = True
        if operator.writes:
            changed = _tensors(written(func, args, kwargs))
            if not self._made.issuperset(map(_storage, changed)):
                self._stop("changes a buffer or the batch in place")
        result = func(*args, **kwargs)
        if not operator.is_view:
            made = set(map(_storage, _tensors([result])))
            self._made |= made
            if uses_output:
                self._outputs |= made
        return result

    def _enter(self, module: nn.Module, _: Any) -> None:
        """Precedes the module's own hooks, and those of FSDP2."""
        if running.recorder is not self:  # another thread calls the module
            return
        if (
            isinstance(module, nn.parallel.DistributedDataParallel)
            or is_instance(module, "torch.distributed.fsdp", "FSDPModule")
            or hasattr(module, private.COMPILED)
        ):
            self._stop(f"calls the wrapped module {type(module).__name__}")
        self.protect([module])

    def _output(
        self, shape: tuple[int, ...], dtype: torch.dtype, device: torch.device
    ) -> Tensor:
        output = torch.empty(shape, dtype=dtype, device=device)
        self._outputs.add(_storage(output))
        return output

    def _stop(self, end: str) -> NoReturn:
        self.end = self.end or end
        raise _Ended(f"lookups= {end}")


@functools.cache
def _describe(func: Any) -> _Operator:
    end = None
    if torch.Tag.nondeterministic_seeded in func.tags:
        end = "draws random numbers"
    elif "c10d" in func.namespace:
        end = "communicates with other ranks"
    # `torch.tensor` presents its new tensor as a view.
    is_view = func.is_view and func is not aten.lift_fresh.default
    is_pointwise = torch.Tag.pointwise in func.tags
    return _Operator(is_view, is_pointwise, func._schema.is_mutable, end)


def _tensors(values: Iterable[Any]) -> Iterator[Tensor]:
    """Takes the arguments or results of an operator."""
    for value in values:
        if isinstance(value, Tensor):
            yield value
        elif isinstance(value, (list, tuple)):
            yield from _tensors(value)


def _storage(tensor: Tensor) -> object:
    """Returns an object that is the same for all views of the tensor."""
    is_strided = tensor.layout == torch.strided
    return tensor.untyped_storage() if is_strided else tensor


def _shallow_copy(value: object) -> object:
    return value if isinstance(value, Tensor) else copy.copy(value)


def _restore(containers: Iterable[tuple[Any, Any]]) -> None:
    for held, before in containers:
        if isinstance(held, list):
            held[:] = before
            continue
        for name in held.keys() - before.keys():
            del held[name]
        for name, value in before.items():
            if held.get(name, before) is not value:  # it may be read-only
                held[name] = value
