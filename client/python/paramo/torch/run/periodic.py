"""Schedules a run's periodic saves, and keeps them safe from a kill."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from paramo.torch.data.position import Position
from paramo.torch.messages import check_count
from paramo.torch.model.bound import BoundModel
from paramo.torch.model.finite import SaveGuard
from paramo.torch.model.spill import Spill, is_small
from paramo.torch.model.values import is_same_state
from paramo.torch.model.writer import Superseded, Writer
from paramo.torch.run.timing import Timing


class Premature(Superseded):
    """Ends a task whose save must be made again after a later step."""


class StateAfterStep(NamedTuple):
    """Describes a state that is ready to be saved as soon as a step returns.

    Attributes:
        save: begins a save, if this worker is the one that saves.
        save_changes: saves the changed values after steps 1, 2, 4 and so on,
            because running statistics change most at first.
    """

    save: Callable[[], None]
    save_changes: Callable[[], None] = lambda: None


class StateBeforeStep(NamedTuple):
    """Describes a state that the loop may change until the next step begins.

    A save directly after a step is therefore only a draft. If the state has
    changed by the next step, the save is repeated.

    Attributes:
        read: returns the state, without a copy.
        save: begins a save. Returns its copy of the state, or else None.
        save_own: begins to save the part that each worker has for itself.
        can_draft: returns whether this worker saves, and the loop seems to have
            completed its iteration. None turns drafts off.
    """

    read: Callable[[], Any]
    save: Callable[[], Any]
    save_own: Callable[[], None]
    can_draft: Callable[[], bool] | None


class PeriodicSaves:
    """Decides when a save begins, in `before_step` and `after_step`.

    A placement supplies the task that writes its state, with a check that
    raises `Superseded` if the save is outdated.

    A save that is due while the previous one is being written stays due. Until
    a scheduler's save on the servers is committed, a file on this host can
    stand in for that save.

    Attributes:
        every: `checkpoint_steps`, or None for no periodic saves.
        host_key: names the file. It is None while a restart could not use
            such a file.

    Threads: the writer's tasks change `_is_postponed` and `_was_dropped`.
    """

    def __init__(
        self,
        name: str,
        every: int | None,
        progress: Position,
        model: BoundModel | None,
        guard: SaveGuard,
        timing: Timing,
    ) -> None:
        if every is not None:
            check_count("checkpoint_steps", every)
        self.every = every
        self._progress = progress
        self._guard = guard
        self.host_key: object = None
        self._kind = f"values/{name}"  # of the writer's tasks
        self._writer = model.writer if model else Writer()
        self._spill = Spill(model.store) if model else None
        self._last: int | None = None  # the step at which the interval began
        self._is_postponed = self._was_dropped = False
        self._timing = timing
        self._source: StateAfterStep | StateBeforeStep | None = None
        self._own_steps = 0
        self._draft: Any = None  # the state that was saved since the last step

    def begin(self, source: StateAfterStep | StateBeforeStep) -> None:
        """Starts the schedule. The first interval begins at the present step,
        or for a `StateBeforeStep` at the first `before_step`."""
        self._source = source
        if isinstance(source, StateAfterStep):
            self._last = self._progress.steps

    def before_step(self, is_chosen: bool) -> None:
        """Begins the save of a `StateBeforeStep` if a save is due, unless the
        draft still equals the state.

        Args:
            is_chosen: the workers have agreed that this worker saves.
        """
        source = self._source
        draft = self._draft
        self._draft = None
        assert isinstance(source, StateBeforeStep)
        if self._has_elapsed():
            with self._timing.saving():
                source.save_own()
                is_saved = draft and is_same_state(draft, source.read())
                if is_chosen and not is_saved:
                    self._is_postponed = True
        self._last = self._progress.steps
        if is_chosen and self._take_turn():
            with self._timing.saving():
                source.save()

    def after_step(self) -> None:
        """Begins the save or the draft that is due. For a draft, call this
        method again when the loop has completed its iteration.

        Raises:
            ParamoError: an earlier save of a `StateAfterStep` has failed.
        """
        if isinstance(self._source, StateAfterStep):
            self._save_if_due(self._source)
        elif self._source and self._has_elapsed():
            with self._timing.saving():
                self._save_draft(self._source)

    def start(self, write: Callable[[], None], kind: str = "") -> None:
        """Queues a save, which replaces a waiting save of the same kind.

        Args:
            write: commits a copy of the state, on the writer's thread.
            kind: "" for the saves that `checkpoint_steps` schedules.
        """

        def task() -> None:
            self._was_dropped = False
            self._run(write, None)

        subject = f"the checkpoint of step {self._progress.steps}"
        self._writer.start(kind + self._kind, subject, task)

    def complete(self, write: Callable[[], None], is_alone: bool) -> None:
        """Saves the objects that the loop updates after a step.

        Args:
            is_alone: False drops the objects if the last save was dropped.
        """
        serial = self._spill.serial if self._spill else 0

        def task() -> None:
            if is_alone or not self._was_dropped:
                self._run(write, serial)

        subject = f"the extras of step {self._progress.steps}"
        self._writer.start(f"extras {is_alone} {self._kind}", subject, task)

    def note_saved(self) -> None:
        """Call this after the training thread has made a save itself."""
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

    def _save_if_due(self, source: StateAfterStep) -> None:
        if not self.every:
            return
        own = self._own_steps = self._own_steps + 1
        if self._is_postponed or self._writer.has_failed or self._has_elapsed():
            with self._timing.saving():
                self._writer.report()
                if self._take_turn():
                    source.save()
        elif own < self.every and own & (own - 1) == 0:
            source.save_changes()

    def _save_draft(self, source: StateBeforeStep) -> None:
        """A draft never overtakes a save that had to wait for the writer."""
        if source.can_draft is None:
            return
        source.save_own()
        if not self._draft and source.can_draft():
            if not (self._is_postponed or self._writer.is_busy(self._kind)):
                self._draft = source.save()

    def _has_elapsed(self) -> bool:
        """Returns whether the steps have passed a multiple of `every`."""
        if not self.every or self._last is None:
            return False
        return self._progress.steps // self.every > self._last // self.every

    def _take_turn(self) -> bool:
        """Returns True, and begins the next interval, if a save may begin."""
        is_due = self._is_postponed or self._has_elapsed()
        if not is_due or self._writer.is_busy(self._kind):
            return False
        self._last = self._progress.steps
        self._is_postponed = False
        return True

    def _run(self, write: Callable[[], None], serial: int | None) -> None:
        try:
            write()
        except Superseded as dropped:
            self._was_dropped = True
            if isinstance(dropped, Premature):
                self._is_postponed = True
        else:
            if self._spill and serial is not None:
                self._spill.drop(serial)
