"""Lets PyTorch's clipping and scaling handle a table beside sharded layers.

Each rank has only its own gradient of a table. The norm and the clamping must
apply to the mean gradient instead, as they do for the dense layers.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import torch
from torch import Tensor

from paramo.torch import assumptions, callers, private
from paramo.torch.external.mean_rows import MeanRows
from paramo.torch.external.ranks import Group
from paramo.torch.external.team import RankTeam
from paramo.torch.messages import invalid
from paramo.torch.step import clipping
from paramo.torch.table.rows import Rows
from paramo.torch.tensor import foreach, sharded, transfer
from paramo.torch.tensor.sparse_rows import SparseRows
from paramo.torch.tensor.virtual import Virtual


class SharedGradient(Virtual):
    """The `grad` of the table `rows`, or a view of that gradient."""

    rows: Rows
    owner: Clipping

    @staticmethod
    def mark(grad: Any, rows: Rows, owner: Clipping) -> None:
        if type(grad) is Virtual:
            vars(grad).update(rows=rows, owner=owner)
            grad.__class__ = SharedGradient

    @classmethod
    def __torch_function__(
        cls, func: Any, types: Any, args: Any = (), kwargs: Any = None
    ) -> Any:
        name = getattr(func, "__name__", "")
        kwargs = kwargs or {}
        with private.without_functions(), contextlib.ExitStack() as stack:
            if name in assumptions.NORMS and callers.clips_gradients():
                return _norms(*args[:2], **kwargs)
            if "clamp" in name or "clip" in name:
                leaves = private.tree_leaves((args, kwargs))
                grads = [x for x in leaves if isinstance(x, SharedGradient)]
                grads[0].owner.hold_means([x.rows for x in grads], stack)
            if "_foreach_" in name and _is_list(args[0]):
                if name.endswith("_") and not any(map(_is_list, args[1:])):
                    return _apply_apart(func, args, kwargs)
            result = func(*map(_plain_scalar, args), **kwargs)
            if args and isinstance(first := args[0], SharedGradient):
                if getattr(result, "source", None) is first.source:
                    cls.mark(result, first.rows, first.owner)  # as for `data`
            return result


class Clipping:
    """Makes each `grad` of these tables a `SharedGradient`, until `close`."""

    def __init__(self, team: RankTeam, tables: Iterable[Rows]) -> None:
        self._team = team
        self._tables = list(tables)
        self._is_exact = True
        if team.ranks.size > 1:
            assumptions.check_clipping()
        private.allow_foreach(SharedGradient)
        for rows in self._tables:
            rows.gradient.handle.on_read = functools.partial(self._show, rows)

    def close(self) -> None:
        for rows in self._tables:
            rows.gradient.handle.on_read = None

    @contextlib.contextmanager
    def approximating(self) -> Iterator[None]:
        """In this block, the ranks exchange only one number for each norm."""
        self._is_exact = False
        try:
            yield
        finally:
            self._is_exact = True

    def norms(self, tables: Sequence[Rows], order: float) -> list[float]:
        """Returns the norm of each table's mean gradient."""
        clipping.check_order(order)
        found: dict[Rows, float] = {}
        for group, own in self._by_holders(tables):
            means = MeanRows(self._team, group, own, self._is_exact)
            found.update(zip(own, means.norms(order), strict=True))
        return [found[x] for x in tables]

    def hold_means(
        self, tables: Sequence[Rows], stack: contextlib.ExitStack
    ) -> None:
        """Gives the gradients their mean values, until `stack` is closed."""
        for group, own in self._by_holders(tables):
            if len(group) == len(self._team.layout.sharers):
                continue
            # Another loop would leave out the ranks without a gradient.
            if not callers.clips_gradients():
                raise invalid(
                    "this rank would clamp its own gradient of a table, which "
                    "is not the mean gradient of the workers",
                    "call torch.nn.utils.clip_grad_value_ on all ranks",
                )
            stack.enter_context(MeanRows(self._team, group, own).in_place())

    def _show(self, rows: Rows, grad: Any) -> Any:
        """A rank that has not used a table must still join the exchange."""
        weight = rows.gradient.handle
        if grad is None and weight.requires_grad and callers.clips_gradients():
            keys = torch.empty(0, dtype=torch.int64, device="cpu")
            values = torch.empty(0, rows.dim, device=weight.device)
            grad = SparseRows(rows.count, keys, values).tensor()
        SharedGradient.mark(grad, rows, self)
        return grad

    def _by_holders(
        self, tables: Sequence[Rows]
    ) -> list[tuple[Group, list[Rows]]]:
        """Groups the tables in an order that is the same on all ranks."""
        layout = self._team.layout
        groups: dict[Group, list[Rows]] = {}
        for rows in dict.fromkeys(tables):
            holders = layout.holders.get(rows.spec.declared, layout.stage)
            groups.setdefault(holders, []).append(rows)
        return [
            (group, sorted(groups[group], key=lambda x: x.spec.declared))
            for group in sorted(groups)
        ]


def _norms(
    tensors: Any,
    ord: float = 2.0,  # noqa: A002
    dtype: torch.dtype | None = None,
) -> Any:
    """Takes the arguments of `vector_norm` or of its `foreach` version."""

    def of_one_kind(alike: list[Any]) -> Any:
        if not isinstance(first := alike[0], SharedGradient):
            return private.foreach_norm(alike, ord, dtype=dtype)
        norms = first.owner.norms([x.rows for x in alike], float(ord))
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
