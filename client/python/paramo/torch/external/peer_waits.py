"""Times the blocks in which PyTorch's collectives wait for other ranks."""

from __future__ import annotations

import collections
import contextlib
from collections.abc import Iterator
from contextlib import AbstractContextManager
from typing import Any

import torch

from paramo.torch.run.timing import Timing
from paramo.torch.tensor import events

_PENDING_MAX = 4096  # an evaluation has collectives, but no steps


class PeerWaits:
    """A collective on the CPU blocks the host. A collective on a device only
    makes a stream wait, and the host blocks later, while it seems to compute.
    Two events therefore measure the wait on the stream."""

    def __init__(self, timing: Timing) -> None:
        self._timing = timing
        self._is_waiting = False
        self._pending = collections.deque[tuple[Any, Any]](maxlen=_PENDING_MAX)

    def on(self, device: torch.device) -> AbstractContextManager[Any]:
        """Counts a block with a collective on this device as a wait."""
        if device.type == "cpu":
            return self._timing.waiting()
        return self._on_stream(device)

    def collect(self) -> None:
        """Counts the waits that the device has ended, without blocking."""
        seconds = 0.0
        while self._pending and self._pending[0][1].query():
            begin, end = self._pending.popleft()
            seconds += begin.elapsed_time(end) / 1000
        if seconds and (meter := self._timing.meter()):
            meter.count_as_wait(seconds)

    @contextlib.contextmanager
    def _on_stream(self, device: torch.device) -> Iterator[None]:
        begin = None if self._is_waiting else events.record(device, True)
        if begin is None:
            yield
            return
        self._is_waiting = True
        try:
            yield
        finally:
            self._is_waiting = False
            if (end := events.record(device, True)) is not None:
                self._pending.append((begin, end))
