"""Writes a model's periodic saves while the training thread takes steps."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable

from paramo.torch.messages import warn

Errors = tuple[type[Exception], ...]


class Superseded(Exception):
    """Ends a task without an error, because its save must not be stored."""


class Writer:
    """Runs tasks one at a time and in order, on threads that delay the exit.

    A task works on a copy of the state. It may use records, but no call that
    belongs to a job or completes steps. Only the training thread calls this
    class.
    """

    def __init__(self) -> None:
        self._last = threading.Event()  # is set when the last task has ended
        self._last.set()
        self._ends: dict[str, threading.Event] = {}
        self._failures: deque[tuple[str, Exception]] = deque()

    @property
    def has_failed(self) -> bool:
        return bool(self._failures)

    def is_busy(self, kind: str | None = None) -> bool:
        """Whether a task of this kind, or of any kind, has not ended."""
        end = self._last if kind is None else self._ends.get(kind)
        return end is not None and not end.is_set()

    def start(self, kind: str, subject: str, task: Callable[[], None]) -> None:
        """`subject` names what the task saves, for the warning of `report`."""
        previous, end = self._last, threading.Event()

        def run() -> None:
            try:
                previous.wait()
                task()
            except Superseded:
                pass
            except Exception as error:
                self._failures.append((subject, error))
            finally:
                end.set()

        threading.Thread(target=run, name="paramo-save", daemon=False).start()
        self._last = self._ends[kind] = end

    def wait(self, seconds: float | None = None) -> None:
        self._last.wait(seconds)

    def report(self, tolerated: Errors = ()) -> None:
        """Raises the error of a failed task, or warns if it is `tolerated`."""
        while self._failures:
            subject, error = self._failures.popleft()
            if not isinstance(error, tolerated):
                self._failures.clear()  # most likely of the same cause
                raise error
            warn(f"skipping {subject}: {error}")

    def finish(self) -> None:
        """Precedes a save that the program asks for, and the end of a run.

        It only warns of failures, because they must not prevent that save.
        """
        self.wait()
        self.report((Exception,))
