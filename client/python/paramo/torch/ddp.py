"""Keeps DistributedDataParallel from the gradients that Paramo averages."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Any

import torch
from torch import Tensor, distributed, nn
from torch.nn.parallel import DistributedDataParallel

from paramo.torch import callers, private
from paramo.torch.messages import invalid
from paramo.torch.table.rows import by_handle

_REMOVE = (
    "remove it: distribute(..., sync=paramo.BSP(), workers=N) averages the "
    'gradients itself. To keep it, pass dense="external" and wrap afterwards'
)


def guard(
    model: nn.Module,
    tables: Collection[Tensor] = (),
    refuses_dense: Callable[[], bool] | None = None,
    hint: str = _REMOVE,
) -> None:
    """Refuses a wrapper in `model` now, and one around it when it is called.

    Args:
        tables: the weights that become tables. A later wrapper ignores them,
            and those that already are tables.
        refuses_dense: tells at that call whether a wrapper of only other
            parameters is an error. By default it is.
        hint: for a wrapper that holds a table.

    Raises:
        InvalidArgument: the model contains such a wrapper.
    """
    if not (distributed.is_available() and distributed.is_initialized()):
        return
    tables = {*tables, *(p for p in model.parameters() if id(p) in by_handle)}
    _check(model.modules(), tables, refuses_dense is None, hint)
    ignore(model, tables)

    def check(modules: Iterable[Any]) -> None:
        _check(modules, tables, refuses_dense is None or refuses_dense(), hint)

    _FirstCall(check).watch(model)


def ignore(module: nn.Module, tables: Collection[Tensor]) -> None:
    """Makes a later wrapper of `module` leave out these weights, and those
    that already are tables."""
    listed = module.named_parameters(remove_duplicate=False)
    if names := [k for k, p in listed if p in tables or id(p) in by_handle]:
        # DDP puts a dot before the names of the model's own parameters.
        vars(module)[private.DDP_IGNORED] = [
            *getattr(module, private.DDP_IGNORED, ()),
            *names,
            *(f".{name}" for name in names),
        ]


@contextlib.contextmanager
def with_stand_in(model: nn.Module) -> Iterator[None]:
    """Lets a wrapper take a model in which only tables train.

    DDP refuses a model without a parameter to reduce, so its constructor sees
    one more. That parameter never gets a gradient, and nothing is reduced.
    """
    vars(model)["named_modules"] = _StandIn(model)
    try:
        yield
    finally:
        vars(model).pop("named_modules", None)


class _StandIn:
    """Replaces `named_modules` on one module."""

    def __init__(self, model: nn.Module) -> None:
        self._model = model
        self._holder = nn.Module()

    def __call__(self, *args: Any, **kwargs: Any) -> Iterator[Any]:
        model = self._model
        holder = self._holder
        yield from type(model).named_modules(model, *args, **kwargs)
        if callers.module_of_new_ddp() is not model:
            return
        modules = type(model).named_modules(model)
        held = [x for _, y in modules for x in private.saved_tensors(y)]
        own = [tensors[key] for tensors, key in held]
        trained = [p for p in own if p is not None and p.requires_grad]
        if trained and not any(type(p) is nn.Parameter for p in trained):
            device = trained[0].device
            if not any(p.device == device for p in holder.parameters()):
                holder.unused = nn.Parameter(torch.zeros(1, device=device))
            yield "paramo_stand_in", holder


def _active_wrapper_of(model: nn.Module) -> Any:
    """Returns the wrapper in whose forward pass `model` is called, if any.

    PyTorch keeps one active wrapper for all threads, so it may be another
    model's.
    """
    wrapper = private.active_ddp()
    held = set() if wrapper is None else set(wrapper.parameters())
    return None if held.isdisjoint(model.parameters()) else wrapper


def _check(
    modules: Iterable[Any],
    tables: Collection[Tensor],
    refuses_dense: bool,
    hint: str,
) -> None:
    reduced = {
        parameter
        for module in modules
        if isinstance(module, DistributedDataParallel)
        for parameter in getattr(module, private.DDP_REDUCED)
    }
    if not reduced.isdisjoint(tables):
        raise invalid(
            "DistributedDataParallel already holds the embeddings", hint
        )
    if reduced and refuses_dense:
        raise invalid(
            "DistributedDataParallel already averages this model's gradients",
            "remove it, and pass workers= instead; distribute also needs "
            'sync=paramo.BSP() or dense="allreduce". To keep it, pass '
            'dense="external"',
        )


class _FirstCall:
    """A forward hook for the first training call; a copy of it does nothing."""

    def __init__(self, check: Callable[[Any], None] | None = None) -> None:
        self._check = check

    def watch(self, model: nn.Module) -> None:
        self._handle = nn.Module.register_forward_pre_hook(model, self)

    @torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
    def __call__(self, model: nn.Module, _: Any) -> None:
        if self._check is None or not torch.is_grad_enabled():
            return
        self._check([_active_wrapper_of(model), *model.modules()])
        self._handle.remove()

    def __reduce__(self) -> Any:
        return _FirstCall, ()
