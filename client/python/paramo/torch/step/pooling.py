"""Pools rows into outputs, and sums the outputs' gradients by key.

On the CPU, one native call serves all tables. `device_pooling` serves the rest.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np
import torch
from torch import Tensor

from paramo import _core
from paramo.torch.step import device_pooling
from paramo.torch.step.calls import (
    Pooling,
    TableGradients,
    bounds,
    by_table,
    joined_weights,
)
from paramo.torch.step.lookup import Lookup

_MODES = {None: 0, "sum": 1, "mean": 2, "max": 3}  # Bags::Mode


def fill(outputs: Sequence[tuple[Pooling, Tensor]]) -> None:
    """Writes each output into its contiguous tensor."""
    arrays, copies, others = [], [], []
    for pooling, out in outputs:
        if not pooling.bags.is_cpu:
            others.append((pooling, out))
            continue
        if pooling.dtype is not torch.float32:
            copies.append((out, torch.empty_like(out, dtype=torch.float32)))
            out = copies[-1][1]
        arrays.append((pooling, out.numpy().reshape(-1, pooling.bags.rows.dim)))
    device_pooling.fill(others)
    fill_arrays(arrays)
    for out, pooled in copies:
        with torch.inference_mode(out.is_inference()):
            out.data.copy_(pooled)


def fill_arrays(outputs: Sequence[tuple[Pooling, Any]]) -> None:
    """Writes to float32 arrays [outputs, dim], which may be column ranges."""
    if outputs:
        _core.pool(
            [(x.lookup.plan, _rows(x), _own_bags(x), out) for x, out in outputs]
        )


def sum_gradients(
    grads: Sequence[tuple[Pooling, Tensor]],
) -> list[tuple[Lookup, Tensor]]:
    """Takes the outputs' gradients in the order of their calls. Returns those
    of the rows, [u, dim] float32 on the ids' device, with their keys."""
    tables = by_table(grads)
    hosts = [x for x in tables if x.calls[0].bags.is_cpu]
    others = [x for x in tables if not x.calls[0].bags.is_cpu]
    sums = _sum_on_host(hosts) + device_pooling.sum_gradients(others)
    lookups = [x.calls[0].lookup for x in hosts + others]
    return list(zip(lookups, sums, strict=True))


def _sum_on_host(tables: Sequence[TableGradients]) -> list[Tensor]:
    floats = sum(x.calls[0].lookup.array.size for x in tables)
    block, items, at = np.empty(floats, np.float32), [], 0
    for calls, grads in tables:
        lookup = calls[0].lookup
        count, dim = lookup.array.shape
        sums = block[at : at + count * dim].reshape(count, dim)
        given = _matrix(grads, dim)
        items.append(
            (lookup.plan, _rows(calls[0]), _all_bags(calls), given, sums)
        )
        at += count * dim
    if items:
        _core.sum_gradients(items)
    return [torch.from_numpy(item[-1]) for item in items]


def _matrix(grads: Sequence[Tensor], dim: int) -> Any:
    """Returns float32 [outputs, dim] with contiguous rows."""
    parts = [
        (x if x.dtype is torch.float32 else x.float())
        .numpy(force=True)
        .reshape(-1, dim)
        for x in grads
    ]
    given = parts[0] if len(parts) == 1 else np.concatenate(parts)
    has_rows = given.strides[1] == 4 and given.strides[0] >= 4 * dim
    return given if has_rows and given.flags.aligned else given.copy()


def _rows(call: Pooling) -> Any:
    if call.dtype is torch.float32:
        return call.lookup.array
    return call.lookup.values.to(call.dtype).float().numpy()


def _own_bags(call: Pooling) -> Any:
    """Returns the `_Bags` of paramo/_core.pyi that give one call's outputs."""
    lookup, first, bags, _ = call
    mode, offsets, padding = bags.mode, bags.offsets, bags.padding_idx
    weights = None if bags.weights is None else bags.weights.numpy().ravel()
    count = bags.shape[0] if mode else 0
    if len(bags.ids) < lookup.id_count:
        offsets = bounds([call], first)
        if mode is None:  # bags of one id, which may be that of the padding
            mode, count, padding = "sum", len(bags.ids), None
        if weights is not None:
            own, weights = weights, np.zeros(lookup.id_count, np.float32)
            weights[first : first + len(own)] = own
    return _native(mode, count, offsets, weights, padding)


def _all_bags(calls: Sequence[Pooling]) -> Any:
    """Returns the `_Bags` of the calls of a `TableGradients`."""
    lookup, _, bags, _ = calls[0]
    if len(calls) == 1 and len(bags.ids) == lookup.id_count:
        return _own_bags(calls[0])
    offsets, weights = bounds(calls), joined_weights(calls)
    array = None if weights is None else weights.numpy()
    count = len(offsets) - 1
    return _native(bags.mode, count, offsets, array, bags.padding_idx)


def _native(
    mode: str | None, count: int, offsets: Any, weights: Any, key: int | None
) -> Any:
    padding = None if key is None else key % 2**64
    return _MODES[mode], count, offsets, weights, padding
