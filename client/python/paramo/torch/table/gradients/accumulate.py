"""Adds to the gradients of many tables, with few copies and waits."""

from __future__ import annotations

import threading
from collections.abc import Sequence
from typing import Any

import torch
from torch import Tensor

from paramo.torch.table.gradients.group_gradient import GroupGradient, by_group
from paramo.torch.tensor import foreach, transfer
from paramo.torch.tensor.sparse_rows import MemberRows, SparseRows, check_rests

Sparse = tuple[Tensor, Tensor]  # distinct keys [n] and rows [n, dim]
# A `TableWeight`, with distinct keys and their rows.
Term = tuple[Any, Tensor, Tensor]

# The backward pass of a reentrant checkpoint runs on another thread.
_lock = threading.RLock()


def add_groups(groups: Sequence[tuple[Sequence[Any], GroupGradient]]) -> None:
    """Adds each member of each group to the gradient of its weight."""
    terms: list[Term] = []
    with _lock:
        for weights, group in groups:
            if len(set(map(id, weights))) == len(weights):
                terms += _add_members(weights, group)
            else:  # a module has read two tables in this pass
                terms += [_term(x, group, i) for i, x in enumerate(weights)]
        if terms:
            add(terms)


def is_member(held: SparseRows) -> bool:
    """Whether its part of a group is all that there is to the gradient. Call
    `check_rests` first."""
    is_whole = held.rest is None or not held.has_rest
    return held.group is not None and is_whole and not held.was_zeroed


def _term(weight: Any, group: GroupGradient, index: int) -> Term:
    return weight, group.keys(index), group.member(index)


def _add_members(weights: Sequence[Any], group: GroupGradient) -> list[Term]:
    """Returns the terms for the weights whose gradients are in no group."""
    earlier: list[Any] = [
        None if x.held is None else x.unsent_gradient() for x in weights
    ]
    terms: list[Term] = []
    apart = set()
    if any(earlier):
        check_rests(filter(None, earlier))
        for index, held in enumerate(earlier):
            if held and not (
                is_member(held)
                and held.group.tables[held.index] is group.tables[index]
            ):
                terms.append(_term(weights[index], group, index))
                apart.add(index)
                earlier[index] = None
        for before, partners in by_group(earlier).items():
            members = [earlier[i].index for i in partners]
            group = group.plus(before.select(members), partners)
    for index, weight in enumerate(weights):
        if index not in apart:
            member = MemberRows(weight.source.count, group, index)
            if weight.shown is None:
                weight.held = member
            else:
                weight.replace_gradient(member)
    return terms


def add(terms: Sequence[Term]) -> None:
    """Adds each term's rows to its weight's gradient at its distinct keys."""
    weights: list[Any] = [weight for weight, _, _ in terms]
    placed = place([rows for _, _, rows in terms], weights)
    parts: dict[Any, list[Sparse]] = {}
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
        weight.replace_gradient(SparseRows(weight.source.count, *total))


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
