"""Keeps the arguments of a call on a device, without an operator.

A program may overwrite its ids after a call, so the call needs a copy. That
copy is lazy: it shares the tensor's memory, and PyTorch gives the program's
tensor new memory before anything writes to it, also through `data` or a view.
"""

from __future__ import annotations

import functools
import operator
import threading
import weakref
from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import Tensor

from paramo.torch import assumptions, callers, private
from paramo.torch.tensor import transfer

# A write copies a tensor's whole storage, which may hold a data set.
_SHARED_BYTES_MAX = 1 << 30
# A download includes the gaps between strided ids, up to this factor.
_SPREAD_MAX = 256


class _Memory:
    """Holds a storage that never changes, and that `source` may share."""

    def __init__(self, tensor: Tensor, source: Any = None) -> None:
        self.tensor = tensor
        self._source = source

    def __del__(self) -> None:
        del self.tensor
        if self._source is not None:
            # This ends the sharing, during which `record_stream` has no effect.
            self._source.data_ptr()


class IdCopy(NamedTuple):
    """A tensor's layout in the storage of `memory.tensor`."""

    memory: _Memory
    shape: torch.Size
    strides: tuple[int, ...]
    offset: int


_lock = threading.Lock()  # a lazy clone changes its source's storage
_shared = weakref.WeakValueDictionary[Any, _Memory]()
_may_share: bool | None = None  # None until the first call on a device


def take(tensor: Tensor, stream: Any) -> IdCopy:
    """Returns the present values of a tensor. `stream` is the current one."""
    if tensor.requires_grad:
        tensor = tensor.detach()
    if (memory := _share(tensor, stream)) is None:
        tensor = tensor.clone(memory_format=torch.contiguous_format)
        memory = _Memory(tensor)
    offset: Any = tensor.storage_offset()
    return IdCopy(memory, tensor.shape, tensor.stride(), offset)


def read(tensors: Sequence[Tensor]) -> list[Any]:
    """As `download`. The arrays may share the memory of host tensors."""
    if {x.is_cpu for x in tensors} <= {True}:
        return [_array(x) for x in tensors]
    memories: dict[Any, _Memory] = {}
    copies = []
    for x in tensors:
        key = (x.untyped_storage(), x.dtype) if type(x) is Tensor else id(x)
        memory = memories.setdefault(key, _Memory(x))
        offset: Any = x.storage_offset()
        copies.append(IdCopy(memory, x.shape, x.stride(), offset))
    return download(copies)


def download(copies: Sequence[IdCopy]) -> list[Any]:
    """Returns int64 or float32 arrays, after one copy and one wait.

    Views of one storage, such as the columns of a matrix, are downloaded as one
    range and need no operator.
    """
    views: dict[_Memory, list[int]] = {x.memory: [] for x in copies}
    for index, own in enumerate(copies):
        views[own.memory] += (index,)
    pieces: list[Tensor] = []
    places: dict[int, tuple[int, int | None]] = {}  # the piece, and its start
    for memory, indices in views.items():
        tensor = memory.tensor
        is_plain = type(memory.tensor) is Tensor
        if is_plain and (span := _common_range([copies[i] for i in indices])):
            places |= dict.fromkeys(indices, (len(pieces), span.start))
            pieces.append(tensor.as_strided((len(span),), (1,), span.start))
            continue
        for index in indices:
            places[index] = len(pieces), None
            layout = copies[index][1:]
            # A subclass is never shared.
            pieces.append(tensor.as_strided(*layout) if is_plain else tensor)
    arrays = [_array(x) for x in transfer.download_all(pieces)]
    results = []
    for index, (_, shape, strides, offset) in enumerate(copies):
        piece, start = places[index]
        array = arrays[piece]
        if start is not None:
            item = array.itemsize
            first = item * (offset - start)
            steps = [item * x for x in strides]
            array = np.ndarray(shape, array.dtype, array, first, steps)
        results.append(array)
    return results


def _common_range(copies: Sequence[IdCopy]) -> range | None:
    """Returns the elements that cover them, unless most would be gaps."""
    starts: list[int] = []
    ends: list[int] = []
    used = 0
    has_gaps = False
    for _, shape, strides, offset in copies:
        if not (count := shape.numel()):
            return None
        size = sum(map(operator.mul, shape, strides)) - sum(strides) + 1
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


def _share(tensor: Tensor, stream: Any) -> _Memory | None:
    """Returns None where a lazy copy would not be safe."""
    if stream is None or type(tensor) is not Tensor or tensor.is_cpu:
        return None
    # PyTorch separates a lazy copy from its source on the default stream.
    if stream.stream_id or not tensor.numel():
        return None
    if _may_share is None:
        _prepare(tensor.device)
    if not _may_share:
        return None
    # PyTorch refuses memory that it has not allocated, and wrapped tensors.
    try:
        with _lock:
            storage = tensor.untyped_storage()
            if storage.nbytes() > _SHARED_BYTES_MAX:
                return None
            # A write changes the address.
            key = id(storage), private.data_address(tensor), tensor.dtype
            if (memory := _shared.get(key)) is None:
                copy = private.lazy_clone(tensor)
                memory = _shared[key] = _Memory(copy, storage)
            return memory
    except RuntimeError:
        return None


def _prepare(device: torch.device) -> None:
    """A CUDA graph reads and writes fixed addresses without telling PyTorch, so
    a process that has one makes real copies."""
    global _may_share
    _may_share = assumptions.ends_sharing_in_place(device)
    kinds = [getattr(getattr(torch, "accelerator", None), "Graph", None)]
    if add_hook := getattr(
        torch.cuda.graphs, "register_graph_capture_start_hook", None
    ):
        add_hook(_stop_sharing)
    else:
        kinds.append(torch.cuda.CUDAGraph)
    for kind in filter(None, kinds):
        _watch_captures(kind)
    if callers.has_instances(filter(None, {torch.cuda.CUDAGraph, *kinds})):
        _stop_sharing()


def _watch_captures(kind: Any) -> None:
    """For a class of graphs that has no hook."""
    capture_begin = kind.capture_begin

    @functools.wraps(capture_begin)
    def note(*args: Any, **kwargs: Any) -> Any:
        _stop_sharing()
        return capture_begin(*args, **kwargs)

    kind.capture_begin = note


def _stop_sharing(*_: Any) -> None:
    global _may_share
    _may_share = False
