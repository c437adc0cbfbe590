"""Copies tensors between the host and a device, with few copies and waits.

A tensor that is already in the right place is returned without a copy.
"""

from __future__ import annotations

import contextlib
import functools
import gc
import operator
import os
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import torch
from torch import Tensor

from paramo.torch import private

CPU = torch.device("cpu")
_IS_CPU = operator.attrgetter("is_cpu")
_UNORDERED = contextlib.nullcontext()


def host_buffer(
    shape: int | Sequence[int], dtype: torch.dtype, device: torch.device
) -> Tensor:
    """Returns uninitialized host memory, pinned if `device` has streams.

    Take a new buffer for each upload. PyTorch pools pinned memory, and reuses a
    freed block only after the copies from it have completed.
    """
    size = (shape,) if isinstance(shape, int) else shape
    if (backend := _backend(device)) is None:
        return torch.empty(size, dtype=dtype, device=CPU)
    with backend.device(device):  # or pinning may create a context on GPU 0
        return torch.empty(size, dtype=dtype, device=CPU, pin_memory=True)


def staged(floats: Any, device: torch.device) -> Tensor:
    """Returns a flat float32 array as a `host_buffer`, by a copy if needed."""
    if device == CPU:
        return torch.from_numpy(floats)
    host = host_buffer(len(floats), torch.float32, device)
    host.numpy()[:] = floats
    return host


class Ready:
    """Marks the work that is queued on the device's current stream. A call
    makes the stream that is then current wait for that work."""

    def __init__(self, device: torch.device) -> None:
        self._device = device
        stream = current_stream(device)
        self._event = stream.record_event()
        self._ordered = {stream}

    def __call__(self) -> Ready:
        stream = current_stream(self._device)
        # A capture cannot wait for an earlier event, and follows a full wait.
        if stream not in self._ordered and not is_capturing(self._device):
            stream.wait_event(self._event)
            self._ordered.add(stream)
        return self


def start_upload(
    host: Tensor, device: torch.device
) -> tuple[Tensor, Ready | None]:
    """Copies on a side stream. A stream must call the `Ready`, and
    `use_on_current_stream`, before it uses the result.

    The copy of a contiguous part of a `host_buffer` overlaps with the device's
    earlier work and does not block. The caller may then read or drop `host`,
    but must not write to it.
    """
    if _backend(device) is None or not host.is_cpu:
        return host.to(device), None
    # Memory of the current stream's pool may still be used by queued kernels,
    # so the result is allocated on the side stream.
    with side_stream(current_stream(device).device, "upload"):
        return host.to(device, non_blocking=True), Ready(device)


def use_on_current_stream(tensors: Sequence[Tensor]) -> None:
    """Keeps the allocator from reusing their memory before that stream's work
    has ended. They are on one device."""
    if tensors and (stream := current_stream(tensors[0].device)) is not None:
        for tensor in tensors:
            tensor.record_stream(stream)


def upload(host: Tensor, device: torch.device) -> Tensor:
    """As `start_upload`, but ready for this thread's current stream."""
    result, ready = start_upload(host, device)
    if ready:
        ready()
        use_on_current_stream([result])
    return result


def download(tensor: Tensor) -> Tensor:
    """Returns `tensor` on the host, detached, after one copy and one wait."""
    tensor = tensor.detach()
    if tensor.is_cpu:
        return tensor
    # A blocking copy waits for the current stream only.
    return host_buffer(tensor.shape, tensor.dtype, tensor.device).copy_(tensor)


def upload_all(tensors: Sequence[Tensor], device: torch.device) -> list[Tensor]:
    """Uploads host tensors of any types in one copy; see `upload`.

    The inputs are staged, so the caller may write to them afterwards.
    """
    if device.type == "cpu" or not tensors:
        return list(tensors)
    host = host_buffer(sum(x.nbytes for x in tensors), torch.uint8, device)
    torch.cat(_as_bytes(tensors), out=host)
    return _split(upload(host, device), tensors)


def pack(tensors: Sequence[Tensor]) -> Tensor:
    """Returns tensors of one device in a flat one, which may be a view."""
    if len({x.dtype for x in tensors}) > 1:
        return torch.cat(_as_bytes(tensors))
    flat = [(x.detach() if x.requires_grad else x).flatten() for x in tensors]
    return flat[0] if len(flat) == 1 else torch.cat(flat)


def unpack(data: Tensor, like: Sequence[Tensor]) -> list[Tensor]:
    """Undoes `pack`, with views of `data`."""
    if len({x.dtype for x in like}) > 1:
        return _split(data, like)
    parts = data.split_with_sizes([x.numel() for x in like])
    pairs = zip(parts, like, strict=True)
    return [x if own.ndim == 1 else x.view(own.shape) for x, own in pairs]


