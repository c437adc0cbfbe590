"""Saves a worker's replica in the cluster, when it is that of a whole step."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from paramo._core import fault_point
from paramo.errors import (
    DeadlineExceeded,
    FailedPrecondition,
    ParamoError,
    Unavailable,
)
from paramo.torch.allreduce.iteration import Iteration
from paramo.torch.allreduce.replica import Replica
from paramo.torch.allreduce.residuals import Residuals
from paramo.torch.allreduce.status import RunStatus
from paramo.torch.data.position import Position
from paramo.torch.data.stored import RECORD
from paramo.torch.messages import warn
from paramo.torch.model.bound import BoundModel
from paramo.torch.model.spill import Spill, is_small
from paramo.torch.model.store import Check, Phase
from paramo.torch.model.values import copy_state, decode, encode, is_same_state
from paramo.torch.model.writer import Superseded
from paramo.torch.run import interrupts, preemption
from paramo.torch.run.state import RunState

_RETRY_SECONDS = 1.0
_OUTAGES = DeadlineExceeded, Unavailable
_KIND = "replica"  # of the writer's tasks


class Save(NamedTuple):
    """The decoded parts of `Replica.save`, and the clock."""

    tensors: Any
    training: Any
    clock: int

    @property
    def steps(self) -> int:
        return int(self.training["progress"]["steps"])


class Saves:
    """The model's writer stores periodic saves. All others wait for it.

    Attributes:
        clock: returns the job's clock; without a job, the steps.
        owner: the incarnation of this worker's group.
    """

    def __init__(
        self, model: BoundModel, replica: Replica, state: RunState
    ) -> None:
        store, self._writer = model.store, model.writer
        self._store, self._replica, self._guard = store, replica, state.guard
        self._interval, self._has_tables = (
            state.interval,
            state.policy.has_tables,
        )
        self._label, self._spill = state.label, Spill(store)
        self.timing = state.timing
        self._progress, self.status = replica.progress, RunStatus(store)
        self.iteration = Iteration(replica, bool(state.interval.every))
        self.residuals = Residuals(store, model.writer, replica)
        self.clock: Callable[[], int] = lambda: replica.progress.steps
        self.owner = ""
        self._step_clock = 0  # before this step's pushes
        # The clock and the parts of a save since the last step.
        self._early: list[Any] | None = None
        self._is_owed = False  # a save was due while the last one was written

    def read(self) -> Save | None:
        self._recover()
        saved = self._store.replica()
        return saved and Save(
            decode(saved[0][0]), decode(saved[0][1]), saved[1]
        )

    def load_newer(self) -> None:
        """For a member that sat out steps of peers that are now gone."""
        with contextlib.suppress(DeadlineExceeded, Unavailable):
            if (saved := self.read()) and saved.steps > self._progress.steps:
                self._replica.load(saved.tensors, saved.training)

    def at_boundary(self, is_leader: bool) -> None:
        """Called when the replica has the state with which a step begins."""
        self.iteration.begin()
        early, self._early = self._early, None
        if self._interval.is_due():
            with self.timing.saving():
                self.residuals.start_save()
                is_saved = early and is_same_state(early, self._state())
                if is_leader and not is_saved:
                    self._is_owed = True
                    self._keep_on_host()
        if self._is_owed and is_leader and not self._writer.is_busy(_KIND):
            self._is_owed = False
            self._start_save()
        self._interval.restart()
        self._step_clock = self.clock()
        self._writer.report(_OUTAGES)

    def end_step(self) -> None:
        fault_point("run.step.updated")
        self.iteration.end_step()
        # A push that has timed out sets the clock back, but may still arrive.
        self._step_clock = max(
            self.clock(), self._step_clock + self._has_tables
        )

    def note_empty_step(self) -> None:
        """The job's clock has advanced, and no table has changed."""
        self._step_clock = self.clock()

    def save_early(self, is_leader: bool) -> None:
        """Begins a save that is due, if the iteration seems to be complete.

        `at_boundary` repeats it if the loop still changes something. That
        repetition may have to wait, and no further early save overtakes it.
        """
        if not self._interval.is_due():
            return
        self.residuals.start_save()
        if is_leader and not self._early and self.iteration.is_complete():
            self._keep_on_host()
            if not (self._is_owed or self._writer.is_busy(_KIND)):
                self._early = self._start_save()

    @interrupts.protected()
    def try_save(self) -> bool:
        """Saves for a snapshot, and returns whether that has succeeded.

        Its commit also does the work of `begin_snapshot`.
        """
        self._writer.wait()
        if not self._guard.allows():
            return False
        steps = self._progress.steps
        try:
            parts = self._replica.parts(in_step=True)
            self._write(parts, self.clock(), left_at=steps)
        except _OUTAGES as error:
            warn(f"skipping the checkpoint of step {steps}: {error}")
            return False
        self._is_owed = False
        return True

    def begin_snapshot(self) -> None:
        """Records the tables' step, since a restored run deletes its job."""
        if self._label:
            self._store.write(run={"left_at": self._progress.steps})

    def end_snapshot(self) -> None:
        """Follows the cut, before the tables leave that step."""
        with contextlib.suppress(*_OUTAGES):
            self._store.write(run={"left_at": None})

    @interrupts.protected()
    def save(self, **run: Any) -> None:
        self._writer.wait()
        self._write(self._replica.parts(in_step=False), self.clock(), **run)
        self._is_owed = False

    def save_last_residuals(self) -> None:
        """Called on each worker that leaves between two steps."""
        try:
            self.residuals.save()
        except ParamoError as error:
            warn(f"the residuals were not saved: {error}")

    @interrupts.protected()
    def save_last_step(self, is_leader: bool, shares_buffers: bool) -> None:
        """Called before leaving, while the peers cannot begin another save.

        Args:
            shares_buffers: the workers have agreed on them in the last step.
        """
        replica = self._replica
        self._writer.wait()
        if not (
            (is_leader or preemption.is_exiting())
            # The tables have the step, so an older save would fit even less.
            and self.iteration.complete(needs_extras=not self._has_tables)
            and self._guard.allows()
        ):
            return
        replica.buffers.update(replica.earlier_buffers)
        try:
            if self._store.run().get("clock", 0) < self._step_clock:
                is_spare = not (preemption.is_exiting() or self._is_expected())
                parts = replica.parts(shares_buffers)
                self._write(parts, self._step_clock, is_spare)
            if self._has_tables and self._label:  # the next run deletes the job
                self._store.write(run={"left_at": self._progress.steps})
        except Exception as error:  # also a state that cannot be pickled
            warn(f"step {self._progress.steps} was not saved: {error}")

    def finish(self) -> None:
        """Called on one member when all have finished."""
        store, steps = self._store, self._progress.steps
        try:
            if self._guard.allows():
                self.save()
        except Exception as error:
            if self._is_expected() or store.versions():
                raise
            warn(f"step {steps} was not saved: {error}")
        store.write(run={"phase": Phase.FINISHED.value, "step": steps})

    def check_owner(self, run: Mapping[str, Any]) -> None:
        """A worker that was stopped may write before it learns of others."""
        phase = Phase(run.get("phase", Phase.UNFINISHED))
        name, steps = self._store.name, run.get("step", 0)
        if run.get("owner", self.owner) != self.owner or phase is Phase.RESET:
            raise FailedPrecondition(
                f"run {name!r} was reset, or other workers took over, while "
                "this one was silent",
                action=f"save model {name}",
                hint="start this worker again",
            )
        if phase is Phase.FINISHED and steps > self._progress.steps:
            raise self.status.refusal()

    def _is_expected(self) -> bool:
        """Whether the program has asked for saves, and so expects to resume."""
        return bool(self._interval.every) or (
            self._store.has_replica() and not self._store.run().get("spare")
        )

    def _state(self) -> list[Any]:
        return [self.clock(), self._replica.parts(in_step=True)]

    def _keep_on_host(self) -> None:
        if is_small(state := self._state()) and not self._guard.error():
            self._spill.put(self.owner, state)

    def _recover(self) -> None:
        """Commits a save of the last group that a kill has interrupted."""
        owner = self._store.run().get("owner")

        def commit(state: list[Any]) -> None:
            def check(run: Mapping[str, Any]) -> None:
                is_open = run.get("phase") == Phase.UNFINISHED.value
                is_older = run.get("clock", -1) < state[0]
                if not (is_open and is_older and run.get("owner") == owner):
                    raise Superseded

            self._write(state[1], state[0], check=check)

        if owner:
            self._spill.recover(owner, commit)

    @interrupts.protected()
    def _start_save(self) -> list[Any] | None:
        """Returns its copy of `_state`, or None if that is not finite."""
        if not self._guard.allows():
            return None
        with self.timing.saving():
            clock, parts = copied = list(copy_state(self._state()))
        serial = self._spill.serial

        def check(run: Mapping[str, Any]) -> None:
            self.check_owner(run)
            if run.get("clock", 0) > clock:  # another member has saved since
                raise Superseded

        self._writer.start(
            _KIND,
            f"the checkpoint of step {self._progress.steps}",
            lambda: self._write(parts, clock, check=check, serial=serial),
        )
        return copied

    def _write(
        self,
        parts: list[Any],
        clock: int,
        is_spare: bool = False,
        check: Check | None = None,
        serial: int | None = None,
        **run: Any,
    ) -> None:
        """A start loads a spare save only if the program asks it to resume.

        Args:
            serial: that of the spill when a task's `parts` were copied.
        """
        progress, records = Position(**parts[1]["progress"]), {}
        fault_point("run.save.writing")
        if progress.data:  # for a successor with another placement
            records[RECORD] = progress.ledger().encode().encode()
        self._store.save_replica(
            list(map(encode, parts)),
            records,
            check,
            clock=clock,
            step=progress.steps,
            spare=is_spare or None,
            **run,
        )
        self._spill.drop(self._spill.serial if serial is None else serial)
        fault_point("run.save.written")
        self.residuals.drop_outdated(progress.steps)


def patiently(task: Callable[[], None], timeout: float) -> None:
    """Repeats `task` for `timeout` seconds while the cluster is unreachable."""
    deadline = time.monotonic() + timeout
    while True:
        try:
            return task()
        except (DeadlineExceeded, Unavailable):
            if time.monotonic() >= deadline:
                raise
            time.sleep(_RETRY_SECONDS)
