"""Takes a step: orders the dense update and the push, and counts the result."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from paramo.connection import Ack
from paramo.errors import ParamoError
from paramo.torch.private import HAS_STEPPED
from paramo.torch.run import interrupts
from paramo.torch.run.backup import Backup
from paramo.torch.run.placement import StepPlacement
from paramo.torch.run.state import RunState
from paramo.torch.run.step import PROCEED, Step, Verdict
from paramo.torch.step.pending import PendingStep


@dataclass
class Outcome:
    """Records what has become of one step. Only `Stepper` changes it.

    Attributes:
        updates, error, warning: as in `Verdict`.
        is_refused: the tables or the dense layers cannot take the step. Neither
            part then takes the step, and the step does not count.
        has_updated: the dense layers on this worker differ from the backup.
        is_done: the step has had an effect that counts, even if its push fails.
        is_interrupted: Ctrl-C has ended the wait after the push was sent.
        result: the return value of the wrapped optimizer's step.
    """

    updates: bool = True
    error: BaseException | None = None
    warning: str | None = None
    is_refused: bool = False
    has_updated: bool = False
    is_done: bool = False
    is_interrupted: bool = False
    result: Any = None
    ack: Ack | None = None

    def record(self, verdict: Verdict) -> None:
        if verdict is not PROCEED:
            self.updates = self.updates and verdict.updates
            self.is_refused |= not verdict.counts
            self.error = verdict.error or self.error
            self.warning = verdict.warning or self.warning


class Stepper:
    """Runs the phases of each step, in one of the four orders.

    Args:
        defers_errors: a step that may have reached a shard is completed, and
            the next call raises its error.
    """

    def __init__(
        self, state: RunState, placement: StepPlacement, defers_errors: bool
    ) -> None:
        self._state = state
        self._placement = placement
        self._pipeline = state.pipeline
        self._steps = state.pipeline.steps
        self._defers_errors = defers_errors
        self._backup = None if state.pipeline.dense else Backup(state.optimizer)

    def take(self, step: Step) -> Outcome:
        """Raises the error of a step that has changed nothing. Unless errors
        are deferred, it also raises the error of a step under way."""
        outcome = Outcome()
        try:
            pending = self._prepare(step, outcome)
            if pending is None:
                self._update(step, outcome)
            elif self._backup is None:  # the servers update the dense layers
                self._push_only(pending, outcome)
            elif self._updates_first(self._backup):
                self._update_first(step, pending, outcome)
            else:
                self._push_first(step, pending, outcome)
            try:
                if pending and not outcome.is_interrupted:
                    self._receive(step, pending, outcome)
            finally:
                self._count(outcome)
        finally:
            if self._backup:
                self._backup.release()
        if not outcome.updates and not outcome.is_interrupted:
            self._pipeline.reads.raise_late_error()  # the cause of any NaN
        if outcome.error:
            raise outcome.error
        return outcome

    def defer(self, error: ParamoError) -> Ack:
        """Leaves the error to the next call if errors are deferred, and
        otherwise raises the error."""
        if not self._defers_errors:
            raise error
        if self._state.model:
            self._state.model.explain(error)
        return self._steps.defer(error)

    def _prepare(self, step: Step, outcome: Outcome) -> PendingStep | None:
        try:
            push, verdict = self._placement.reduce(step)
            outcome.record(verdict)
            if push is None:
                return None
            pending = self._pipeline.prepare(push, step.loss)
        finally:
            self._pipeline.forget_downloads()
        outcome.record(self._placement.review(pending))
        return pending

    def _updates_first(self, backup: Backup) -> bool:
        """Updates first, unless a refused push could not undo the update. A
        run that defers errors accepts that risk, so that a failed update never
        changes the tables."""
        return self._defers_errors or backup.fits()

    def _push_only(self, pending: PendingStep, outcome: Outcome) -> None:
        with self._once_sent(pending, outcome), interrupts.protected():
            self._steps.send(pending)

    def _update_first(
        self, step: Step, pending: PendingStep, outcome: Outcome
    ) -> None:
        """Pushes even after a failed update, because the peers wait for the
        push. That push has no gradients."""
        earlier_error = outcome.error
        self._agree(step, outcome, is_unsent=True)
        with self._once_sent(pending, outcome):
            with interrupts.protected():
                try:
                    self._update(step, outcome)
                except Exception as error:
                    outcome.error = error
                    outcome.is_refused = True
                if outcome.error not in (earlier_error, pending.rejection):
                    self._pipeline.discard(pending)
                self._steps.send(pending)
            self._confirm(outcome)
        if not outcome.updates:  # the peers may have left this worker behind
            self._undo(outcome)

    def _push_first(
        self, step: Step, pending: PendingStep, outcome: Outcome
    ) -> None:
        """Waits for the response only after `agree`, because peers without a
        batch end their part of the job's step only then."""
        with self._once_sent(pending, outcome):
            with interrupts.protected():
                self._steps.send(pending)
            self._agree(step, outcome, is_unsent=False)
            outcome.is_refused |= not pending.acknowledge()
            self._confirm(outcome)
        if not outcome.is_refused:
            self._update(step, outcome)

    def _agree(self, step: Step, outcome: Outcome, is_unsent: bool) -> None:
        # A worker whose push is refused still has its peers' dense gradients.
        has_gradients = outcome.updates or outcome.is_refused
        outcome.record(self._placement.agree(step, is_unsent, has_gradients))

    def _confirm(self, outcome: Outcome) -> None:
        is_taken = not outcome.is_refused
        outcome.record(self._placement.confirm(is_taken, outcome.updates))

    def _update(self, step: Step, outcome: Outcome) -> None:
        if outcome.updates and self._backup:
            self._backup.take()
            outcome.has_updated = True
            try:
                outcome.result = self._placement.apply(step)
            except BaseException:
                self._undo(outcome)
                raise
        outcome.is_done = True

    def _undo(self, outcome: Outcome) -> bool:
        """Returns whether the dense layers are as they were before the step."""
        if outcome.has_updated and self._backup and self._backup.restore():
            outcome.has_updated = False
            self._placement.after_undo()
        return not outcome.has_updated

    @contextlib.contextmanager
    def _once_sent(
        self, pending: PendingStep, outcome: Outcome
    ) -> Iterator[None]:
        """Lets the step go on after an error if its push has been sent."""
        try:
            yield
        except (KeyboardInterrupt, SystemExit) as interrupt:
            if not pending.is_sent:
                raise
            outcome.error = interrupt
            outcome.is_interrupted = True
        except ParamoError as error:
            if not pending.is_sent:
                raise
            self.defer(error)

    def _receive(
        self, step: Step, pending: PendingStep, outcome: Outcome
    ) -> None:
        try:
            outcome.ack = self._steps.finish(pending, step.counted)
        except ParamoError as error:
            # An error that is raised at once must not count a torn step.
            missed = ("no",) if self._defers_errors else ("no", "partly")
            is_refused = error is pending.error and error.applied in missed
            if is_refused and not outcome.is_refused and self._undo(outcome):
                outcome.is_refused = True
                raise
            outcome.ack = self.defer(error)
        self._pipeline.mark_sent()
        outcome.is_done = True

    def _count(self, outcome: Outcome) -> None:
        counts = outcome.is_done and not outcome.is_refused
        self._state.last_step.after_step(counts)
        if not counts:
            return self._placement.skip()
        # A scheduler checks that the wrapped optimizer has stepped.
        vars(self._state.optimizer)[HAS_STEPPED] = True
        try:
            self._placement.count()
        except ParamoError as error:
            self.defer(error)
