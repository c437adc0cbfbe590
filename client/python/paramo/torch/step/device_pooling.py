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
        joined = _Joined([call for call, _ in own])
        pooled = joined.pool(joined.rows())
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


def weight_gradients(
    grads: Sequence[tuple[Pooling, Tensor]], like: Tensor
) -> list[Tensor]:
    """Takes calls of one kind on any device, with their outputs' gradients.
    Returns those of their per-sample weights, with the type of `like`."""
    joined = _Joined([call for call, _ in grads])
    all_bags = [call.bags for call, _ in grads]
    sums = joined.weight_gradient(_matrix([x for _, x in grads], joined.dim))
    sizes = [len(x.ids) for x in all_bags]
    if len(sums) < sum(sizes):  # some ids follow the end of their last bag
        zeros, used = sums.new_zeros(max(sizes)), [x.used for x in all_bags]
        pairs = zip(sums.split(used), sizes, strict=True)
        sums = torch.cat([y for x, n in pairs for y in (x, zeros[len(x) : n])])
    parts = zip(sums.to(like).split(sizes), all_bags, strict=True)
    return [part.view(bags.ids_shape) for part, bags in parts]


def _matrix(grads: Sequence[Tensor], dim: int) -> Tensor:
    """Returns float32 [outputs of all calls, dim]."""
    parts = [x.detach() for x in grads]
    if len({x.shape[1:] for x in parts}) > 1 or parts[0].dim() < 2:
        parts = [x.reshape(-1, dim) for x in parts]  # this may copy each part
    return torch.cat(parts).reshape(-1, dim).float()


def _sum_kind(tables: Sequence[TableGradients]) -> Sequence[Tensor]:
    joined = _Joined([call for table in tables for call in table.calls])
    grad = _matrix([x for table in tables for x in table.grads], joined.dim)
    rows = (
        joined.rows()
        if joined.mode == "max"
        else joined.zeros(joined.padding + 1)
    )
    with torch.enable_grad():
        pooled = joined.pool(rows.requires_grad_())
        [sums] = torch.autograd.grad(pooled, rows, grad)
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

    def pool(self, rows: Tensor) -> Tensor:
        """Returns [outputs of all calls, dim]."""
        if not any(x.bags.used for x in self._calls):
            count = sum(math.prod(x.bags.shape) for x in self._calls)
            return rows[:0].sum(0).expand(count, -1)
        # An `Embedding` returns its padding row, which only gets no gradient.
        padding = self._padding(self.mode is not None or rows.requires_grad)
        return self._pool(rows, padding, *self._upload(padding))

    def weight_gradient(self, grad: Tensor) -> Tensor:
        """Returns [used ids of all calls], for the gradient of `pool`."""
        if not any(x.bags.used for x in self._calls):
            return grad.new_empty(0)
        padding = self._padding(True)
        ids, offsets, weights = self._upload(padding)
        with torch.enable_grad():
            weights = weights.detach().requires_grad_()
            # PyTorch 2.4 fails if only the weights require a gradient.
            rows = self.rows().detach().requires_grad_()
            pooled = self._pool(rows, padding, ids, offsets, weights)
            return torch.autograd.grad(pooled, weights, grad)[0]

    def _padding(self, matters: bool) -> int | None:
        has_key = any(x.bags.padding_idx is not None for x in self._calls)
        return self.padding if matters and has_key else None

    def _upload(self, padding: int | None) -> list[Tensor]:
        """Returns the indices, and any offsets and weights, after one copy."""
        calls, pads = self._calls, padding is not None
        arrays = [np.concatenate([self._indices(x, pads) for x in calls])]
        if self.mode is not None:
            arrays.append(bounds(calls)[:-1])
        hosts = [torch.from_numpy(x) for x in arrays]
        if (weights := joined_weights(calls)) is not None:
            hosts.append(weights)
        return transfer.upload_all(hosts, self._device)

    def _pool(
        self,
        rows: Tensor,
        padding: int | None,
        ids: Tensor,
        offsets: Tensor | None = None,
        weights: Tensor | None = None,
    ) -> Tensor:
        if self.mode is None:
            return functional.embedding(ids, rows, padding)
        return functional.embedding_bag(
            ids,
            rows,
            offsets,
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
