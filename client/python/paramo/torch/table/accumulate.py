"""Adds to the gradients of many tables, with few copies and waits."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Protocol

import torch
from torch import Tensor

from paramo.torch.tensor import transfer
from paramo.torch.tensor.sparse_rows import SparseRows, check_rests

Sparse = tuple[Tensor, Tensor]  # distinct keys [n] and rows [n, dim]


class Weight(Protocol):
    """Holds a gradient, as `TableWeight` does."""

    def unsent_gradient(self) -> SparseRows | None: ...

    def replace_gradient(self, keys: Tensor, rows: Tensor) -> None: ...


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
    kept = transfer.download_all([x.nonzero()[1].any() for x in held.values()])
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
        keys, first = merged[index][0], results[index][1]
        dtype = torch.promote_types(first.dtype, groups[index][-1][1].dtype)
        total = first.new_zeros(len(keys), first.shape[1], dtype=dtype)
        # One at a time, because a device adds equal indices in any order.
        for _, rows in groups[index]:
            total.index_add_(0, inverse[: len(rows)], rows.to(total))
            inverse = inverse[len(rows) :]
        results[index] = keys, total
    return results
