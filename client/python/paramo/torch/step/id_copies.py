"""Keeps the arguments of a call on a device, without an operator.

A program may overwrite its ids after a call, so the call needs a copy. That
copy is lazy: it shares the tensor's memory, and PyTorch gives the program's
tensor new memory before anything writes to it, also through `data` or a view.
"""

from __future__ import annotations

import contextlib
import functools
import threading
import weakref
from collections.abc import Sequence
from typing import Any, NamedTuple

import torch
from torch import Tensor

from paramo.instances import instances_of
from paramo.torch import assumptions, private
from paramo.torch.tensor import transfer

# A write copies a tensor's whole storage, which may hold a data set.
_SHARED_BYTES_MAX = 1 << 30
# A download includes the gaps between strided ids, up to this factor.
_SPREAD_MAX = 256


class _Memory:
    """Holds a storage that never changes, and that `source` may share."""

    def __init__(self, tensor: Tensor, source: Any = None) -> None:
        self.tensor, self._source = tensor, source

    def __del__(self) -> None:
        del self.tensor
        if self._source is not None:
            # This ends the sharing, during which `record_stream` has no effect.
            self._source.data_ptr()


class IdCopy(NamedTuple):
    """A tensor's layout in a `_Memory`."""

    memory: _Memory
    shape: Sequence[int]
    strides: Sequence[int]
    offset: int

    def view(self) -> Tensor:
        tensor = self.memory.tensor
        if type(tensor) is not Tensor:  # a subclass is never shared
            return tensor
        return tensor.as_strided(self.shape, self.strides, self.offset)


_lock = threading.Lock()  # a lazy clone changes its source's storage
_shared = weakref.WeakValueDictionary[Any, _Memory]()
_may_share: bool | None = None  # None until the first call on a device


def take(tensor: Tensor) -> IdCopy:
    """Returns the present values of a tensor."""
    tensor = tensor.detach()
    if (memory := _share(tensor)) is None:
        tensor = tensor.clone(memory_format=torch.contiguous_format)
        memory = _Memory(tensor)
    offset = int(tensor.storage_offset())
    return IdCopy(memory, tensor.shape, tensor.stride(), offset)


def download(tensors: Sequence[Tensor]) -> list[Tensor]:
    """As `transfer.download_all`, but strided views of one storage, such as the
    columns of a matrix, are downloaded as one range and need no operator."""
    strided: dict[Any, list[int]] = {}
    for index, x in enumerate(tensors):
        if _stream_of(x) is not None and not x.is_contiguous():
            key = x.untyped_storage(), x.dtype
            strided.setdefault(key, []).append(index)
    parts, starts = dict(enumerate(tensors)), {}
    for indices in strided.values():
        own = [tensors[index] for index in indices]
        start = min(int(x.storage_offset()) for x in own)
        size = max(map(_end, own)) - start
        if size <= _SPREAD_MAX * sum(x.numel() for x in own):
            for index in indices:
                del parts[index]
                starts[index] = indices[0], start
            parts[indices[0]] = own[0].as_strided((size,), (1,), start)
    downloaded = transfer.download_all(list(parts.values()))
    hosts = dict(zip(parts, downloaded, strict=True))
    results = dict(hosts)
    for index, (first, start) in starts.items():
        x = tensors[index]
        values = hosts[first][int(x.storage_offset()) - start :]
        results[index] = values.as_strided(x.shape, x.stride())
    return [results[index] for index in range(len(tensors))]


def _share(tensor: Tensor) -> _Memory | None:
    """Returns None where a lazy copy would not be safe."""
    stream = _stream_of(tensor)
    # PyTorch separates a lazy copy from its source on the default stream.
    if stream is None or stream.stream_id or not tensor.numel():
        return None
    if _may_share is None:
        _prepare(tensor.device)
    if not _may_share:
        return None
    # PyTorch refuses memory that it has not allocated, and wrapped tensors.
    with _lock, contextlib.suppress(RuntimeError):
        storage = tensor.untyped_storage()
        if storage.nbytes() > _SHARED_BYTES_MAX:
            return None
        key = id(storage), private.data_address(tensor), tensor.dtype
        if (memory := _shared.get(key)) is None:  # a write changes the address
            memory = _shared[key] = _Memory(private.lazy_clone(tensor), storage)
        return memory
    return None


def _stream_of(tensor: Tensor) -> Any:
    is_plain = type(tensor) is Tensor and not tensor.is_cpu
    return transfer.current_stream(tensor.device) if is_plain else None


def _end(tensor: Tensor) -> int:
    pairs = zip(tensor.shape, tensor.stride(), strict=True)
    last = sum((size - 1) * stride for size, stride in pairs)
    return int(tensor.storage_offset()) + last + 1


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
    if any(map(instances_of, filter(None, {torch.cuda.CUDAGraph, *kinds}))):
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
