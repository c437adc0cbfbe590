"""Marks points in the work of a device's streams."""

from __future__ import annotations

import threading
from collections.abc import Iterable
from typing import Any

import torch
from torch import Tensor

from paramo.torch.tensor import transfer


def record(device: torch.device, is_timed: bool = False) -> Any:
    """Returns an event after the work that is queued on the current stream.

    Returns None if the device has no events, or if the stream is capturing a
    graph, whose events the host cannot wait for.
    """
    backend: Any = getattr(torch, device.type, None)
    stream = transfer.current_stream(device)
    if stream is None or not hasattr(backend, "Event"):
        return None
    if transfer.is_capturing(device):
        return None
    event = backend.Event(enable_timing=is_timed)
    event.record(stream)
    return event


class QueuedWork:
    """Waits for the kernels that threads have queued on any of their streams.

    A wait for a whole device would end another thread's capture of a CUDA graph
    with an error.

    Attributes:
        devices: the devices on which `note` records events.

    Threads: any thread may call `note`; one at a time may call `wait`.
    """

    def __init__(self, tensors: Iterable[Tensor | None]) -> None:
        self.devices = _devices_of(tensors)
        self._latest: dict[Any, Any] = {}  # an event for each stream
        self._lock = threading.Lock()

    def note(self) -> None:
        """Notes the work that this thread has queued so far."""
        for device in self.devices:
            with self._lock:  # threads may share a stream
                if (event := record(device)) is not None:
                    self._latest[transfer.current_stream(device)] = event

    def wait(self, tensors: Iterable[Tensor | None]) -> None:
        """Waits for the noted work, and for the work of this thread.

        If the tensors have moved to another device since the last call, no work
        was noted there. This call then waits for that whole device.
        """
        known = self.devices
        self.devices = _devices_of(tensors)
        for device in self.devices:
            backend: Any = getattr(torch, device.type, None)
            if (stream := transfer.current_stream(device)) is None:
                continue
            if device in known and hasattr(backend, "Event"):
                stream.synchronize()
            else:
                backend.synchronize(device)
        for event in list(self._latest.values()):
            event.synchronize()


def _devices_of(tensors: Iterable[Tensor | None]) -> frozenset[torch.device]:
    return frozenset(
        x.device for x in tensors if x is not None and not x.is_cpu
    )
