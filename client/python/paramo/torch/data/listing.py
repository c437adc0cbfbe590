"""Lists a stream's partitions, through errors and hangs of their store."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable
from concurrent import futures

from paramo.errors import InvalidArgument
from paramo.torch.data.background import in_background
from paramo.torch.messages import warn

Partition = str | int
_PATIENCE_SECONDS = 0.05  # for which a listing may delay a step
_HANG_SECONDS = 30.0


class Listing:
    """Makes one call of `fetch` at a time, and all but the first on a thread.

    The first call raises its error, which is probably a bug of the program.
    A function that fails only on the thread, as SQLite does, is called without.
    """

    def __init__(self, fetch: Callable[[], list[Partition]]) -> None:
        self._fetch = fetch
        self._last: list[Partition] | None = None
        self._call: futures.Future[list[Partition]] | None = None
        self._called_at = 0.0
        self._is_failing = False
        self._works_on_thread: bool | None = None

    def get(self, must_be_fresh: bool) -> list[Partition] | None:
        """Returns the newest list, or None while `fetch` fails or hangs."""
        if self._last is None or self._works_on_thread is False:
            self._last = self._fetch()
            return self._last
        if self._call and must_be_fresh:
            self._collect(_HANG_SECONDS)  # it may have begun long ago
        if not self._call:
            self._called_at = time.monotonic()
            self._call = in_background("paramo-list", self._fetch)
        self._collect(_HANG_SECONDS if must_be_fresh else _PATIENCE_SECONDS)
        return None if self._is_failing else self._last

    def _collect(self, seconds: float) -> None:
        """Waits until the call is so old."""
        call = self._call
        assert call is not None
        age = time.monotonic() - self._called_at
        if not futures.wait([call], max(0, seconds - age)).done:
            if time.monotonic() >= self._called_at + _HANG_SECONDS:
                self._fail(f"has not returned for {_HANG_SECONDS:g} s")
            return
        error = call.exception()
        self._call = None
        if error is None or isinstance(error, InvalidArgument):
            self._last = call.result()
            self._is_failing = False
            self._works_on_thread = True
        elif not self._is_bound_to_thread():
            self._fail(f"raised {error!r}")

    def _is_bound_to_thread(self) -> bool:
        if self._works_on_thread is None and not self._is_failing:
            with contextlib.suppress(Exception):
                self._last = self._fetch()
                self._works_on_thread = False
        return self._works_on_thread is False

    def _fail(self, reason: str) -> None:
        was_failing = self._is_failing
        self._is_failing = True
        if not was_failing:
            warn(
                f"the function that lists the stream's partitions {reason}. "
                "Training continues with the last list until a call succeeds"
            )
