"""Runs blocking calls for an asyncio program, within their deadlines."""

from __future__ import annotations

import contextvars
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

from paramo.errors import DeadlineExceeded

T = TypeVar("T")

_THREADS_MAX = 64  # they start on demand, and mostly wait for the network


class CallThreads:
    """Slow calls here do not occupy the event loop's default executor."""

    def __init__(self) -> None:
        self._pool = ThreadPoolExecutor(_THREADS_MAX, "paramo-call")

    async def run(self, call: Callable[[], T], end: float | None) -> T:
        """Calls it in the caller's context, and waits until `end` at most.

        `end` is a time of `time.monotonic`. After it, or after a cancellation,
        a queued call never starts, and the result of a running one is dropped.
        """
        import asyncio  # costs 30 ms to import

        future = asyncio.get_running_loop().run_in_executor(
            self._pool, contextvars.copy_context().run, call
        )
        try:
            left = None if end is None else end - time.monotonic()
            await asyncio.wait([future], timeout=left)
            if future.done():
                return future.result()
        finally:
            future.cancel()
        raise DeadlineExceeded(
            "the call did not finish before its deadline", action="await a call"
        )
