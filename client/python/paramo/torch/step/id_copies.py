"""Copies the ids of many calls on a device with one operator.

A program may change its ids after a call, so the call needs a copy. The ids of
a batch are usually views of one tensor, such as the columns of a matrix or the
features of a `KeyedJaggedTensor`. Their calls share one copy of that tensor.
"""

from __future__ import annotations

import weakref
from collections.abc import Sequence
from typing import Any, NamedTuple

import torch
from torch import Tensor

from paramo.torch import private
from paramo.torch.tensor import transfer

# Copied on each side of a call's ids. It holds the other features of a batch,
# and spares a data set that is on the device as a whole.
_MARGIN_BYTES = 4 << 20
# A download includes the gaps between the ids, so wider strides share nothing.
_STRIDE_MAX = 256


class _Window:
    """A flat copy of the elements from `start` on, of a tensor's storage."""

    def __init__(self, values: Tensor, start: int, base: Tensor) -> None:
        self.values, self.start = values, start
        self._base = base  # its id is part of the key in `_windows`

    def has(self, start: int, end: int) -> bool:
        return self.start <= start and end <= self.start + len(self.values)


class IdCopy(NamedTuple):
    """The elements from `start` to `end` of a window, and their layout."""

    window: _Window
    start: int
    end: int
    shape: Sequence[int]
    strides: Sequence[int]


# A window lasts until all its calls are downloaded.
_windows = weakref.WeakValueDictionary[Any, _Window]()


def take(ids: Tensor) -> IdCopy:
    """Returns the present values of a tensor on a device."""
    span = 1 + sum(
        (size - 1) * stride
        for size, stride in zip(ids.shape, ids.stride(), strict=True)
    )
    # Autograd relies on the version too, but other code need not maintain it.
    has_version = torch.is_grad_enabled() and not ids.is_inference()
    is_dense = 0 < span <= _STRIDE_MAX * ids.numel()
    if not (has_version and is_dense and type(ids) is Tensor):
        own = ids.clone(memory_format=torch.contiguous_format)
        window = _Window(own.view(-1), 0, own)
        return IdCopy(window, 0, own.numel(), own.shape, own.stride())
    start = int(ids.storage_offset())
    window = _window_of(ids, start, start + span)
    start -= window.start
    return IdCopy(window, start, start + span, ids.shape, ids.stride())


def download(copies: Sequence[IdCopy]) -> list[Tensor]:
    """Returns the values on the host, after one copy per device."""
    used: dict[_Window, tuple[int, int]] = {}
    for window, start, end, _, _ in copies:
        low, high = used.get(window, (start, end))
        used[window] = min(low, start), max(high, end)
    parts = [x.values[low:high] for x, (low, high) in used.items()]
    hosts = dict(zip(used, transfer.download_all(parts), strict=True))
    return [
        hosts[window][start - used[window][0] :].as_strided(shape, strides)
        for window, start, _, shape, strides in copies
    ]


def _window_of(ids: Tensor, start: int, end: int) -> _Window:
    base, storage = private.base_of(ids), ids.untyped_storage()
    stream = transfer.current_stream(ids.device)
    key = id(base), private.version(ids), storage.data_ptr(), ids.dtype, stream
    window = _windows.get(key)
    if window is None or not window.has(start, end):
        margin = _MARGIN_BYTES // ids.itemsize
        start = max(start - margin, 0)
        end = min(end + margin, storage.nbytes() // ids.itemsize)
        values = ids.as_strided((end - start,), (1,), start).clone()
        window = _windows[key] = _Window(values, start, base)
    return window
