"""Encodes and sends a connection's steps on a thread, in their order."""

from __future__ import annotations

import concurrent.futures
import contextlib
from collections.abc import Callable
from typing import Any


class Sender:
    """The thread starts with its first step, and ends with this object."""

    def __init__(self) -> None:
        self._thread: concurrent.futures.Executor | None = None
        self._last: concurrent.futures.Future[Any] | None = None

    def start(
        self, send: Callable[[], Any], on_thread: bool
    ) -> Callable[[], Any]:
        """Returns a function that waits for the result of `send`."""
        if on_thread:
            # An executor takes no work once the main thread has ended.
            with contextlib.suppress(RuntimeError):
                self._thread = self._thread or (
                    concurrent.futures.ThreadPoolExecutor(1, "paramo-send")
                )
                self._last = self._thread.submit(send)
                return self._last.result
        self.wait()
        result = send()
        return lambda: result

    def wait(self) -> None:
        """Returns when a later push can no longer overtake those steps."""
        if last := self._last:
            last.exception()
            self._last = None
