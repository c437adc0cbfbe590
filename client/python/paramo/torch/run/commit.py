"""Orders the two effects of a step: the dense update and the push."""

from __future__ import annotations

from paramo.torch.run import interrupts
from paramo.torch.run.backup import Backup
from paramo.torch.run.placement import Placement, Step
from paramo.torch.step.flight import Flight
from paramo.torch.step.pipeline import Pipeline


class Commit:
    """Each effect takes place at most once.

    A push cannot be taken back. If the step `updates_first`, the push therefore
    follows the dense update, and has no gradients if that update fails.
    """

    def __init__(
        self,
        step: Step,
        flight: Flight | None,
        placement: Placement,
        pipeline: Pipeline,
        backup: Backup | None,
    ) -> None:
        self._step, self._flight, self._backup = step, flight, backup
        self._placement, self._pipeline = placement, pipeline
        self._counts: bool | None = None
        self._has_updated = False
        self._was_rejected = step.error is not None

    @interrupts.protected()
    def send(self) -> None:
        step, flight = self._step, self._flight
        if flight is None or flight.is_sent:
            return
        if step.updates_first:
            try:
                self.apply()
            except Exception as error:  # the peers still wait for the push
                step.error, step.is_refused = error, True
        is_late_error = step.error not in (None, flight.rejection)
        if is_late_error and not self._was_rejected:
            self._pipeline.discard(flight)
        self._pipeline.steps.send(flight)

    def apply(self) -> bool:
        """Returns whether the step now counts, even if its push fails."""
        if self._counts is None:
            self._counts, self._has_updated = False, self._step.updates
            if self._backup and self._has_updated:
                self._backup.take()
            try:
                self._counts = self._placement.apply(self._step)
            except BaseException:
                self.undo()
                raise
        elif not self._step.updates:  # the peers have gone on without it
            self.undo()
        return self._counts

    def undo(self) -> bool:
        """Returns whether the dense layers are as they were before the step."""
        if not (self._backup and self._has_updated):
            return True
        if self._backup.restore():
            self._has_updated = False
            self._placement.after_undo()
        return not self._has_updated
