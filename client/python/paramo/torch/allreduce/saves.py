"""Saves a worker's replica in the cluster, when it is that of a whole step."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from paramo._core import fault_point
from paramo.errors import FailedPrecondition, ParamoError
from paramo.torch.allreduce.iteration import Iteration
from paramo.torch.allreduce.replica import Replica
from paramo.torch.allreduce.residuals import Residuals
from paramo.torch.allreduce.status import RunStatus
from paramo.torch.data.position import Position
from paramo.torch.data.stored import RECORD
from paramo.torch.messages import say, warn
from paramo.torch.model.bound import BoundModel
from paramo.torch.model.store import Check, Phase
from paramo.torch.model.values import (
    copy_state,
    decode,
    encode,
    encode_weights,
)
from paramo.torch.model.writer import Superseded
from paramo.torch.run import interrupts, preemption
from paramo.torch.run.ending import OUTAGES
from paramo.torch.run.periodic import StateBeforeStep
from paramo.torch.run.save_facts import Change
from paramo.torch.run.save_plan import Content
from paramo.torch.run.state import RunState

_RETRY_SECONDS = 1.0


class Save(NamedTuple):
    """Holds the decoded parts of `Replica.save`, and the clock."""

    tensors: Any
    training: Any
    clock: int

    @property
    def steps(self) -> int:
        return int(self.training["progress"]["steps"])


class Saves:
    """Supplies the replica for `PeriodicSaves`, and writes the other saves.

    Attributes:
        clock: returns the job's clock; without a job, the steps.
        owner: the incarnation of this worker's group.
        has_layers: False if the plan of `close` leaves nothing to save.
    """

    def __init__(
        self, model: BoundModel, replica: Replica, state: RunState
    ) -> None:
        store = model.store
        self._writer = model.writer
        self._model = model
        self._store = store
        self._replica = replica
        self._guard = state.guard
        self._periodic = state.periodic
        self._has_tables = state.policy.has_tables
        self.timing = state.timing
        self._progress = replica.progress
        self.status = RunStatus(store)
        self.iteration = Iteration(replica, bool(state.periodic.every))
        self.residuals = Residuals(store, model.writer, replica)
        self.clock: Callable[[], int] = lambda: replica.progress.steps
        self.owner = ""
        self.has_layers = True
        self._step_clock = 0  # before this step's pushes
        self._epoch_clock = -1  # at the end of the last epoch

    def schedule(self, can_draft: Callable[[], bool] | None) -> None:
        """Starts the periodic saves; see `StateBeforeStep`."""
        tasks = self._state, self._start_save, self.residuals.start_save
        self._periodic.begin(StateBeforeStep(*tasks, can_draft))

    def read(self) -> Save | None:
        saved = self._store.replica()
        return saved and Save(
            decode(saved[0][0]), decode(saved[0][1]), saved[1]
        )

    def load_newer(self) -> None:
        """Loads the save of peers that took further steps, and are gone."""
        with contextlib.suppress(*OUTAGES):
            if (saved := self.read()) and saved.steps > self._progress.steps:
                self._replica.load(saved.tensors, saved.training)

    def at_boundary(self, is_leader: bool) -> None:
        """Begins a save that is due, at the beginning of a step."""
        self.iteration.begin()
        self._periodic.before_step(is_leader)
        self._step_clock = self.clock()
        self._writer.report(OUTAGES)

    def end_step(self) -> None:
        fault_point("run.step.updated")
        self.iteration.end_step()
        # A push that has timed out sets the clock back, but may still arrive.
        self._step_clock = max(
            self.clock(), self._step_clock + self._has_tables
        )

    def end_epoch(self) -> None:
        """Lets the last save replace a save of the epoch's last step."""
        self._epoch_clock = max(self.clock(), self._step_clock)
        self._step_clock = self._epoch_clock

    def note_empty_step(self) -> None:
        """Records the job's clock after a step that has changed no table."""
        self._step_clock = self.clock()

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
        except OUTAGES as error:
            warn(f"skipping the checkpoint of step {steps}: {error}")
            return False
        self._periodic.note_saved()
        return True

    def begin_snapshot(self) -> None:
        """Records the tables' step, since a restored run deletes its job."""
        self._store.write(run={"left_at": self._progress.steps})

    def end_snapshot(self) -> None:
        """Call this after the cut, before the tables take another step."""
        with contextlib.suppress(*OUTAGES):
            self._store.write(run={"left_at": None})

    @interrupts.protected()
    def save(self, **run: Any) -> None:
        self._writer.wait()
        self._write(self._replica.parts(in_step=False), self.clock(), **run)
        self._periodic.note_saved()

    @interrupts.protected()
    def save_without_changes(self, **run: Any) -> None:
        self._writer.wait()
        instead = self._replica.last_step.values()
        self._write(self._replica.parts(False, instead), self.clock(), **run)
        self._periodic.note_saved()

    def save_last_residuals(self) -> None:
        """Saves the residuals of a worker that leaves between two steps."""
        try:
            self.residuals.save()
        except ParamoError as error:
            warn(f"the residuals were not saved: {error}")

    @interrupts.protected()
    def save_last(
        self, content: Content, is_leader: bool, shares_buffers: bool
    ) -> bool:
        """Saves before leaving, while the peers cannot begin another save.

        Args:
            shares_buffers: the workers have agreed on them in the last step.

        Returns:
            Whether the cluster's last save was outdated.
        """
        replica = self._replica
        self._writer.wait()
        if not (is_leader or preemption.is_exiting()):
            return False
        # The tables have the step, so an older save would fit even less.
        if not self.iteration.complete(needs_extras=not self._has_tables):
            say(
                f"step {self._progress.steps} was not saved, because the run "
                "has ended within an iteration. The cluster keeps its last save"
            )
            return False
        if not self._guard.allows():
            return False
        replica.buffers.update(replica.earlier_buffers)
        try:
            stored = self._store.run().get("clock", 0)
            is_old = stored < self._step_clock or stored == self._epoch_clock
            is_old |= content is Content.MODULE and stored == self._step_clock
            if is_old and content is Content.NOTHING:
                return True
            if is_old:
                parts = self._last_parts(content, shares_buffers)
                self._write(parts, self._step_clock)
                self._periodic.note_saved()
            if self._has_tables:  # the next run may delete the job
                self._store.write(run={"left_at": self._progress.steps})
        except Exception as error:  # also a state that cannot be pickled
            warn(f"step {self._progress.steps} was not saved: {error}")
            return False
        return bool(is_old)

    def finish(self) -> None:
        """Saves and marks the run, on one member when all have finished."""
        store = self._store
        steps = self._progress.steps
        try:
            if self.has_layers and self._guard.allows():
                self.save()
        except Exception as error:
            if self._is_expected() or store.versions():
                raise
            warn(f"step {steps} was not saved: {error}")
        if self._model.may_finish:
            store.write(run={"phase": Phase.FINISHED.value, "step": steps})

    def check_owner(self, run: Mapping[str, Any]) -> None:
        """Refuses the save of a worker that others have replaced meanwhile."""
        phase = Phase(run.get("phase", Phase.UNFINISHED))
        name = self._store.name
        steps = run.get("step", 0)
        if run.get("owner", self.owner) != self.owner or phase is Phase.RESET:
            raise FailedPrecondition(
                f"run {name!r} was reset, or other workers took over, while "
                "this one was silent",
                action=f"save model {name}",
                hint="start this worker again",
            )
        if phase is Phase.FINISHED and steps > self._progress.steps:
            raise self.status.refusal()

    def _last_parts(self, content: Content, shares_buffers: bool) -> list[Any]:
        last_step = self._replica.last_step
        if content is Content.MODULE:
            return self._replica.parts(in_step=False)
        in_step = shares_buffers and last_step.saved is not Change.LOAD
        return self._replica.parts(in_step, last_step.values())

    def _is_expected(self) -> bool:
        """Returns whether the program relies on saves."""
        return bool(self._periodic.every) or self._store.has_replica()

    def _state(self) -> list[Any]:
        return [self.clock(), self._replica.parts(in_step=True)]

    @interrupts.protected()
    def _start_save(self) -> list[Any] | None:
        """Returns its copy of `_state`, or None if that is not finite."""
        if not self._guard.allows():
            return None
        clock, parts = copied = list(copy_state(self._state()))

        def check(run: Mapping[str, Any]) -> None:
            self.check_owner(run)
            if run.get("clock", 0) > clock:  # another member has saved since
                raise Superseded

        losses = self._model.losses.fields()
        self._periodic.start(lambda: self._write(parts, clock, check, losses))
        return copied

    def _write(
        self,
        parts: list[Any],
        clock: int,
        check: Check | None = None,
        losses: dict[str, Any] | None = None,
        **run: Any,
    ) -> None:
        """`losses` are those of `parts`, by default the present ones."""
        run |= self._model.losses.fields() if losses is None else losses
        progress = Position(**parts[1]["progress"])
        records = {}
        fault_point("run.save.writing")
        if progress.data:  # for a successor with another placement
            records[RECORD] = progress.ledger().encode().encode()
        self._store.save_replica(
            [encode_weights(parts[0]), encode(parts[1])],
            records,
            check,
            clock=clock,
            step=progress.steps,
            **run,
        )
        fault_point("run.save.written")
        self.residuals.drop_outdated(progress.steps)


def patiently(task: Callable[[], None], timeout: float) -> None:
    """Repeats `task` for `timeout` seconds while the cluster is unreachable."""
    deadline = time.monotonic() + timeout
    while True:
        try:
            return task()
        except OUTAGES:
            if time.monotonic() >= deadline:
                raise
            time.sleep(_RETRY_SECONDS)
