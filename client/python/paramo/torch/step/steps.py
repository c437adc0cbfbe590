"""Sends an optimizer's steps: each is one push with the pulls that follow."""

from __future__ import annotations

import contextlib
import math
import weakref
from collections import deque
from typing import Any, Protocol

from paramo import _core
from paramo._core import fault_point
from paramo.cluster import Cluster
from paramo.connection import Ack
from paramo.errors import (
    DeadlineExceeded,
    InvalidArgument,
    NotFound,
    ParamoError,
    ResourceExhausted,
)
from paramo.internal import Link, Membership
from paramo.job import _loss_value
from paramo.step_meter import Phase
from paramo.torch.batch.table_batch import TableBatch
from paramo.torch.messages import warn
from paramo.torch.registry import registry
from paramo.torch.step.pending import PendingStep
from paramo.torch.step.reads import reads
from paramo.torch.step.sources import Source

_NO_ACK = Ack(0, 0, 0, 0, 0, 0, 0, 0)
_RESTART = "start the program again, which completes this step exactly once"
_LOST = (
    "the rows that have refused this step lack its batches, and a restart "
    "does not repeat them"
)
_LABEL = "with run=, a step that raises an error changes nothing"
_KEPT = (
    "the worker keeps sending the push, so the loop may try its batch "
    "again. A batch that it skips is not trained"
)
# The limits of the first wait for a push without a deadline, and of later ones.
_WAIT_SECONDS_MAX = 600.0
_RETRY_SECONDS_MAX = 30.0
_ROWS_PER_SHARD = 20  # on average; a push then misses a shard once in 10^8


class Lookahead(Source, Protocol):
    """Knows the lookups of the coming batches."""

    staleness: int

    def plan(self, step: int) -> list[TableBatch]: ...


