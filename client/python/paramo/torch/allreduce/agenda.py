"""Decides from the members' headers what a round does."""

from __future__ import annotations

import enum
import struct
from collections.abc import Sequence
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from paramo.torch.run.save_facts import Change


class Kind(enum.IntEnum):
    """Names what a member waits for. A round serves the highest of these."""

    JOIN = 0  # the state. It is ignored in the middle of a step
    FINISH = 1  # the end of the run
    IDLE = 2  # any one round, because it has no batch
    EPOCH = 3  # the end of the epoch
    STEP = 4  # the pushes of a hybrid step
    GRADIENTS = 5
    START = 6  # nothing; it is at the beginning of a step
    ROWS = 7  # the peers' row gradients
    MEAN = 8  # the peers' values
    MEET = 9  # the arrival of the peers
    LEDGER = 10  # a change to the ledger of the data
    # Rounds that no member asks for, and that come before the one it wants.
    ADMIT = 11  # copies the state to the joiners
    SCHEDULE = 12  # copies the learning rates, because they differ
    RENEW = 13  # members whose job has given up on them join it again
    AWAY = 14  # does nothing, because a member's thread waits in another run


EXPIRED = -1  # the clock of a member that has to join its job again
MARKS_BYTES = 64  # four pairs of a claim and an offset


class Header(NamedTuple):
    """Holds one member's request."""

    kind: int
    is_current: bool
    is_first: bool  # its state is that of the beginning of a step
    steps: int
    joined_in: int  # the generation in which it first had the state
    clock: int  # of its job, if it has one
    weight: float  # for FINISH and the MEET of a save, a `Change`
    # Of its learning rates; for STEP, of its gradients; for IDLE, 1 + the epoch
    # that it knows to be unfinished, or 0; for FINISH, of its parameters.
    checksum: int
    weights_checksum: int  # of a sample of its parameters
    # Of the bytes that it has for the round's body; for STEP, 1 if it sends its
    # push only during the round.
    size: int
    identity: int  # under which it owns lanes of the data
    stop: int  # see `preemption.level`
    offers_nccl: bool  # see `Buckets.offers_nccl`
    marks: bytes  # of the batches in its gradients
    flags: bytes  # the parameters that it trains, and the buffers it changed

    def pack(self) -> NDArray[np.uint8]:
        return np.frombuffer(_FIXED.pack(*self[:-1]) + self.flags, np.uint8)

    @staticmethod
    def unpack(row: NDArray[np.uint8]) -> Header:
        data = row.tobytes()
        return Header._make((*_FIXED.unpack_from(data), data[_FIXED.size :]))


_FIXED = struct.Struct(f"<B??qqqdIIqqB?{MARKS_BYTES}s")


class Agenda:
    """Decides what a round does. All members reach the same decision.

    Attributes:
        rank: this member's, in the round's generation.
        ranks: the members whose request leads to this round.
        root: the rank whose state is copied.
        behind: the ranks that get a copy.
        misfits: the ranks that must leave, because the members' loops differ.
            The round does not take place then.
        shares: each rank's fraction of the examples; `share` is this one's.
    """

    def __init__(
        self, headers: Sequence[Header], rank: int, in_lockstep: bool
    ) -> None:
        """Takes `in_lockstep` if the members exchange gradients every step."""
        self.headers = headers
        self.rank = rank
        self.kind = Kind(max(header.kind for header in headers))
        self.ranks = self._waiting_for(self.kind)
        self.root = self.ranks[0]
        self.behind = []
        self.misfits: list[int] = []
        self.clock = max(header.clock for header in headers)
        asking = [headers[rank] for rank in self.ranks]
        joiners = self._waiting_for(Kind.JOIN)
        admitted = [rank for rank in joiners if headers[rank].is_first]
        if any(header.clock == EXPIRED for header in headers):
            self.kind = Kind.RENEW
        elif self.kind <= Kind.EPOCH:
            standings = [(x.is_current, x.steps) for x in headers]
            self.root = standings.index(max(standings))
            self.behind = [
                rank
                for rank, standing in enumerate(standings)
                if standing < standings[self.root] and rank not in joiners
            ]
            if self.kind == Kind.IDLE:  # no step may come for a long time
                self.behind += admitted
            elif all(x.kind == Kind.FINISH and x.checksum for x in headers):
                self._prefer_changes()
        elif admitted and all(header.is_first for header in asking):
            self.kind = Kind.ADMIT
            self.behind = admitted
        elif self.kind == Kind.GRADIENTS and in_lockstep:
            steps = [header.steps for header in asking]
            differ = len(set(steps)) > 1
            if differ and all(header.is_first for header in asking):
                # Some have loaded a later checkpoint.
                self.kind = Kind.ADMIT
                self.root = self.ranks[steps.index(max(steps))]
                self.behind = [
                    x for x in self.ranks if headers[x].steps < max(steps)
                ]
            elif differ or self._waiting_for(Kind.STEP):
                active = self.ranks + self._waiting_for(Kind.STEP)
                last = max(headers[x].joined_in for x in active)
                self.misfits = [
                    x for x in active if headers[x].joined_in == last
                ]
            elif len({header.checksum for header in asking}) > 1:
                self.kind = Kind.SCHEDULE
        if self.is_agreed_step:
            self.clock = max(self.clock, *(x.clock + x.size for x in asking))
        total = sum(headers[x].weight for x in self.ranks)
        self.shares = [0.0] * len(headers)
        for member in self.ranks if total > 0 else ():
            self.shares[member] = headers[member].weight / total

    def serves(self, kind: Kind) -> bool:
        """Returns whether it serves this member's request of that kind."""
        return self.kind == kind and self.rank in self.ranks

    @property
    def is_agreed_step(self) -> bool:
        """Returns whether it ends a step with equal dense gradients."""
        sums = {self.headers[rank].checksum for rank in self.ranks}
        return self.kind == Kind.STEP and len(sums) == 1

    @property
    def share(self) -> float:
        return self.shares[self.rank]

    @property
    def scale(self) -> float:
        """Returns this member's factor in a mean over all members."""
        scale = self.share * len(self.headers)
        return 1.0 if abs(scale - 1) < 1e-12 else scale

    def flags(self) -> NDArray[np.uint8]:
        """Returns [size, flags], with zeros for the members that sit out."""
        rows = [
            x.flags if rank in self.ranks else bytes(len(x.flags))
            for rank, x in enumerate(self.headers)
        ]
        return np.frombuffer(b"".join(rows), np.uint8).reshape(len(rows), -1)

    def _prefer_changes(self) -> None:
        """Finishes with the weights that a member has loaded or written since
        the last step, and copies them to the members without changes."""
        changes = {
            rank: self.headers[rank].weight
            for rank in self.ranks
            if rank not in self.behind
        }
        self.root = max(changes, key=changes.__getitem__)
        if changes[self.root] > Change.NONE:
            self.behind += [x for x in changes if changes[x] <= Change.NONE]

    def _waiting_for(self, kind: Kind) -> list[int]:
        return [rank for rank, x in enumerate(self.headers) if x.kind == kind]
