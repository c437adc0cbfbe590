"""Adds to the gradients of many tables, with few copies and waits."""

from __future__ import annotations

import collections
from collections.abc import Sequence
from typing import Any, Protocol

import torch
from torch import Tensor

from paramo.torch.table.group_gradient import (
    GroupGradient,
    PlannedKeys,
    Share,
    by_group,
)
from paramo.torch.tensor import foreach, transfer
from paramo.torch.tensor.sparse_rows import SparseRows, check_rests

Sparse = tuple[Tensor, Tensor]  # distinct keys [n] and rows [n, dim]


class Weight(Protocol):
    """Holds a gradient, as `TableWeight` does."""

    share: Share | None
    sent_share: Share | None
    held: SparseRows | None
    shown: Tensor | None
    planned: PlannedKeys | None

    def unsent_gradient(self) -> SparseRows | None: ...

    def replace_gradient(self, keys: Tensor, rows: Tensor) -> None: ...


def add_groups(groups: Sequence[tuple[Sequence[Any], GroupGradient]]) -> None:
    """Adds each member of each group to the gradient of its weight."""
    terms: list[tuple[Weight, Tensor, Tensor]] = []
    for weights, group in groups:
        for own, layer in _layers(weights, group):
            terms += _add_shares(own, layer)
    if terms:
        add(terms)


def _layers(
    weights: Sequence[Any], group: GroupGradient
) -> list[tuple[Sequence[Any], GroupGradient]]:
    """Splits a group in which a weight has several members."""
    if len(set(map(id, weights))) == len(weights):
        return [(weights, group)]
    counts: collections.Counter[int] = collections.Counter()
    layers: dict[int, list[int]] = {}
    for index, weight in enumerate(weights):
        counts[id(weight)] += 1
        layers.setdefault(counts[id(weight)], []).append(index)
    return [([weights[i] for i in x], group.select(x)) for x in layers.values()]


def _add_shares(
    weights: Sequence[Any], group: GroupGradient
) -> list[tuple[Weight, Tensor, Tensor]]:
    """Returns the terms for the weights whose gradients are in no group."""
    terms = []
    shares: dict[int, Share | None] = {}
    for index, weight in enumerate(weights):
        if weight.sent_share:
            weight.graph_inputs = ()
        share = weight.share
        weight.sent_share = None
        if (
            weight.held is not None
            or weight.shown is not None
            or (share and share[0].tables[share[1]] is not group.tables[index])
        ):
            weight.unsent_gradient()  # leaves its group
            weight.planned, rows = group.member(index, weight.device)
            terms.append((weight, weight.planned.keys, rows))
        else:
            shares[index] = share
    indices = list(shares)
    found = list(shares.values())
    for earlier, positions in by_group(found).items():
        members = [x[1] for i in positions if (x := found[i])]
        partners = [indices[i] for i in positions]
        group = group.plus(earlier.select(members), partners)
    for index in shares:
        weights[index].share = group, index
    return terms


def add(terms: Sequence[tuple[Weight, Tensor, Tensor]]) -> None:
    """Adds each term's rows to its weight's gradient at its distinct keys."""
    weights: list[Any] = [weight for weight, _, _ in terms]
    placed = place([rows for _, _, rows in terms], weights)
    parts: dict[Weight, list[Sparse]] = {}
    for (weight, keys, _), rows in zip(terms, placed, strict=True):
        parts.setdefault(weight, []).append((keys, rows))
    held = {x: own for x in parts if (own := x.unsent_gradient()) is not None}
    check_rests(held.values())
    # zero_grad(set_to_none=False) leaves zeros, whose keys are dropped.
    kept = foreach.read_norms([x.nonzero()[1] for x in held.values()], 1)
    for (weight, own), is_kept in zip(held.items(), kept, strict=True):
        if is_kept:
            parts[weight].insert(0, own.nonzero())
    for weight, total in zip(parts, sums(list(parts.values())), strict=True):
        weight.replace_gradient(*total)


def place(tensors: Sequence[Tensor], targets: Sequence[Tensor]) -> list[Tensor]:
    """Moves each tensor to the device of its target."""
    results = list(tensors)
    moved = [i for i, x in enumerate(tensors) if x.device != targets[i].device]
    hosts = transfer.download_all([tensors[i] for i in moved])
    placed = transfer.upload_like(hosts, [targets[i] for i in moved])
    for index, tensor in zip(moved, placed, strict=True):
        results[index] = tensor
    return results


def sums(groups: Sequence[Sequence[Sparse]]) -> list[Sparse]:
    """Adds up each group, on the device of its first member."""
    results = [parts[0] for parts in groups]
    merged = {
        index: torch.cat([x.cpu() for x, _ in parts]).unique(
            return_inverse=True
        )
        for index, parts in enumerate(groups)
        if len(parts) > 1
    }
    inverses = transfer.upload_like(
        [inverse for _, inverse in merged.values()],
        [results[index][1] for index in merged],
    )
    for index, inverse in zip(merged, inverses, strict=True):
        keys = merged[index][0]
        first = results[index][1]
        dtype = torch.promote_types(first.dtype, groups[index][-1][1].dtype)
        total = first.new_zeros(len(keys), first.shape[1], dtype=dtype)
        # One at a time, because a device adds equal indices in any order.
        for _, rows in groups[index]:
            total.index_add_(0, inverse[: len(rows)], rows.to(total))
            inverse = inverse[len(rows) :]
        results[index] = keys, total
    return results
