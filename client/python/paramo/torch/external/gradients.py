"""Lets PyTorch's clipping and scaling handle a table beside sharded layers.

Each rank has only its own gradient of a table. If it clipped by that norm, the
ranks would scale their dense gradients differently, and their layers diverge.
"""

from __future__ import annotations

import functools
import math
from collections.abc import Callable, Iterable
from typing import Any

import torch
from torch import Tensor
from torch.nn.utils import clip_grad

from paramo.torch import assumptions, callers, private
from paramo.torch.external.team import RankTeam
from paramo.torch.messages import warn
from paramo.torch.step import clipping
from paramo.torch.table import gradient
from paramo.torch.table.rows import Rows
from paramo.torch.tensor import foreach, sharded, transfer
from paramo.torch.tensor.sparse_rows import SparseRows
from paramo.torch.tensor.virtual import Virtual

_DIFFERENCE = (
    "clipping computes a table's norm from one number per rank, as if no two "
    "ranks used the same row, so the norm can differ from that of one process"
)
_CLAMPED = (
    "each worker clamps its own gradient of a table, before the servers "
    "average them, so the result can differ from that of one process"
)


class SharedGradient(Virtual):
    """The `grad` of a table. `shared_norm` takes the order of the norm."""

    shared_norm: Callable[[float], float]
    is_partial: bool  # other workers have the rest of the gradient

    @classmethod
    def __torch_function__(
        cls, func: Any, types: Any, args: Any = (), kwargs: Any = None
    ) -> Any:
        name = getattr(func, "__name__", "")
        kwargs = kwargs or {}
        with private.without_functions():
            if name in assumptions.NORMS:
                if callers.clips_gradients():
                    return _norms(*args[:2], **kwargs)
            if "clamp" in name or "clip" in name:
                leaves = private.tree_leaves(args)
                shared = (x for x in leaves if isinstance(x, SharedGradient))
                grads = (x for x in shared if x.is_partial)
                if next(grads, None) is not None:
                    warn(_CLAMPED)
            if "_foreach_" in name and isinstance(args[0], list | tuple):
                if name.endswith("_") and not any(map(_is_list, args[1:])):
                    return _apply_apart(func, args, kwargs)
            return func(*map(_plain_scalar, args), **kwargs)


class Norms:
    """Exchanges one number per table, once in each clipping call."""

    def __init__(self, team: RankTeam, tables: Iterable[Rows]) -> None:
        self._team = team
        self._tables = sorted(tables, key=lambda rows: rows.spec.declared)
        if team.ranks.size > 1:
            assumptions.check_clipping()
        private.allow_foreach(SharedGradient)
        self._unused: dict[tuple[Rows, float], float] = {}
        for rows in self._tables:
            rows.gradient.handle.on_read = functools.partial(self._show, rows)

    def forget(self) -> None:
        self._unused.clear()

    def close(self) -> None:
        for rows in self._tables:
            rows.gradient.handle.on_read = None

    def _show(self, rows: Rows, grad: Any) -> Any:
        """A rank that has not used a table must still join the exchange."""
        weight = rows.gradient.handle
        if grad is None and weight.requires_grad and callers.clips_gradients():
            keys = torch.empty(0, dtype=torch.int64, device="cpu")
            values = torch.empty(0, rows.dim, device=weight.device)
            grad = SparseRows(rows.count, keys, values).tensor()
        if type(grad) is Virtual:
            vars(grad)["shared_norm"] = functools.partial(self._norm, rows)
            vars(grad)["is_partial"] = self._team.size > 1
            grad.__class__ = SharedGradient
        return grad

    def _norm(self, rows: Rows, order: float) -> float:
        if (rows, order) not in self._unused:
            self._exchange(rows, order)
        return self._unused.pop((rows, order))

    def _exchange(self, asked: Rows, order: float) -> None:
        team = self._team
        layout = self._team.layout
        holders = {
            x: layout.holders.get(x.spec.declared, layout.stage)
            for x in self._tables
        }
        tables = [x for x in self._tables if holders[x] == holders[asked]]
        is_shared = len(holders[asked]) > len(layout.sharers)
        call = callers.arguments_of(clip_grad.__name__, "clip_grad_norm_")
        if is_shared and call.get("max_norm") != math.inf:  # inf only measures
            warn(_DIFFERENCE)
        power = 1.0 if order == math.inf else order
        clipping.check_order(order)
        found = gradient.get_all([x.gradient for x in tables])
        norms = iter(foreach.read_norms([x[1] for x in found if x], order))
        own = [next(norms) ** power * layout.pushes if x else 0 for x in found]
        totals = team.ranks.reduce(own, order != math.inf, holders[asked])
        for rows, total in zip(tables, totals, strict=True):
            self._unused[rows, order] = total ** (1 / power) / team.size


def _norms(
    tensors: Any,
    ord: float = 2.0,  # noqa: A002
    dtype: torch.dtype | None = None,
) -> Any:
    """Takes the arguments of `vector_norm` or of its `foreach` version."""

    def of_one_kind(alike: list[Any]) -> Any:
        if not isinstance(first := alike[0], SharedGradient):
            return private.foreach_norm(alike, ord, dtype=dtype)
        norms = [x.shared_norm(float(ord)) for x in alike]
        host = torch.tensor(norms, dtype=dtype or first.dtype, device="cpu")
        return transfer.upload_all([host], first.device)[0].unbind()

    if _is_list(tensors):
        return foreach.apply(of_one_kind, tensors)
    return of_one_kind([tensors])[0]


def _apply_apart(func: Any, args: Any, kwargs: Any) -> None:
    """A `DTensor` refuses to be in one list with other tensors."""
    for kind in dict.fromkeys(map(type, args[0])):
        others = map(_plain_scalar, args[1:])
        alike = [x for x in args[0] if type(x) is kind]
        is_sharded = sharded.is_sharded(alike[0])
        func(alike, *(args[1:] if is_sharded else others), **kwargs)


def _is_list(value: Any) -> bool:
    return isinstance(value, list | tuple)


def _plain_scalar(value: Any) -> Any:
    is_scalar = isinstance(value, Tensor) and not value.dim()
    return sharded.whole(value) if is_scalar else value
