"""Pools with PyTorch's operators, all calls of one kind at once."""

from __future__ import annotations

import itertools
import math
from collections.abc import Sequence
from typing import Any

import numpy as np
import torch
from torch import Tensor
from torch.nn import functional

from paramo.torch.step.calls import (
    Pooling,
    TableGradients,
    bounds,
    joined_weights,
)
from paramo.torch.tensor import transfer


def fill(outputs: Sequence[tuple[Pooling, Tensor]]) -> None:
    """Writes each output into its contiguous tensor."""
    kinds: dict[Any, list[tuple[Pooling, Tensor]]] = {}
    for call, out in outputs:
        if out.numel():
            kinds.setdefault(call.kind(), []).append((call, out))
    for own in kinds.values():
        calls = [call for call, _ in own]
        joined = _Joined(calls)
        pooled = joined.pool(joined.rows(), joined_weights(calls))
        _upload_for_weights([x for x in calls if x.bags.learns_weights])
        with torch.inference_mode(any(out.is_inference() for _, out in own)):
            outs = [out.data.view(-1, joined.dim) for _, out in own]
            torch.split_with_sizes_copy(
                pooled.to(joined.dtype), [len(x) for x in outs], out=outs
            )


def sum_gradients(tables: Sequence[TableGradients]) -> list[Tensor]:
    """Pools again, because the first time was below autograd. PyTorch's own
    backward pass is deterministic, which `index_add_` is not."""
    kinds: dict[Any, list[TableGradients]] = {}
    for table in tables:
        kinds.setdefault(table.calls[0].kind(), []).append(table)
    sums = {kind: iter(_sum_kind(own)) for kind, own in kinds.items()}
    return [next(sums[table.calls[0].kind()]) for table in tables]


def weight_gradient(call: Pooling, grad: Tensor) -> Tensor:
    """Returns the gradient of the per-sample weights, on any device."""
    assert call.bags.weights is not None
    joined = _Joined([call])
    with torch.enable_grad():
        weights = call.bags.weights.detach().requires_grad_()
        used = weights.flatten()[: call.bags.used]
        pooled = joined.pool(joined.rows(), used, call.bags.uploaded)
        if not pooled.requires_grad:
            return torch.zeros_like(weights)
        return torch.autograd.grad(pooled, weights, grad.detach().float())[0]


def _upload_for_weights(calls: Sequence[Pooling]) -> None:
    """Makes one copy, where `weight_gradient` would make one for each call."""
    if calls:
        with torch.inference_mode(False):
            hosts = [x for y in calls for x in _Joined([y]).arguments(True)]
            parts = transfer.upload_all(hosts, calls[0].bags.device)
        for index, call in enumerate(calls):
            call.bags.uploaded = parts[2 * index : 2 * index + 2]


def _sum_kind(tables: Sequence[TableGradients]) -> Sequence[Tensor]:
    calls = [call for table in tables for call in table.calls]
    joined = _Joined(calls)
    grad = torch.cat(
        [x.detach().reshape(-1, joined.dim) for y in tables for x in y.grads]
    )
    rows = (
        joined.rows()
        if joined.mode == "max"
        else joined.zeros(joined.padding + 1)
    )
    with torch.enable_grad():
        pooled = joined.pool(rows.requires_grad_(), joined_weights(calls))
        [sums] = torch.autograd.grad(pooled, rows, grad.float())
    lookups = [table.calls[0].lookup for table in tables]
    return [sums.narrow(0, joined.firsts[x], len(x.key_array)) for x in lookups]


class _Joined:
    """Calls of one kind as one call of a matrix that has all their rows.

    Attributes:
        firsts: the index in the matrix of each lookup's first row.
        padding: that of the last row, which stands for each `padding_idx`.
    """

    def __init__(self, calls: Sequence[Pooling]) -> None:
        self._calls = calls
        self._device, self.dim, self.dtype, self.mode, _ = calls[0].kind()
        lookups = dict.fromkeys(x.lookup for x in calls)
        counts = (len(x.key_array) for x in lookups)
        *firsts, self.padding = itertools.accumulate(counts, initial=0)
        self.firsts = dict(zip(lookups, firsts, strict=True))

    def zeros(self, count: int) -> Tensor:
        shape = count, self.dim
        return torch.zeros(shape, dtype=torch.float32, device=self._device)

    def rows(self) -> Tensor:
        parts = [lookup.on(self._device) for lookup in self.firsts]
        return torch.cat([*parts, self.zeros(1)]).to(self.dtype).float()

    def arguments(self, pads: bool) -> list[Tensor]:
        """Returns the indices and, for bags, the offsets, on the host."""
        arrays = [np.concatenate([self._indices(x, pads) for x in self._calls])]
        if self.mode is not None:
            arrays.append(bounds(self._calls)[:-1])
        return [torch.from_numpy(x) for x in arrays]

    def pool(
        self,
        rows: Tensor,
        weights: Tensor | None,
        uploaded: Sequence[Tensor] = (),
    ) -> Tensor:
        """Returns [outputs of all calls, dim]."""
        calls = self._calls
        # An `Embedding` returns its padding row, which only gets no gradient.
        pads = (self.mode is not None or rows.requires_grad) and any(
            x.bags.padding_idx is not None for x in calls
        )
        if not any(x.bags.used for x in calls):
            count = sum(math.prod(x.bags.shape) for x in calls)
            return rows[:0].sum(0).expand(count, -1)
        ids, *offsets = uploaded or transfer.upload_all(
            self.arguments(pads), self._device
        )
        padding = self.padding if pads else None
        if self.mode is None:
            return functional.embedding(ids, rows, padding)
        return functional.embedding_bag(
            ids,
            rows,
            offsets[0],
            mode=self.mode,
            per_sample_weights=weights,
            padding_idx=padding,
        )

    def _indices(self, call: Pooling, pads: bool) -> Any:
        indices = call.inverse().astype(np.int64) + self.firsts[call.lookup]
        if pads and (key := call.bags.padding_idx) is not None:
            ids = call.bags.ids[: len(indices)].view(np.uint64)
            indices[ids == np.uint64(key % 2**64)] = self.padding
        return indices
