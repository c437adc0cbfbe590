"""Accumulates row gradients where PyTorch's utilities can see them."""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import torch
from torch import Tensor

from paramo.torch import private
from paramo.torch.table.gradients import accumulate
from paramo.torch.table.gradients.accumulate import Sparse as Sparse
from paramo.torch.table.gradients.group_gradient import GroupGradient, by_group
from paramo.torch.table.weight import TableSource, TableWeight
from paramo.torch.tensor import foreach, transfer
from paramo.torch.tensor.sparse_rows import SparseRows, check_rests


class RowGradient:
    """Keeps a table's gradient as the `grad` of its weight.

    Clipping, unscaling, freezing and `zero_grad` therefore work unchanged.
    """

    def __init__(self, source: TableSource) -> None:
        self.handle: TableWeight = TableWeight.of(
            source, torch.float32, torch.device("cpu")
        ).requires_grad_()

    def get(self) -> Sparse | None:
        held = self.handle.gradient()
        if held is None or held.is_sent:
            return None
        keys, rows = held.nonzero()
        if held.was_zeroed and not rows.any():
            return None
        return (keys, rows) if len(keys) else None

    def set(self, value: Sparse | None) -> None:
        if value is None:
            self.handle.clear_gradient()
        else:
            weight = self.handle
            weight.update_held()  # drops what autograd has left
            keys, rows = value[0], value[1].to(weight.device)
            weight.replace_gradient(SparseRows(weight.source.count, keys, rows))


class Collected(NamedTuple):
    """The unsent gradients of some tables, by their positions in a list.

    Attributes:
        groups: each with the positions of its members, which are all listed.
        singles: the tables that are in no group.
    """

    groups: list[tuple[GroupGradient, list[int]]]
    singles: dict[int, Sparse]


def collect(gradients: Sequence[RowGradient]) -> Collected:
    """Waits at most once for a device."""
    held = _update_held(gradients)
    members: list[Any] = [x and (None if x.is_sent else x) for x in held]
    singles: dict[int, Sparse] = {}
    if doubtful := [
        i
        for i, x in enumerate(members)
        if x and (x.group is None or x.rest is not None or x.was_zeroed)
    ]:
        check_rests(members[i] for i in doubtful)
        for i in doubtful:
            if not accumulate.is_member(members[i]):
                members[i] = None
                if found := gradients[i].get():
                    singles[i] = found
    groups = []
    for whole, own in by_group(members).items():
        group = whole.select([members[i].index for i in own])
        for index, i in enumerate(own if group is not whole else ()):
            members[i].group, members[i].index = group, index
        groups.append((group, own))
    return Collected(groups, singles)


def flat(gradients: Sequence[RowGradient]) -> list[Tensor]:
    """Returns matrices that together have each row of the gradients once."""
    groups, singles = collect(gradients)
    return [x.values for x, _ in groups] + [x[1] for x in singles.values()]


def scale(gradients: Sequence[RowGradient], factor: float) -> None:
    groups, singles = collect(gradients)
    for group, _ in groups:
        group.replace(group.values * factor)
    scaled = foreach.clone([rows for _, rows in singles.values()])
    foreach.scale(scaled, factor)
    for (i, (keys, _)), rows in zip(singles.items(), scaled, strict=True):
        gradients[i].set((keys, rows))


def any_modified(gradients: Sequence[RowGradient]) -> bool:
    """Returns whether a gradient was changed after the backward pass."""
    held = [x for x in _update_held(gradients) if x and x.changed]
    return any(not x.is_sent and x.values.any() for x in held)


def _update_held(gradients: Sequence[RowGradient]) -> list[SparseRows | None]:
    """Makes a call only for a weight whose `grad` the program has read or set,
    or that autograd has given a gradient."""
    weights = [x.handle for x in gradients]
    dense = map(private.PlainTensor.grad.__get__, weights)
    return [
        x.held if x.shown is None and grad is None else x.update_held()
        for x, grad in zip(weights, dense, strict=True)
    ]


def get_all(gradients: Sequence[RowGradient]) -> list[Sparse | None]:
    """Calls `get` on each, with at most one wait for a device. `collect` is
    cheaper, because it makes no tensor for each table."""
    check_rests(x.handle.held for x in gradients if x.handle.held is not None)
    return [x.get() for x in gradients]


def by_name(tables: Mapping[str, RowGradient]) -> dict[str, Sparse | None]:
    """Returns host tensors with memory of their own, to send to peers."""
    found = get_all(list(tables.values()))
    rows = iter(transfer.download_all([x[1] for x in found if x]))
    return {
        name: (x[0], next(rows).clone()) if x else _without_rows(own)
        for (name, own), x in zip(tables.items(), found, strict=True)
    }


def _without_rows(gradient: RowGradient) -> Sparse | None:
    """Tells a gradient without rows from no gradient."""
    if (held := gradient.handle.held) is None or held.is_sent:
        return None
    shape = 0, held.values.shape[1]
    return (
        held.keys[:0].clone(),
        torch.empty(shape, dtype=torch.float32, device="cpu"),
    )


def set_means(
    tables: Mapping[str, RowGradient],
    ranks: Sequence[Mapping[str, Sparse | None]],
    weights: Sequence[float],
) -> None:
    """Sets the weighted mean of the workers' results of `by_name`."""
    groups = {}
    for name, gradient in tables.items():
        if parts := [
            (x[0], x[1].cpu() * (weights[index] / sum(weights)))
            for index, rank in enumerate(ranks)
            if (x := rank.get(name))
        ]:
            groups[gradient] = parts
        elif gradient.get() is not None:  # zeros stay, as in PyTorch
            gradient.set(None)
    means = accumulate.sums(list(groups.values()))
    placed = accumulate.place(
        [rows for _, rows in means], [gradient.handle for gradient in groups]
    )
    for gradient, (keys, _), rows in zip(groups, means, placed, strict=True):
        gradient.set((keys, rows))
