"""Schedules a run's periodic saves, and keeps them safe from a kill."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from paramo.torch.data.position import Position
from paramo.torch.messages import check_count
from paramo.torch.model.bound import BoundModel
from paramo.torch.model.finite import SaveGuard
from paramo.torch.model.spill import Spill, is_small
from paramo.torch.model.writer import Superseded, Writer


class Premature(Superseded):
    """Ends a task whose save must be made again after a later step."""


class PeriodicSaves:
    """Decides when a save begins. A placement supplies the task that writes its
    state, with a check that raises `Superseded` if the save is outdated.

    A save that is due while the previous one is being written stays due. Until
    a save is committed, a file on this host can stand in for it.

    Attributes:
        every: `checkpoint_steps`, or None for no periodic saves.
        host_key: names the file, and is None while a restart could not use it.

    Threads: the writer's tasks call `postpone` and change `_was_dropped`.
    """

    def __init__(
        self,
        name: str,
        every: int | None,
        progress: Position,
        model: BoundModel | None,
        guard: SaveGuard,
    ) -> None:
        if every is not None:
            check_count("checkpoint_steps", every)
        self.every, self._progress, self._guard = every, progress, guard
        self.host_key: object = None
        self._kind = f"values/{name}"  # of the writer's tasks
        self._writer = model.writer if model else Writer()
        self._spill = Spill(model.store) if model else None
        self._last: int | None = None  # the step at which the interval began
        self._is_postponed = self._was_dropped = False

    def has_elapsed(self) -> bool:
        """Returns whether the steps have passed a multiple of `every`."""
        if not self.every or self._last is None:
            return False
        return self._progress.steps // self.every > self._last // self.every

    def is_due(self) -> bool:
        """Also returns True if a failed task has an error to report."""
        is_owed = self._is_postponed or self._writer.has_failed
        return bool(self.every and is_owed) or self.has_elapsed()

    def is_idle(self) -> bool:
        """Returns whether no save is postponed or being written."""
        return not (self._is_postponed or self._writer.is_busy(self._kind))

    def restart(self) -> None:
        """Begins the next interval."""
        self._last = self._progress.steps

    def postpone(self) -> None:
        """Keeps a save due beyond this interval."""
        self._is_postponed = True

    def take_turn(self) -> bool:
        """Returns True if the caller should begin a save now."""
        is_due = self._is_postponed or self.has_elapsed()
        if not is_due or self._writer.is_busy(self._kind):
            return False
        self._last, self._is_postponed = self._progress.steps, False
        return True

    def start(
        self,
        write: Callable[[], None],
        kind: str = "",
        is_complete: bool = True,
    ) -> None:
        """Gives a save to the writer, in place of a waiting one of its kind.

        Args:
            write: commits a copy of the state, on the writer's thread.
            kind: sets the save apart from those that the interval asks for.
            is_complete: otherwise `complete` follows, and the file stays.
        """
        serial = self._serial() if is_complete else None

        def task() -> None:
            self._was_dropped = False
            self._run(write, serial)

        subject = f"the checkpoint of step {self._progress.steps}"
        self._writer.start(kind + self._kind, subject, task)

    def complete(self, write: Callable[[], None], is_alone: bool) -> None:
        """Saves the objects that the loop updates after a step.

        Args:
            is_alone: otherwise they are dropped if the last save was dropped.
        """
        serial = self._serial()

        def task() -> None:
            if is_alone or not self._was_dropped:
                self._run(write, serial)

        subject = f"the extras of step {self._progress.steps}"
        self._writer.start(f"extras {is_alone} {self._kind}", subject, task)

    def note_saved(self) -> None:
        """Follows a save that the training thread has made itself."""
        self._is_postponed = False
        if self._spill:
            self._spill.drop(self._spill.serial)

    def keep_on_host(self, state: Any) -> None:
        """Writes a small and finite state to the file."""
        if self._spill and self.host_key and is_small(state):
            if not self._guard.error():
                self._spill.put(self.host_key, state)

    def recover(self, key: object, commit: Callable[[Any], None]) -> None:
        """Passes the state that a killed process has left under `key` to
        `commit`, which raises `Superseded` if the cluster has a later one."""
        if self._spill and key:
            self._spill.recover(key, commit)

    def _serial(self) -> int:
        return self._spill.serial if self._spill else 0

    def _run(self, write: Callable[[], None], serial: int | None) -> None:
        try:
            write()
        except Superseded as dropped:
            self._was_dropped = True
            if isinstance(dropped, Premature):
                self.postpone()
        else:
            if self._spill and serial is not None:
                self._spill.drop(serial)
