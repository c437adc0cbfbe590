"""Sends an optimizer's steps: each is one push with the pulls that follow."""

from __future__ import annotations

import contextlib
import weakref
from collections import deque
from dataclasses import dataclass
from typing import Any, Protocol

from paramo._core import fault_point
from paramo.cluster import Cluster
from paramo.connection import Ack
from paramo.errors import (
    InvalidArgument,
    NotFound,
    ParamoError,
    ResourceExhausted,
)
from paramo.futures import PushPull
from paramo.internal import Link, Membership
from paramo.job import _loss_value
from paramo.torch.messages import warn
from paramo.torch.registry import registry
from paramo.torch.step.lookup import Lookups
from paramo.torch.step.reads import Source, reads

_NO_ACK = Ack(0, 0, 0, 0, 0, 0, 0, 0)
_RESTART = "start the program again, which completes this step exactly once"


class Lookahead(Source, Protocol):
    """Knows the lookups of the coming batches."""

    staleness: int

    def plan(self, step: int) -> list[Lookups]: ...


@dataclass
class Flight:
    """One step, from its push until its results are taken."""

    number: int
    member: Membership | None
    examples: int
    loss: float | None
    dense: Any  # the memory of the dense layers' pull, if there is one
    lookups: list[Lookups]
    staleness: int
    clock: int = 0
    token: object = None  # of the membership, when it was sent
    call: PushPull | None = None  # None: Ctrl-C came while it was being sent
    error: ParamoError | None = None
    rejection: ParamoError | None = None  # why it has no gradients

    def acknowledge(self) -> bool:
        """Waits for the response to the push. Returns False if a shard has
        certainly not taken it. `Steps.finish` raises errors."""
        assert self.call is not None
        try:
            self.call.ack()
        except ParamoError as failed:
            self.error = failed
        fault_point("run.step.acknowledged")
        if self.error is None or self.outlives(self.error):
            return True
        return self.error.applied not in ("no", "partly")

    def outlives(self, error: ParamoError) -> bool:
        """Whether the step failed only because a renewable lease expired."""
        member = self.member
        return bool(member and member.token and (
            member.was_renewed(self.token) or member.survives(error)))


class Steps:
    """The steps of one optimizer that are sent and not yet received.

    A step stays here until its result is taken, so one that Ctrl-C interrupts
    is completed by the next call.

    Attributes:
        timeout: of a step, in seconds. None is the connection's deadline.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster, self._link = cluster, Link(cluster)
        self._flights: deque[Flight] = deque()
        self._ack = _NO_ACK
        self._unreported: ParamoError | None = None
        self.timeout: float | None = None
        self.count = 0  # of steps sent
        self.lead = 0  # the highest staleness so far
        self.lookahead: Lookahead | None = None
        self._reads = reads(cluster)
        self._reads.drains = [x for x in self._reads.drains if x()] + [
            weakref.WeakMethod(self.drain)]

    @property
    def staleness(self) -> int:
        return self.lookahead.staleness if self.lookahead else 0

    def send(self, parts: list[Any], dense: Any, examples: int,
             loss: Any) -> Flight:
        """Pushes `parts`, ends the job's step, and starts the pulls."""
        ahead, member = self.lookahead, self._link.member
        loss = _loss_value(loss) if member else None
        if ahead is not None and ahead is self._reads.source:
            self._reads.pull()
            self.catch_up()
        else:
            self._reads.settle()
        if staleness := self.staleness:
            self.lead = max(self.lead, staleness)
            # The program may change its gradients while they are in flight.
            parts = [(*part[:2], part[2].copy(), *part[3:]) for part in parts]
        self.count += 1
        flight = Flight(self.count, member, examples, loss, dense,
                        ahead.plan(self.count) if ahead else [], staleness)
        if member:
            member.weigh(examples)
            flight.clock, flight.token = member.job.step, member.token
        pulls = [*(dense.parts() if dense else ()),
                 *(lookup.part() for lookup in flight.lookups)]
        fault_point("run.step.pushing")
        with self._reads.lock:
            self._flights.append(flight)
            flight.call = self._link.start_step(parts, pulls, self.timeout)
        fault_point("run.step.pushed")
        return flight

    def finish(self, flight: Flight) -> Ack:
        """With a staleness of k, it returns the `Ack` of the step k before."""
        staleness = 0 if flight.error else flight.staleness
        self.receive(flight.number - staleness, None if staleness else flight)
        if flight.error and not staleness:  # another thread received it
            raise flight.error
        fault_point("run.step.received")
        if flight.member:
            flight.member.report(flight.loss, flight.examples)
        return self._ack

    def receive(self, number: int, fresh: Flight | None = None) -> None:
        """Waits for the steps up to `number`, and takes their results.

        The program has not run since `fresh` was sent.
        """
        with self._reads.lock:
            if error := self._unreported:
                self._unreported = None
                raise error
            while self._flights and self._flights[0].number <= number:
                flight = self._flights[0]
                try:
                    self._take(flight, flight is fresh)
                except ParamoError as failed:
                    self._flights.popleft()
                    if flight.outlives(failed):
                        self._warn_of_expiry(flight)
                        flight.error = None
                        continue
                    flight.error = failed
                    self._recover(flight, failed)
                    raise
                self._flights.popleft()

    def catch_up(self) -> None:
        """Receives the steps that are older than the staleness allows."""
        if self._flights or self._unreported:
            self.receive(self.count - self.staleness)

    def drain(self) -> None:
        self.receive(self.count)

    def drain_quietly(self) -> None:
        """Keeps an error for the next call, because the caller cannot raise."""
        try:
            self.drain()
        except ParamoError as error:
            self._unreported = error

    def _take(self, flight: Flight, fresh: bool) -> None:
        if flight.call is None:
            self._complete(flight)
            return
        if flight.error is not None:
            raise flight.error
        self._ack = flight.call.ack()
        flight.call.wait()
        self._accept(flight.dense, fresh)
        for lookup in flight.lookups:
            lookup.receive()

    def _accept(self, dense: Any, fresh: bool) -> None:
        changed = dense and dense.accept(may_be_modified=not fresh)
        if changed and self.lookahead and self.lookahead.staleness:
            self.lookahead.staleness = 0
            warn("the program changed a dense parameter while steps were in "
                 "flight, so the changed elements lack those steps. This loop "
                 "continues with staleness=0")

    def _warn_of_expiry(self, flight: Flight) -> None:
        member = flight.member
        if member and flight.error and not registry(self._cluster).pushes:
            warn(f"this worker's lease in job {member.job.name} expired during "
                 "a push, so the tables may lack one of its batches")

    def _recover(self, flight: Flight, error: ParamoError) -> None:
        """Prepares the job and the model for the step after a failed one."""
        pushes = registry(self._cluster).pushes
        if pushes and error.applied in ("partly", "unknown"):
            error.hint = "; ".join(filter(None, [error.hint, _RESTART]))
        if self._flights:
            return  # a later step ends this one too, and pulls
        if isinstance(error, (InvalidArgument, NotFound, ResourceExhausted)):
            with contextlib.suppress(ParamoError):  # keep the first error
                self._complete(flight)
        elif flight.member and flight.call and not flight.call.acknowledged:
            flight.member.begin_step(flight.clock)

    def _complete(self, flight: Flight) -> None:
        """Ends a step on the shards that its push did not, and pulls again."""
        if flight.member is None:
            self._cluster.flush()
        elif flight.member.token is not None:
            flight.member.end_step(flight.clock, flight.examples)
        if flight.dense and (dense := flight.dense.again()).parts():
            self._link.pull(dense.parts())
            self._accept(dense, fresh=False)
