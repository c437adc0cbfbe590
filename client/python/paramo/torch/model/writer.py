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
    """Runs tasks one at a time and in order, on a thread that delays the exit.

    A task works on a copy of the state. It may use records, but no call that
    belongs to a job or completes steps. Only the training thread calls this
    class.
    """

    def __init__(self) -> None:
        self._changed = threading.Condition()  # guards the next two
        self._waiting: dict[str, tuple[str, Callable[[], None]]] = {}  # by kind
        self._running: str | None = None  # a kind, while there is a thread
        self._failures: deque[tuple[str, Exception]] = deque()

    @property
    def has_failed(self) -> bool:
        return bool(self._failures)

    def is_busy(self, kind: str | None = None) -> bool:
        """Whether a task of this kind, or of any kind, has not ended."""
        with self._changed:
            if kind is None:
                return self._running is not None
            return kind == self._running or kind in self._waiting

    def start(self, kind: str, subject: str, task: Callable[[], None]) -> None:
        """Discards any task of this kind that is still waiting for its turn.

        `subject` names what the task saves, for the warning of `report`.
        """
        with self._changed:
            if self._running is None:
                threading.Thread(
                    target=self._run,
                    args=(subject, task),
                    name="paramo-save",
                    daemon=False,
                ).start()
                self._running = kind
            else:
                self._waiting.pop(kind, None)
                self._waiting[kind] = subject, task

    def wait(self) -> None:
        with self._changed:
            self._changed.wait_for(lambda: self._running is None)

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

    def _run(self, subject: str, task: Callable[[], None]) -> None:
        while True:
            try:
                task()
            except Superseded:
                pass
            except Exception as error:
                self._failures.append((subject, error))
            with self._changed:
                self._running = next(iter(self._waiting), None)
                if self._running is None:
                    return self._changed.notify_all()
                subject, task = self._waiting.pop(self._running)
