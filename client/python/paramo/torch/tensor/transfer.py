"""Copies tensors between the host and a device, with few copies and waits.

A tensor that is already in the right place is returned without a copy.
"""

from __future__ import annotations

import contextlib
import functools
import operator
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


def upload(host: Tensor, device: torch.device) -> Tensor:
    """Returns `host` on `device`, ready for this thread's current stream.

    The copy of a contiguous part of a `host_buffer` overlaps with the device's
    earlier work and does not block. The caller may then read or drop `host`,
    but must not write to it.
    """
    if (backend := _backend(device)) is None or not host.is_cpu:
        return host.to(device)
    current = backend.current_stream(device)
    # Memory of the current stream's pool may still be used by queued kernels,
    # so the result is allocated on the side stream.
    with side_stream(current.device, "upload") as side:
        result = host.to(device, non_blocking=True)
    current.wait_stream(side)
    result.record_stream(current)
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


def download_all(tensors: Sequence[Tensor]) -> list[Tensor]:
    """Downloads tensors of any types, with one copy and one wait per device."""
    results = list(tensors)
    for indices in _by_device(tensors).values():
        own = [tensors[index] for index in indices]
        if {(x.dtype, x.ndim, x.requires_grad) for x in own} == {
            (own[0].dtype, 1, False)
        }:  # ids, which need no views
            sizes = [x.shape[0] for x in own]
            parts = list(download(torch.cat(own)).split_with_sizes(sizes))
        else:
            parts = _split(download(torch.cat(_as_bytes(own))), own)
        for index, part in zip(indices, parts, strict=True):
            results[index] = part
    return results


def upload_like(
    tensors: Sequence[Tensor], targets: Sequence[Tensor]
) -> list[Tensor]:
    """Puts each host tensor on its target's device, in one copy per device."""
    results = list(tensors)
    for device, indices in _by_device(targets).items():
        parts = upload_all([tensors[index] for index in indices], device)
        for index, part in zip(indices, parts, strict=True):
            results[index] = part
    return results


def current_stream(device: torch.device) -> Any:
    """Returns this thread's stream, or None for a device without streams."""
    backend = _backend(device)
    return None if backend is None else backend.current_stream(device)


@contextlib.contextmanager
def side_stream(device: torch.device, purpose: str) -> Iterator[Any]:
    """Makes the stream for `purpose` current, and yields it or None."""
    if (backend := _backend(device)) is None:
        yield None
        return
    stream = _stream(device, purpose)
    with backend.device(device), backend.stream(stream):
        yield stream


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
    return _backend(device).Stream(device)


def _by_device(tensors: Sequence[Tensor]) -> dict[torch.device, list[int]]:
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
