"""Pools rows into outputs, and sums the outputs' gradients by key.

On the CPU, one native call serves all tables. On a device, PyTorch's operators
work on the uploaded distinct rows.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import Tensor
from torch.nn import functional

from paramo import _core
from paramo.torch.step.inputs import Bags
from paramo.torch.step.lookup import Lookup


class Pooling(NamedTuple):
    """A call whose rows have arrived. `dtype` is that of its module."""

    lookup: Lookup
    bags: Bags
    dtype: torch.dtype


def fill(outputs: Sequence[tuple[Pooling, Tensor]]) -> None:
    """Writes each output into its contiguous tensor."""
    arrays, copies = [], []
    for pooling, out in outputs:
        if not pooling.bags.is_cpu:
            rows, inverse = _device_rows(pooling)
            pooled = _pool(pooling, rows, inverse, pooling.bags.weights)
            copies.append((out, pooled))
            continue
        if pooling.dtype is not torch.float32:
            copies.append((out, torch.empty_like(out, dtype=torch.float32)))
            out = copies[-1][1]
        arrays.append((pooling, out.numpy().reshape(-1, pooling.bags.rows.dim)))
    fill_arrays(arrays)
    for out, pooled in copies:
        with torch.inference_mode(out.is_inference()):
            out.data.copy_(pooled)


def fill_arrays(outputs: Sequence[tuple[Pooling, Any]]) -> None:
    """Writes to float32 arrays [outputs, dim], which may be column ranges."""
    if outputs:
        _core.pool([(*_native(pooling), out) for pooling, out in outputs])


def sum_gradients(grads: Sequence[tuple[Pooling, Tensor]]) -> list[Tensor]:
    """Returns the gradients of the rows, [u, dim] float32 on the ids' device,
    for those of the outputs."""
    on_host = iter(_sum_on_host([x for x in grads if x[0].bags.is_cpu]))
    others = iter(_sum_on_device([x for x in grads if not x[0].bags.is_cpu]))
    return [next(on_host if x.bags.is_cpu else others) for x, _ in grads]


def weight_gradient(pooling: Pooling, grad: Tensor) -> Tensor:
    """Returns the gradient of the per-sample weights."""
    assert pooling.bags.weights is not None
    with torch.enable_grad():
        weights = pooling.bags.weights.detach().requires_grad_()
        pooled = _pool(pooling, *_device_rows(pooling), weights)
        if not pooled.requires_grad:
            return torch.zeros_like(weights)
        return torch.autograd.grad(pooled, weights, grad.detach().float())[0]


def _native(pooling: Pooling) -> tuple[Any, Any, Any]:
    lookup, bags, dtype = pooling
    rows = lookup.array
    if dtype is not torch.float32:
        rows = lookup.values.to(dtype).float().numpy()
    return lookup.plan, rows, bags.native()


def _sum_on_host(grads: Sequence[tuple[Pooling, Tensor]]) -> list[Tensor]:
    block = np.empty(sum(x.lookup.array.size for x, _ in grads), np.float32)
    items, at = [], 0
    for pooling, grad in grads:
        count, dim = pooling.lookup.array.shape
        if grad.dtype is not torch.float32:
            grad = grad.float()
        given = grad.numpy(force=True).reshape(-1, dim)
        has_rows = given.strides[1] == 4 and given.strides[0] >= 4 * dim
        if not (has_rows and given.flags.aligned):
            given = given.copy()
        sums = block[at : at + count * dim].reshape(count, dim)
        items.append((*_native(pooling), given, sums))
        at += count * dim
    if items:
        _core.sum_gradients(items)
    return [torch.from_numpy(item[-1]) for item in items]


def _sum_on_device(grads: Sequence[tuple[Pooling, Tensor]]) -> Sequence[Tensor]:
    """Pools again, because the first time was below autograd. PyTorch's own
    backward pass is deterministic, which `index_add_` is not."""
    if not grads:
        return ()
    leaves, outputs = [], []
    with torch.enable_grad():
        for pooling, _ in grads:
            rows, inverse = _device_rows(pooling)
            leaves.append(rows := rows.detach().requires_grad_())
            outputs.append(_pool(pooling, rows, inverse, pooling.bags.weights))
        return torch.autograd.grad(
            outputs, leaves, [grad.detach().float() for _, grad in grads]
        )


def _device_rows(pooling: Pooling) -> tuple[Tensor, Tensor]:
    rows, inverse = pooling.lookup.on(pooling.bags.device)
    return rows.to(pooling.dtype).float(), inverse


def _pool(
    pooling: Pooling, rows: Tensor, inverse: Tensor, weights: Tensor | None
) -> Tensor:
    lookup, bags, _ = pooling
    if not len(inverse) or 0 in bags.shape:
        return rows[:0].sum(0).expand(*bags.shape, -1)
    padding = None
    if bags.padding_idx is not None:
        key = np.uint64(bags.padding_idx % 2**64)
        found = np.flatnonzero(lookup.key_array.view(np.uint64) == key)
        padding = int(found[0]) if len(found) else None
    ids, offsets = inverse.view(bags.ids_shape), bags.device_offsets
    if bags.mode is None:
        return functional.embedding(ids, rows, padding)
    if bags.offsets is None:
        # PyTorch would call `arange`, which a backend in Python may lack.
        lengths = torch.full_like(ids[:, 0], ids.shape[1])
        ids, offsets = inverse, lengths.cumsum(0) - lengths
        weights = None if weights is None else weights.reshape(-1)
    else:
        offsets = torch.from_numpy(bags.offsets) if offsets is None else offsets
        if bags.has_last:
            end = int(bags.offsets[-1])
            ids, offsets = ids[:end], offsets[:-1]
            weights = None if weights is None else weights[:end]
    return functional.embedding_bag(
        ids,
        rows,
        offsets,
        mode=bags.mode,
        per_sample_weights=weights,
        padding_idx=padding,
    )
