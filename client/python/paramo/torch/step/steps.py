"""Sends an optimizer's steps: each is one push with the pulls that follow."""

from __future__ import annotations

import contextlib
import weakref
from collections import deque
from collections.abc import Callable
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
from paramo.job import Job, _loss_value
from paramo.torch.messages import warn
from paramo.torch.registry import registry
from paramo.torch.servers.dense_pull import DensePull
from paramo.torch.step.lookup import Lookups
from paramo.torch.step.reads import Source, reads

_NO_ACK = Ack(0, 0, 0, 0, 0, 0, 0, 0)


class Lookahead(Source, Protocol):
    """Knows the lookups of the coming batches."""

    staleness: int

    def plan(self, step: int) -> list[Lookups]: ...


@dataclass
class _Flight:
    number: int
    job: Job | None
    clock: int
    examples: int
    dense: DensePull | None
    lookups: list[Lookups]
    membership: Any = None  # the job's, when it was sent
    call: PushPull | None = None  # None: Ctrl-C came while it was being sent
    error: ParamoError | None = None  # of the push, if it was awaited early


class Steps:
    """The steps of one optimizer that are sent and not yet received.

    A step stays here until its result is taken, so one that Ctrl-C interrupts
    is completed by the next call.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._flights: deque[_Flight] = deque()
        self._ack = _NO_ACK
        self._unreported: ParamoError | None = None
        self.count = 0  # of steps sent
        self.lead = 0  # the highest staleness so far
        self.lookahead: Lookahead | None = None
        self._reads = reads(cluster)
        self._reads.drains = [x for x in self._reads.drains if x()] + [
            weakref.WeakMethod(self.drain)]

    @property
    def staleness(self) -> int:
        return self.lookahead.staleness if self.lookahead else 0

    def send(self, parts: list[Any], dense: DensePull | None,
             loss: Any, after_push: Callable[[], None] | None = None) -> Ack:
        """Pushes `parts`, ends the job's step, and updates `dense`.

        With a staleness of k, it returns once the step k before is received,
        and returns that step's `Ack`. `after_push` runs once the push has its
        response, even an error, and before any wait for the pulls.
        """
        ahead, job = self.lookahead, self._cluster._job
        loss = _loss_value(loss) if job else None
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
        flight = _Flight(self.count, job, job.step if job else 0,
                         job._examples if job else 1, dense,
                         ahead.plan(self.count) if ahead else [],
                         job._core if job else None)
        pulls = [*(dense.parts() if dense else ()),
                 *(lookup.part() for lookup in flight.lookups)]
        fault_point("run.step.pushing")
        with self._reads.lock:
            try:
                self._flights.append(flight)
                flight.call = self._cluster._push_pull(parts, pulls)
            finally:
                if job:
                    job._begin_step(flight.clock + 1)
            fault_point("run.step.pushed")
            if after_push:
                try:
                    flight.call.ack()
                except ParamoError as failed:
                    flight.error = failed
                    if job:
                        job._survives(failed)
                fault_point("run.step.acknowledged")
                after_push()
            self.receive(self.count - staleness, None if staleness else flight)
        fault_point("run.step.received")
        if job:
            job._record_step(loss, flight.examples)
        return self._ack

    def receive(self, number: int, fresh: _Flight | None = None) -> None:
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
                    if self._outlives(flight, failed):
                        continue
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

    def _take(self, flight: _Flight, fresh: bool) -> None:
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

    def _accept(self, dense: DensePull | None, fresh: bool) -> None:
        changed = dense and dense.accept(may_be_modified=not fresh)
        if changed and self.lookahead and self.lookahead.staleness:
            self.lookahead.staleness = 0
            warn("the program changed a dense parameter while steps were in "
                 "flight, so the changed elements lack those steps. This loop "
                 "continues with staleness=0")

    def _outlives(self, flight: _Flight, error: ParamoError) -> bool:
        """Whether the step failed only because a renewable lease expired."""
        job = flight.job
        if not (job and job._is_renewable and job._core is not None):
            return False
        if job._core is flight.membership and not job._survives(error):
            return False
        if flight.error is not None and not registry(self._cluster).pushes:
            warn(f"this worker's lease in job {job.name} expired during a "
                 "push, so the tables may lack one of its batches")
        return True

    def _recover(self, flight: _Flight, error: ParamoError) -> None:
        """Prepares the job and the model for the step after a failed one."""
        if self._flights:
            return  # a later step ends this one too, and pulls
        if isinstance(error, (InvalidArgument, NotFound, ResourceExhausted)):
            with contextlib.suppress(ParamoError):  # keep the first error
                self._complete(flight)
        elif flight.job and flight.call and not flight.call.acknowledged:
            flight.job._begin_step(flight.clock)

    def _complete(self, flight: _Flight) -> None:
        """Ends a step on the shards that its push did not, and pulls again."""
        if flight.job is None:
            self._cluster.flush()
        elif flight.job._core is not None:
            flight.job._core.push([], clock=flight.clock, ends_step=True,
                                  examples=flight.examples)
        if flight.dense and (dense := flight.dense.again()).parts():
            self._cluster._pull(dense.parts(), None)
            self._accept(dense, fresh=False)
