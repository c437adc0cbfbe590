"""Tracks one step, from the preparation of its push until its results."""

from __future__ import annotations

import time
from dataclasses import dataclass
from typing import Any

from paramo import _core
from paramo._core import fault_point
from paramo.cluster import _ack
from paramo.connection import Ack
from paramo.errors import ParamoError
from paramo.internal import Membership
from paramo.step_meter import Phase, StepMeter
from paramo.torch.batch.table_batch import TableBatch


@dataclass
class PendingStep:
    """Holds a step's push and its pulls.

    Attributes:
        call: has the push's arrays, and later its results.
        dense: the memory of the dense layers' pull, if there is one.
        token: of the membership for which the push was made.
        is_started: false if Ctrl-C came while the step was being sent.
        ack: the response to the push, once it has been taken.
        rejection: why it has no gradients.
        is_refused: the rejection is a lack of room. The step does not count,
            because it may succeed later.
        timeout: in seconds. With it, the push has no deadline, and only the
            waits for the push time out.
        is_late: a wait for its push or its pulls has timed out.
    """

    number: int
    member: Membership | None
    token: object
    call: _core.PendingStep
    examples: int
    loss: float | None
    dense: Any
    lookups: list[TableBatch]
    staleness: int
    timeout: float | None
    meter: StepMeter | None = None
    clock: int = 0
    is_sent: bool = False
    is_started: bool = False
    ack: Ack | None = None
    error: ParamoError | None = None
    rejection: ParamoError | None = None
    is_refused: bool = False
    is_late: bool = False
    _due: float | None = None

    def discard(self) -> None:
        """Leaves an unsent push nothing but the end of the job's step."""
        self.call.clear()
        self.examples = 0

    def wait_for_push(self) -> Ack:
        if self.ack is None:
            with Phase(self.meter, "push"):
                self.ack = _ack(self.call.wait_for_push(), self.clock)
        return self.ack

    def wait_for_pulls(self) -> None:
        """Follows `wait_for_push`."""
        if self.call.is_over():  # there is no wait to time
            return self.call.wait_for_pull()
        with Phase(self.meter, "pull"):
            self.call.wait_for_pull()

    def acknowledge(self) -> bool:
        """Waits for the response to the push, unless staleness allows it to
        come later. Returns False if a shard has certainly not taken the push.
        `Steps.finish` raises errors."""
        try:
            if not self.staleness:
                self.wait_for_push()
        except ParamoError as failed:
            self.error = failed
        fault_point("run.step.acknowledged")
        if self.error is None or self.outlives(self.error):
            return True
        return self.error.applied not in ("no", "partly")

    def is_answered(self, timeout: float) -> bool:
        """Waits for the response. All calls share `timeout` seconds, until
        `restart_timer` is called."""
        self._due = self._due or time.monotonic() + timeout
        with Phase(self.meter, "push"):
            is_answered = self.call.is_answered(self._due - time.monotonic())
        self.is_late |= not is_answered
        return is_answered

    def restart_timer(self) -> None:
        self._due = None

    def outlives(self, error: ParamoError) -> bool:
        """Returns whether the step failed only because a renewable lease
        expired."""
        member = self.member
        if not (member and member.token):
            return False
        return member.was_renewed(self.token) or member.survives(error)
