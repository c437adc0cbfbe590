"""Copies the ids, offsets and weights of calls from a device to the host."""

from __future__ import annotations

import operator
from collections.abc import Sequence
from typing import Any

import numpy as np
import torch
from torch import Tensor

from paramo.torch.tensor import transfer

# A download includes the gaps between strided ids, up to this factor.
_SPREAD_MAX = 256


def take(tensor: Tensor) -> Tensor:
    """Returns a copy on the device, because the program may overwrite the
    tensor before the download."""
    if tensor.requires_grad:
        tensor = tensor.detach()
    return tensor.clone(memory_format=torch.contiguous_format)


def download(copies: Sequence[Tensor]) -> list[Any]:
    """Takes results of `take`. Returns int64 or float32 arrays, after one copy
    and one wait."""
    flat = transfer.download_all([x.flatten() for x in copies])
    pairs = zip(flat, copies, strict=True)
    return [_array(x).reshape(copy.shape) for x, copy in pairs]


def read(tensors: Sequence[Tensor]) -> list[Any]:
    """As `download`, for any tensors. The arrays may share host memory.

    Views of one storage, such as the columns of a matrix, are downloaded as one
    range and need no operator.
    """
    if {x.is_cpu for x in tensors} <= {True}:
        return [_array(x) for x in tensors]
    views: dict[Any, list[int]] = {}
    for index, x in enumerate(tensors):
        key = (x.untyped_storage(), x.dtype) if type(x) is Tensor else id(x)
        views.setdefault(key, []).append(index)
    pieces: list[Tensor] = []
    places: dict[int, tuple[int, int | None]] = {}  # the piece, and its start
    for indices in views.values():
        own = [tensors[i] for i in indices]
        if type(own[0]) is Tensor and (span := _common_range(own)):
            places |= dict.fromkeys(indices, (len(pieces), span.start))
            pieces.append(own[0].as_strided((len(span),), (1,), span.start))
            continue
        for index in indices:
            places[index] = len(pieces), None
            pieces.append(tensors[index])
    arrays = [_array(x) for x in transfer.download_all(pieces)]
    results = []
    for index, tensor in enumerate(tensors):
        piece, start = places[index]
        array = arrays[piece]
        if start is not None:
            item = array.itemsize
            first = item * (tensor.storage_offset() - start)
            steps = [item * x for x in tensor.stride()]
            array = np.ndarray(tensor.shape, array.dtype, array, first, steps)
        results.append(array)
    return results


def _common_range(views: Sequence[Tensor]) -> range | None:
    """Returns the elements that cover the views, unless most would be gaps."""
    starts: list[int] = []
    ends: list[int] = []
    used = 0
    has_gaps = False
    for view in views:
        if not (count := view.numel()):
            return None
        strides = view.stride()
        offset = int(view.storage_offset())
        size = sum(map(operator.mul, view.shape, strides)) - sum(strides) + 1
        starts += (offset,)
        ends += (offset + size,)
        used = used + count
        has_gaps = has_gaps or size != count
    span = range(min(starts), max(ends))
    # Separate pieces with gaps would each need an operator.
    limit = _SPREAD_MAX if has_gaps else min(_SPREAD_MAX, 2)
    return span if len(span) <= limit * used else None


def _array(tensor: Tensor) -> Any:
    if tensor.dtype is torch.int64:
        return tensor.numpy()
    wide = tensor.float() if tensor.is_floating_point() else tensor.long()
    return wide.numpy(force=True)