def download_all(tensors: Sequence[Tensor]) -> list[Tensor]:
    """Downloads tensors of any types, with one copy and one wait per device."""
    results = list(tensors)
    for indices in by_device(tensors).values():
        own = [tensors[index] for index in indices]
        parts = unpack(download(pack(own)), own)
        for index, part in zip(indices, parts, strict=True):
            results[index] = part
    return results


def upload_like(
    tensors: Sequence[Tensor], targets: Sequence[Tensor]
) -> list[Tensor]:
    """Puts each host tensor on its target's device, in one copy per device."""
    results = list(tensors)
    for device, indices in by_device(targets).items():
        parts = upload_all([tensors[index] for index in indices], device)
        for index, part in zip(indices, parts, strict=True):
            results[index] = part
    return results


def current_stream(device: torch.device) -> Any:
    """Returns this thread's stream, or None for a device without streams."""
    backend = _backend(device)
    return None if backend is None else backend.current_stream(device)


def is_capturing(device: torch.device) -> bool:
    """Whether the current stream records a graph instead of running."""
    return getattr(_backend(device), "is_current_stream_capturing", bool)()


def selected(device: torch.device) -> Any:
    """Makes a device with streams the current one during a block."""
    return _backend(device).device(device)


@contextlib.contextmanager
def side_stream(device: torch.device, purpose: str) -> Iterator[Any]:
    """Makes the stream for `purpose` current, and yields it or None."""
    if (backend := _backend(device)) is None:
        yield None
        return
    stream = _stream(device, purpose)
    with backend.device(device), backend.stream(stream):
        yield stream


def on_stream(stream: Any) -> Any:
    """Makes a stream current during a block. None stands for the CPU."""
    if stream is None:
        return _UNORDERED
    return _backend(stream.device).stream(stream)


def between(streams: set[Any]) -> contextlib.AbstractContextManager[None]:
    """Orders the block's work after all that is queued on these streams, and
    before their later work. The host does not wait. None stands for the CPU."""
    return _between(own) if (own := streams - {None}) else _UNORDERED


@contextlib.contextmanager
def _between(streams: Iterable[Any]) -> Iterator[None]:
    pairs = [(x, current_stream(x.device)) for x in streams]
    pairs = [(other, own) for other, own in pairs if other != own]
    for other, own in pairs:
        own.wait_stream(other)
    yield
    for other, own in pairs:
        other.wait_stream(own)


def wait_for_devices() -> None:
    """Waits for the current stream of each device that this process uses."""
    for name in ("cuda", "xpu", private.custom_backend()):
        backend = getattr(torch, name, None)
        if not (backend and getattr(backend, "is_initialized", bool)()):
            continue
        # A stream of an unused GPU would create a context there.
        is_used = getattr(backend, "memory_reserved", lambda _: True)
        for index in filter(is_used, range(backend.device_count())):
            backend.current_stream(index).synchronize()


@functools.cache
def _backend(device: torch.device) -> Any:
    """Returns a module such as `torch.cuda`, if the device has streams."""
    module = None if device == CPU else getattr(torch, device.type, None)
    has_streams = hasattr(module, "Stream") and hasattr(module, "device")
    return module if has_streams else None


@functools.cache
def _stream(device: torch.device, purpose: str) -> Any:
    """Streams are kept, because each has its own pool of device memory."""
    _keep_garbage_in_forks()
    return _backend(device).Stream(device)


@functools.cache
def _keep_garbage_in_forks() -> None:
    """Freeing memory that a side stream has used records an event, which aborts
    a forked loader. A child must therefore not collect its parent's garbage."""
    os.register_at_fork(after_in_child=gc.freeze)


def by_device(tensors: Sequence[Tensor]) -> dict[torch.device, list[int]]:
    if False not in map(_IS_CPU, tensors):
        return {}
    devices = [x.device for x in tensors]
    return {
        device: [i for i, own in enumerate(devices) if own == device]
        for device in dict.fromkeys(devices)
        if device.type != "cpu"
    }


def _order(tensors: Sequence[Tensor]) -> list[int]:
    """Wide types come first, which aligns every part without padding."""
    return sorted(range(len(tensors)), key=lambda i: -tensors[i].itemsize)


def _as_bytes(tensors: Sequence[Tensor]) -> list[Tensor]:
    packed = (tensors[i].detach().contiguous() for i in _order(tensors))
    # A contiguous tensor with at most one element may have any stride.
    return [x.as_strided((x.numel(),), (1,)).view(torch.uint8) for x in packed]


def _split(data: Tensor, like: Sequence[Tensor]) -> list[Tensor]:
    order = _order(like)
    results = list(like)
    parts = data.split_with_sizes([like[index].nbytes for index in order])
    for index, part in zip(order, parts, strict=True):
        results[index] = part.view(like[index].dtype).view(like[index].shape)
    return results
