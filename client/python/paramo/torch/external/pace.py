"""Gives every worker a batch in every step, as PyTorch's collectives need."""

from __future__ import annotations

import copy
import itertools
import time
from typing import Any

from paramo.torch.data.feed import IDLE
from paramo.torch.data.ledger import Roster
from paramo.torch.data.loader import LoaderSource
from paramo.torch.data.loop import Loop
from paramo.torch.data.pace import Epoch, Pace
from paramo.torch.data.pushes import Notes
from paramo.torch.data.receipts import STEPS_KEY
from paramo.torch.data.stored import StoredKeeper
from paramo.torch.external.ranks import Ballot
from paramo.torch.external.relay import Relay
from paramo.torch.external.team import RankTeam
from paramo.torch.messages import warn
from paramo.torch.model.bound import BoundModel
from paramo.torch.run import stopping
from paramo.torch.run.state import RunState
from paramo.torch.run.stop_request import Cause

_PAUSE_SECONDS = 0.01
_END = object()
_REPEATS = (
    "the workers have unequally many batches, so a step repeats a batch to "
    "give each of them one. A paramo.torch.Sampler divides the examples evenly"
)


class ReaderKeeper(StoredKeeper):
    """Keeps the lanes of the readers, which start and end together."""

    _roster: Roster

    def meet(self, team: RankTeam) -> None:
        """Learns the readers' sessions, once all ranks have joined the job."""
        names = team.gather(super().roster().me)
        readers = tuple(names[rank] for rank in team.layout.readers)
        own = readers[team.rank]
        self._roster = Roster(own, readers, team.size, team.rank, True)

    def roster(self) -> Roster:
        return self._roster

    def is_gone(self, owner: str) -> bool:
        return owner not in self._roster.members


class LockstepPace(Pace):
    """Lends batches to the readers that have none, until no reader has any.

    The lender's step records that batch in the position.
    """

    keeper: ReaderKeeper
    is_polled = True

    def __init__(
        self, state: RunState, model: BoundModel, team: RankTeam
    ) -> None:
        keeper = ReaderKeeper(state.pipeline, model)
        super().__init__(state.pipeline, state.progress, keeper)
        self._team = team
        self._stop = state.stop
        self.relay: Relay | None = None  # during a loop

    @property
    def workers(self) -> int:
        return self._team.size

    def around(self, loop: Loop, batches: Epoch) -> Epoch:
        relay = self.relay = Relay(self._team, loop)
        try:
            while (batch := self._next(loop, batches, relay)) is not _END:
                yield batch
        finally:
            self.relay = None if self.relay is relay else self.relay
            relay.close()
            batches.close()

    def _next(self, loop: Loop, batches: Epoch, relay: Relay) -> Any:
        team = self._team
        if self._stop.cause:
            stopping.stop(self._stop.cause)
        batch: Any = IDLE
        while True:
            if team.is_reader and batch is IDLE:
                batch = self._read(loop, batches, relay)
            has_batch = batch is not IDLE and batch is not _END
            own = Ballot(
                fetches=1,
                length=has_batch and _length(loop, batch),
                lacks_batch=team.is_reader and not has_batch,
                ends_epoch=batch is _END,
                stops=stopping.is_job_stopped(),
            )
            if (result := team.ranks.vote(own)).steps:
                continue  # the peers skip the step that this rank has left out
            if result.length:
                break
            if result.ends_epoch:
                return _END
            if result.stops:  # no step may come for a long time
                stopping.stop(Cause.JOB_STOP)
            time.sleep(_PAUSE_SECONDS)
        borrowed: list[Any] = []
        length = result.length
        if result.lacks_batch:
            borrowed, length = self._balance(loop, batches, relay, own.length)
        [batch] = relay.share(borrowed) or [relay.taken]
        if not loop.accumulate:
            return batch
        # FSDP communicates in every forward pass, so the lists must be equal.
        if len(batch) < length:
            warn(_REPEATS)
            return list(itertools.islice(itertools.cycle(batch), length))
        return batch

    def _read(self, loop: Loop, batches: Epoch, relay: Relay) -> Any:
        """Waits for a loader that is still skipping its trained batches."""
        while (batch := next(batches, _END)) is IDLE:
            is_seeking = isinstance(loop.source, LoaderSource) and any(
                not held.is_drained for held in self.cursor.held.values()
            )
            if not is_seeking or self.reads_only:
                return batch
            time.sleep(_PAUSE_SECONDS)
        if batch is not _END:
            relay.note_take(batch)
        return batch

    def _balance(
        self, loop: Loop, batches: Epoch, relay: Relay, length: int
    ) -> tuple[list[Any], int]:
        """Takes the length of this rank's batch, or 0 without a batch.

        Returns the batch that this rank has borrowed, if any, and the greatest
        length of all ranks' batches.
        """
        readers = self._team.layout.readers
        ranks = self._team.ranks
        have = self._gather(length)
        borrowed = []
        length = max(have)
        owners = lenders = [rank for rank in readers if have[rank]]
        borrowers = [rank for rank in readers if not have[rank]]
        while borrowers:
            asked = (lenders or owners)[: len(borrowers)]
            spare = [relay.taken]
            if not lenders:
                warn(_REPEATS)
            elif ranks.rank in asked:
                spare = self._spare(loop, batches, relay)
            is_giving = bool(spare and have[ranks.rank])
            gives = self._gather(is_giving and _length(loop, relay.taken))
            length = max(length, *gives)
            lenders = [rank for rank in lenders if gives[rank]]
            for giver in (rank for rank in asked if gives[rank]):
                borrower = borrowers.pop()
                if ranks.rank == giver:
                    ranks.send(spare, borrower)
                elif ranks.rank == borrower:
                    borrowed = ranks.receive(giver)
        return borrowed, length

    def _gather(self, number: int) -> list[int]:
        """Returns the number of each rank, after one vote."""
        ranks = self._team.ranks
        own = [number * (rank == ranks.rank) for rank in range(ranks.size)]
        return list(map(int, ranks.reduce(own)))

    def _spare(self, loop: Loop, batches: Epoch, relay: Relay) -> list[Any]:
        """Reads another batch and returns the earlier one, or returns none.

        The reader keeps the later batch, whose rows `prefetch` has pulled.
        """
        earlier = copy.deepcopy(relay.taken)  # a loader may overwrite it
        self.reads_only = True
        try:
            has_another = self._read(loop, batches, relay) is relay.taken
        finally:
            self.reads_only = False
        return [earlier] * has_another

    def _notes(self, is_main: bool) -> Notes:
        is_counted = is_main and self._team.is_reader
        return {STEPS_KEY: (0, self._progress.steps + 1)} if is_counted else {}


def _length(loop: Loop, batch: Any) -> int:
    """Returns the number of batches that one iteration of the loop gets."""
    return len(batch) if loop.accumulate else 1
