"""Counts the batches in a group's rounds, and agrees on the step to stop at."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from typing import NamedTuple

import numpy as np

from paramo.torch.allreduce.agenda import MARKS_BYTES, Agenda, Header, Kind
from paramo.torch.allreduce.replica import Replica
from paramo.torch.allreduce.rounds import Bytes
from paramo.torch.data.ledger import Ledger
from paramo.torch.run.preemption import DUE


class Offer(NamedTuple):
    """What a worker's gradients consist of.

    Attributes:
        marks: how far they take each lane, by its claim.
        is_replay: the dense layers have these batches already.
        is_void: the lanes are no longer this worker's.
    """

    marks: dict[int, int]
    is_replay: bool = False
    is_void: bool = False


class Tally:
    """A batch is trained once its round is committed and its step is taken.

    Attributes:
        headers: of the last committed round.
        offered: the last request for gradients that this worker has made.
        has_lost: a copy or a round may have discarded some of its batches.
        stops: the workers that got SIGTERM stop after the current step.
        keeps_ledger: the run has no tables; see `GroupKeeper`.
    """

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self.make_offer: Callable[[], Offer] = lambda: Offer({})
        self.headers: Sequence[Header] = ()
        self.offered = Offer({})
        self.extra = b""
        self.has_lost = self.stops = self.keeps_ledger = False
        self._newer: str | None = None
        self._pending: dict[
            int, int
        ] = {}  # in gradients, and not yet in a step

    def offsets(self, ledger: Ledger | None = None) -> dict[int, int]:
        """Maps each lane's claim to the offset up to which the dense layers
        have been trained."""
        if ledger:
            self.keep(ledger)
        return self._replica.progress.marks | self._pending

    def offer(self, is_outdated: bool) -> bytes:
        """Returns the marks that fit in a header; `extra` gets the others."""
        offer = self.make_offer()
        known = self.offsets()
        if is_outdated or offer.is_void:
            offer = Offer({}, is_void=True)
            self.has_lost = True
        self.offered = offer
        new = [x for x in offer.marks.items() if x[1] > known.get(x[0], 0)]
        data = np.array(new, np.int64).tobytes()
        self.extra = data[MARKS_BYTES:]
        return data[:MARKS_BYTES]

    def ledger(self) -> str | None:
        """Returns the newest one, which may be ahead of this worker's state."""
        return self._newer or self._replica.progress.data

    def note_state(self) -> None:
        """The worker continues from another state than that of its batches."""
        self._pending = {}
        self._newer = None
        self.has_lost = True

    def note_round(self, agenda: Agenda, parts: list[Bytes]) -> None:
        self.headers = agenda.headers
        if agenda.rank in agenda.behind:
            self.note_state()
        elif agenda.kind == Kind.LEDGER:
            self._take_ledger(agenda, parts[0].tobytes().decode())
        elif agenda.kind == Kind.ROWS and self.keeps_ledger:
            self._take_states(agenda, parts)
        elif agenda.kind == Kind.GRADIENTS and agenda.rank in agenda.ranks:
            asking = [agenda.headers[rank] for rank in agenda.ranks]
            data = b"".join([*(x.marks for x in asking), *map(bytes, parts)])
            pairs = np.frombuffer(data, np.int64).reshape(-1, 2).tolist()
            self._pending |= {claim: x for claim, x in pairs if x}
            levels = [header.stop for header in asking]
            self.stops = bool(agenda.headers[agenda.rank].stop) and (
                all(levels) or DUE in levels
            )

    def note_step(self) -> None:
        self._replica.progress.marks |= self._pending
        self._pending = {}

    def abandon_step(self) -> None:
        """Forgets the batches of gradients that no step will apply."""
        self._pending = {}

    def keep(self, ledger: Ledger) -> None:
        """Forgets the claims that the newest ledger no longer has."""
        claims = {lane.claim for lane in ledger.lanes}
        progress = self._replica.progress
        progress.marks = {
            k: x for k, x in progress.marks.items() if k in claims or k < 0
        }

    def identities(self, have_finished: bool) -> list[int]:
        """Of the members that wait in `close`, or of the others."""
        return [
            header.identity
            for header in self.headers
            if (header.kind == Kind.FINISH) == have_finished
        ]

    def _take_ledger(self, agenda: Agenda, text: str) -> None:
        if agenda.headers[agenda.rank].is_current:
            self._replica.progress.data = text
            self._newer = None
            self.keep(Ledger.decode(text))
        else:
            self._newer = text

    def _take_states(self, agenda: Agenda, parts: list[Bytes]) -> None:
        notes = (json.loads(bytes(part)) for part in parts)
        states = dict(x for note in notes for x in note.get("states", ()))
        if states and (text := self.ledger()):
            ledger = Ledger.decode(text)
            for lane in ledger.lanes:
                lane.state = states.get(lane.claim, lane.state)
            self._take_ledger(agenda, ledger.encode())