class Steps:
    """Tracks the steps of one optimizer that are sent and not yet received.

    A step stays here until its result is taken, so one that Ctrl-C interrupts
    is completed by the next call.

    Attributes:
        timeout: in seconds. With it, a push has no deadline, and only the waits
            for it time out. Otherwise it has the connection's deadline, unless
            it has receipts and later steps may follow before its response.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._link = Link(cluster)
        self._shared = registry(cluster)
        self._pending: deque[PendingStep] = deque()
        self._ack = _NO_ACK
        self._unreported: Exception | None = None
        self.timeout: float | None = None
        self.count = 0  # of steps sent
        self.lead = 0  # the highest staleness so far
        self.lookahead: Lookahead | None = None
        self._reads = reads(cluster)
        self._reads.raise_deferred()
        self._reads.drains = [x for x in self._reads.drains if x()] + [
            weakref.WeakMethod(self.drain)
        ]

    @property
    def staleness(self) -> int:
        return self.lookahead.staleness if self.lookahead else 0

    @property
    def is_late(self) -> bool:
        """Returns whether a wait for the oldest step in flight has timed
        out."""
        return bool(self._pending) and self._pending[0].is_late

    def settle(self) -> None:
        """Waits for the lookups and the steps that a new step must follow."""
        self._reads.raise_deferred()
        if self.lookahead and self._reads.sources.is_innermost(self.lookahead):
            self._reads.pull_before_write()
            self.catch_up()
        else:
            self._reads.settle()

    def prepare(
        self, call: _core.PendingStep, dense: Any, examples: int, loss: Any
    ) -> PendingStep:
        """Follows `settle`, and does the rest that may raise an error."""
        ahead = self.lookahead
        member = self._link.member
        loss = _loss_value(loss) if member else None
        timeout = self.timeout
        if staleness := self.staleness:
            # If this push gave up, the next one's receipts would cover it.
            if timeout is None and self._shared.pushes:
                timeout = self._link.deadline
            self.lead = max(self.lead, staleness)
            if member is None:
                self._keep_order(call)
        self.count += 1
        lookups = ahead.plan(self.count) if ahead else []
        if member:
            member.ensure_joined()
        return PendingStep(
            self.count,
            member,
            member and member.token,
            call,
            examples,
            loss,
            dense,
            lookups,
            staleness,
            timeout,
        )

    def send(self, pending: PendingStep) -> None:
        """Pushes its parts, ends the job's step, and starts the pulls."""
        dense = pending.dense
        if member := pending.member:
            if member.token is not pending.token:  # peers train its batches
                self._warn_of_expiry(member)
                pending.discard()
            member.weigh(pending.examples)
            pending.clock = member.job.step
            pending.token = member.token
        pulls = [*dense.parts] if dense else []
        pulls += map(TableBatch.part, pending.lookups)
        pending.meter = self._link.meter
        is_kept = pending.timeout is not None
        fault_point("run.step.pushing")
        with self._reads.lock, Phase(pending.meter, "push"):
            self._pending.append(pending)
            pending.is_sent = True
            self._link.start_step(pending.call, pulls, is_kept)
            pending.is_started = True
        fault_point("run.step.pushed")

    def finish(self, pending: PendingStep, counted: int) -> Ack:
        """Returns the `Ack` of this step, or with staleness k that of k
        before. `counted` is as in `Step`."""
        staleness = 0 if pending.error else pending.staleness
        self.receive(pending.number - staleness, pending)
        if pending.error and not staleness:  # another thread received it
            raise pending.error
        fault_point("run.step.received")
        if pending.member:
            trained = counted if pending.examples else 0
            pending.member.report(pending.loss, trained)
        return self._ack

    def defer(self, error: Exception) -> Ack:
        """Leaves an error of a step that was taken to the next call.

        That call drops a push's timeout if the response has arrived by then.
        """
        is_own = isinstance(error, ParamoError)
        if not (is_own and self.is_late) or self._pending[0].ack:
            self._unreported = self._unreported or error
        self._reads.deferred = self.catch_up
        return self._ack

    def receive(self, number: int, sent: PendingStep | None = None) -> None:
        """Waits for the steps up to `number`, and takes their results.

        The program has not run since the step that `sent` belongs to.
        """
        with self._reads.lock:
            if error := self._unreported:
                self._unreported = None
                raise error
            while self._pending and self._pending[0].number <= number:
                pending = self._pending[0]
                self._await(pending, is_in_step=sent is not None)
                try:
                    self._take(pending, pending is sent)
                except ParamoError as failed:
                    if self.timeout and isinstance(failed, DeadlineExceeded):
                        if pending.ack:  # the next call pulls again
                            pending.is_late = True
                            raise
                    self._pending.popleft()
                    if pending.member and pending.outlives(failed):
                        if not pending.ack:
                            self._warn_of_expiry(pending.member)
                        pending.error = None
                        continue
                    pending.error = failed
                    self._recover(pending, failed)
                    raise
                self._pending.popleft()

    def receive_for_loop(self, number: int) -> None:
        """Receives steps for a loop's iterator. With a timeout, it leaves
        errors to the loop's body, because an error of the iterator would end
        the loop."""
        if self.timeout is None:
            self.receive(number)
        elif not (self.is_late or self._unreported):
            try:
                self.receive(number)
            except ParamoError as error:
                self.defer(error)

    def catch_up(self) -> None:
        """Receives the steps that are older than the staleness allows."""
        if self._pending or self._unreported:
            self.receive(self.count - self.staleness)

    def drain(self) -> None:
        self.receive(self.count)

    def drain_quietly(self) -> None:
        """Keeps an error for the next call, because the caller cannot raise."""
        try:
            if not self.is_late:
                self.drain()
        except Exception as error:
            self.defer(error)

    def abandon(self) -> None:
        """Stops waiting for late pushes, because the run ends with an error.

        They may still be applied until the worker leaves its job. Without a
        job, the connection's next run therefore cannot begin before them.
        """
        late = list(self._pending) if self.is_late else []

        def check() -> None:
            for x in late:
                is_member = x.member is None or x.member.token is x.token
                if is_member and x.is_started and not x.call.is_answered(0):
                    raise self._timeout_error()

        self._unreported = None
        self._reads.deferred = check if late else None
        if late:
            self._pending.clear()

    def _keep_order(self, call: _core.PendingStep) -> None:
        """Lets the pulls of a small step see the steps before it.

        A pull waits for earlier pushes only on the shards that its own push
        reaches. In a job, every push reaches all shards.
        """
        if call.count_rows() < _ROWS_PER_SHARD * self._cluster.shards:
            for pending in list(self._pending):
                limit = self._limit(pending)
                if pending.is_started and not pending.is_answered(limit):
                    return  # `finish` reports the timeout

    def _await(self, pending: PendingStep, is_in_step: bool) -> None:
        """Raises DeadlineExceeded if a push without a deadline is late."""
        if pending.timeout is None or not pending.is_started:
            return
        if not pending.is_answered(self._limit(pending)):
            if not is_in_step:  # otherwise the next call reports this timeout
                pending.restart_timer()
            raise self._timeout_error()

    def _limit(self, pending: PendingStep) -> float:
        limit = _RETRY_SECONDS_MAX if pending.is_late else _WAIT_SECONDS_MAX
        timeout = pending.timeout and (self.timeout or pending.timeout)
        return min(timeout, limit) if timeout else math.inf

    def _timeout_error(self) -> DeadlineExceeded:
        restart = f"; or {_RESTART}" if self._shared.pushes else ""
        return DeadlineExceeded(
            "an earlier step has not reached all shards: "
            + self._link.describe_wait(),
            action="complete a step",
            applied="unknown",
            hint=_KEPT + restart,
        )

    def _take(self, pending: PendingStep, fresh: bool) -> None:
        if not pending.is_started:
            self._complete(pending)
            return
        if pending.error is not None:
            raise pending.error
        self._ack = pending.wait_for_push()
        try:
            pending.wait_for_pulls()
        except DeadlineExceeded:
            if not pending.is_late:
                raise
            self._pull_again(pending)
            return
        self._accept(pending.dense, fresh)
        for lookup in pending.lookups:
            lookup.receive()

    def _accept(self, dense: Any, fresh: bool) -> None:
        changed = dense and dense.accept(may_be_modified=not fresh)
        if changed and self.lookahead and self.lookahead.staleness:
            self.lookahead.staleness = 0
            warn(
                "the program changed a dense parameter while steps were in "
                "flight, so the changed elements lack those steps. This loop "
                "continues with staleness=0"
            )

    def _warn_of_expiry(self, member: Membership) -> None:
        if not self._shared.pushes:
            warn(
                f"this worker's lease in job {member.job.name} expired during "
                "a push, so the tables may lack one of its batches"
            )

    def _recover(self, pending: PendingStep, error: ParamoError) -> None:
        """Prepares the job and the model for the step after a failed one."""
        pushes = self._shared.pushes
        # A shard takes the receipts beside a part that it rejects, and those of
        # the steps that follow.
        is_passed = bool(self._pending) or (
            error.applied == "partly"
            and isinstance(error, (InvalidArgument, NotFound))
        )
        if pushes and is_passed and not pending.ack:
            error.message += f"; {_LOST}"
        elif error.applied in ("partly", "unknown"):
            times_out = isinstance(error, DeadlineExceeded) and not self.timeout
            hints = error.hint, _RESTART * bool(pushes), _LABEL * times_out
            error.hint = "; ".join(filter(None, hints))
        if self._pending:
            return  # a later step ends this one too, and pulls
        refusals = InvalidArgument, NotFound, ResourceExhausted
        if isinstance(error, refusals) or error.reason == "clock_passed":
            with contextlib.suppress(ParamoError):  # keep the first error
                self._complete(pending)
        elif pending.member and pending.is_started and not pending.ack:
            pending.member.begin_step(pending.clock)

    def _complete(self, pending: PendingStep) -> None:
        """Ends a step on the shards that its push did not, and pulls again."""
        if pending.member is None:
            self._cluster.flush()
        elif pending.member.token is not None:
            pending.member.end_step(pending.clock, pending.examples)
        self._pull_again(pending)

    def _pull_again(self, pending: PendingStep) -> None:
        if pending.dense and (dense := pending.dense.again()).parts:
            self._link.pull(dense.parts)
            self._accept(dense, fresh=False)
