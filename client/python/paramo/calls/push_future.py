"""Reports pushes that fail while nobody reads their results."""

from __future__ import annotations

import sys
import threading
from typing import TypeVar

from paramo.futures import Future
from paramo.step_meter import StepMeter

T = TypeVar("T")


class UnreadPushes:
    """Counts those of one connection. Any thread may use it."""

    def __init__(self) -> None:
        self.count = 0
        self._logged = 0  # the count in the last line
        self._lock = threading.RLock()  # a finalizer may interrupt its holder

    def note(self, error: BaseException) -> None:
        """Logs the 1st, 2nd, 4th, ... failure, to keep the log short."""
        with self._lock:
            count = self.count = self.count + 1
        if count & (count - 1) == 0:
            cause = str(error).partition("\n")[0]
            self._log(
                count,
                "a push failed, and its result was never read "
                f"({count} so far): {cause}",
            )

    def log_total(self) -> None:
        if (count := self.count) != self._logged:
            text = f"{count} pushes have failed whose results were never read"
            self._log(count, text)

    def _log(self, count: int, text: str) -> None:
        self._logged = count
        print(f"paramo: {text}", file=sys.stderr)


class PushFuture(Future[T]):
    """Reports its error when it is collected, unless the error was read."""

    _error: BaseException | None = None
    _was_read = False

    def __init__(self, meter: StepMeter | None, unread: UnreadPushes) -> None:
        super().__init__(meter, "push")
        self._unread = unread

    def __del__(self) -> None:
        if self._error is not None and not self._was_read:
            self._unread.note(self._error)

    def result(self, timeout: float | None = None) -> T:
        try:
            return super().result(timeout)
        except BaseException as error:
            self._was_read |= error is self._error
            raise

    def exception(self, timeout: float | None = None) -> BaseException | None:
        error = super().exception(timeout)
        self._was_read = True
        return error

    def _settle(self, answer: T | None, error: BaseException | None) -> None:
        self._error = error
        super()._settle(answer, error)
