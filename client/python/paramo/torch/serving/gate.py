"""Keeps forward passes and changes of the weights apart."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Iterator

_DRAIN_SECONDS_MIN = 0.05


class Gate:
    """A readers-writer lock whose writer gives up if a reader is slow.

    A waiting writer holds back new readers, so a lookup that hangs would stall
    all threads. The writer therefore waits only as long as passes usually take.
    """

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._readers = 0
        self._is_shut = False
        self._longest = 0.0  # seconds of a successful pass; it decays

    @property
    def drain_seconds(self) -> float:
        return max(_DRAIN_SECONDS_MIN, 2 * self._longest)

    def enter(self, joins: bool) -> float:
        """Admits a reader, and returns the time for `leave`.

        One that `joins` a reader inside must not wait for that reader to leave.
        """
        with self._changed:
            while self._is_shut and not (joins and self._readers):
                self._changed.wait()
            self._readers += 1
        return time.monotonic()

    def leave(self, entered: float, succeeded: bool) -> None:
        seconds = time.monotonic() - entered
        with self._changed:
            if succeeded:
                self._longest = max(seconds, 0.99 * self._longest)
            self._readers -= 1
            if self._readers == 0:
                self._changed.notify_all()

    def wait_for_readers(self) -> None:
        """Gives readers their turn between two attempts of a writer."""
        with self._changed:
            self._changed.wait_for(self._is_empty, 4 * self.drain_seconds)

    @contextlib.contextmanager
    def shut(self) -> Iterator[bool]:
        """Yields whether all readers have left. Threads: one at a time."""
        try:
            with self._changed:
                self._is_shut = True
                empty = self._changed.wait_for(
                    self._is_empty, self.drain_seconds
                )
            yield empty
        finally:
            with self._changed:
                self._is_shut = False
                self._changed.notify_all()

    def _is_empty(self) -> bool:
        return self._readers == 0
