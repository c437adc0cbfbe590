"""Sends an optimizer's steps: each is one push with the pulls that follow."""

from __future__ import annotations

import weakref
from collections import deque
from dataclasses import dataclass
from typing import Any, Protocol

from torch import Tensor

from paramo.cluster import Cluster
from paramo.connection import Ack
from paramo.futures import PushPull
from paramo.job import _loss_value
from paramo.torch.lookup import Lookup
from paramo.torch.parameter import RemoteParameter
from paramo.torch.reads import reads

_NO_ACK = Ack(0, 0, 0, 0, 0, 0, 0, 0)


class Lookahead(Protocol):
    """Knows the lookups of the coming batches."""

    staleness: int

    def plan(self, step: int) -> list[Lookup]: ...


@dataclass
class _Flight:
    number: int
    call: PushPull
    dense: list[tuple[RemoteParameter, Tensor]]
    lookups: list[Lookup]


class Steps:
    """The steps of one optimizer that are sent and not yet received."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._flights: deque[_Flight] = deque()
        self._ack = _NO_ACK
        self.count = 0  # of steps sent
        self.lookahead: Lookahead | None = None
        self._reads = reads(cluster)
        self._reads.drains = [x for x in self._reads.drains if x()] + [
            weakref.WeakMethod(self.drain)]

    def send(self, parts: list[Any], dense: list[RemoteParameter],
             loss: Any) -> Ack:
        """Pushes `parts`, ends the job's step, and updates `dense`.

        With a staleness of k, it returns once the step k before is received,
        and returns that step's `Ack`.
        """
        ahead, job = self.lookahead, self._cluster._job
        staleness = ahead.staleness if ahead else 0
        loss = _loss_value(loss) if job else None
        if ahead is not None and ahead is self._reads.source:
            self._reads.pull()
        else:
            self._reads.settle()
        if staleness:  # the program may change its gradients meanwhile
            parts = [(*part[:2], _copy(part[2]), *part[3:]) for part in parts]
        self.count += 1
        lookups = ahead.plan(self.count) if ahead else []
        buffers = [(x, x.buffer(shared=not staleness)) for x in dense]
        call = self._cluster._push_pull(parts, [
            *(x.pull_part(buffer) for x, buffer in buffers),
            *(lookup.part() for lookup in lookups)])
        if not staleness:
            call.ack()  # after an error the step has not ended
        self._flights.append(_Flight(self.count, call, buffers, lookups))
        if job:
            job._advance(loss)
        self.receive(self.count - staleness)
        return self._ack

    def receive(self, number: int) -> None:
        """Waits for the steps up to `number`, and takes their results."""
        with self._reads.lock:
            while self._flights and self._flights[0].number <= number:
                flight = self._flights.popleft()
                self._ack = flight.call.ack()
                flight.call.wait()
                for remote, buffer in flight.dense:
                    remote.accept_pull(buffer)
                for lookup in flight.lookups:
                    lookup.receive()

    def drain(self) -> None:
        self.receive(self.count)


def _copy(rows: Any) -> Any:
    return rows.copy() if hasattr(rows, "copy") else rows
