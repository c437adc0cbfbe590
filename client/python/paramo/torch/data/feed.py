"""Hands a worker its batches, and keeps the ledger in step with them."""

from __future__ import annotations

import contextlib
import functools
import time
from collections import deque
from collections.abc import Callable, Iterator
from typing import Any

from paramo.step_meter import Phase
from paramo.torch.data import planner
from paramo.torch.data.absence import Absence
from paramo.torch.data.ledger import Lane, Ledger, Roster
from paramo.torch.data.loader import LoaderSource
from paramo.torch.data.loop import Loop
from paramo.torch.data.pace import Epoch, Pace
from paramo.torch.data.source import Source, Ticket, Turn
from paramo.torch.data.stream import StreamSource
from paramo.torch.messages import invalid

_POLL_SECONDS = 0.1  # of the ledger, while a peer's change is awaited
_PAUSE_SECONDS_MIN = 0.002
_END = object()
IDLE = object()  # stands for a batch that a polled worker does not have


class Feed:
    """The loop that reads the source and the ledger, and commits changes."""

    def __init__(
        self,
        pace: Pace,
        adapts: bool,
        waiting: Callable[[], Phase],
        timeout: float,
    ) -> None:
        self._absence = Absence(pace.keeper, timeout)
        self._pace = pace
        self._adapts = adapts
        self._waiting = waiting
        self._keeper = pace.keeper
        self._cursor = pace.cursor
        self._ledger = Ledger()
        self._roster = Roster("", (), 0, 0, False)
        self._source: Source | None = None
        self._batches: Epoch | None = None
        self._tickets: deque[list[Ticket]] = deque()
        self._synced_at = 0.0
        self._synced_epoch = 0
        self._starts_anew = False  # as in `Turn`

    @property
    def has_begun(self) -> bool:
        return self._source is not None

    def run(self, loop: Loop, epoch: int) -> Epoch:
        """Yields this worker's batches until all workers end the epoch."""
        self._go_back(to_ledger=False)
        if isinstance(self._source, StreamSource):
            self._source.close()  # so that no partition is open twice
        source = self._source = loop.source
        self._cursor.epoch = epoch
        self._absence.forget()
        try:
            self._starts_anew = loop.reading.starts_anew
            self._sync(source, epoch, is_idle=False)
            self._starts_anew = False
            while (batch := self._next(loop, epoch)) is not _END:
                for ticket in () if batch is IDLE else self._tickets.popleft():
                    self._cursor.hand_out(ticket)
                    loop.note_examples(ticket.examples)
                yield batch
                if self._source is not source:
                    raise invalid(
                        "two loops over optimizer.batches overlap",
                        "evaluate with a plain loader",
                    )
        finally:
            if self._source is source:
                self._cursor.epoch = None
                self._rewind()
            source.close()

    def record(self) -> None:
        """Stores a loader's state as of the last step."""
        source = self._source
        if isinstance(source, LoaderSource) and self._cursor.held:
            held = set(self._cursor.held)
            self._change(self._synced_epoch, False, lambda *_: None)
            self._store_state(source, held)

    def current(self) -> Ledger:
        """Returns the ledger with all progress, and without owners."""
        if self.has_begun:
            self._keeper.settle()
        ledger = self._keeper.read()
        held = self._cursor.held
        self._keeper.fold_steps(ledger, [x for x in ledger.lanes if x.owner])
        if isinstance(self._source, LoaderSource):
            for lane in ledger.lanes:
                if lane.claim in held:
                    lane.state = self._source.state_of(lane)
        return ledger.released()

    def _next(self, loop: Loop, epoch: int) -> Any:
        """Returns the next batch, and waits with the peers if there is none."""
        with contextlib.ExitStack() as idle:
            return self._take(loop, epoch, idle)

    def _take(self, loop: Loop, epoch: int, idle: contextlib.ExitStack) -> Any:
        pace = self._pace
        cursor = self._cursor
        source = loop.source
        pause = 0.0
        has_waited = False
        if cursor.mask and cursor.unstepped:
            pace.apply_mask()
        while True:
            if pace.has_lost_batches():
                self._recover(source, epoch)
            if not cursor.unstepped:
                pace.between_steps(has_waited)
                if self._is_due(source):
                    self._sync(source, epoch, is_idle=False)
            self._batches = self._batches or self._open(loop, epoch)
            if (batch := next(self._batches, _END)) is not _END:
                if has_waited or not cursor.unstepped:
                    pace.resume()
                    has_waited = False
                    if pace.has_lost_batches() and self._recover(source, epoch):
                        continue
                return batch
            self._batches = None
            if pace.is_polled:
                asks = not pace.reads_only and (cursor.held or self._may_poll())
                if asks and self._sync(source, epoch, is_idle=True):
                    continue
                return IDLE if self._ledger.epoch <= epoch else _END
            is_fresh = pause == 0 and has_waited and not self._may_poll()
            if not is_fresh and self._sync(source, epoch, is_idle=True):
                continue
            if isinstance(source, LoaderSource):
                self._absence.check(source, epoch)
            if not has_waited and pace.workers > 1:
                idle.enter_context(self._waiting())
            waited = pace.wait(epoch, self._ledger.epoch <= epoch)
            if not waited.goes_on:
                pace.resume()
                return _END
            has_waited = True
            pause = min(max(2 * pause, _PAUSE_SECONDS_MIN), pace.pause_max)
            time.sleep(pause := 0.0 if waited.was_paced else pause)

    def _open(self, loop: Loop, epoch: int) -> Epoch:
        def read() -> Iterator[Any]:
            batches = loop.source.read(self._cursor.held, epoch)
            for tickets, item in loop.group(batches):
                self._tickets.append(tickets)
                yield item

        yield from loop.prefetched(read())

    def _rewind(self) -> None:
        """Discards the batches that were read ahead."""
        batches = self._batches
        self._batches = None
        if batches is not None:
            batches.close()
        self._tickets.clear()
        self._cursor.rewind()

    def _go_back(self, to_ledger: bool) -> None:
        discards = self._cursor.go_back(to_ledger)
        self._rewind()
        if discards and not to_ledger:
            self._pace.abandon_step()
        if discards:
            self._pace.discard_gradients()

    def _recover(self, source: Source, epoch: int) -> bool:
        """Goes back to what the model has. Returns whether reading restarts."""
        batches = self._batches
        before = set(self._cursor.held)
        self._sync(source, epoch, is_idle=False)
        if before - self._cursor.held.keys() or self._cursor.handed():
            self._go_back(to_ledger=True)
        return self._batches is not batches

    def _may_poll(self) -> bool:
        return time.monotonic() >= self._synced_at + _POLL_SECONDS

    def _is_due(self, source: Source) -> bool:
        roster = self._keeper.roster()
        ledger = self._ledger
        owners = {lane.owner for lane in ledger.lanes if lane.owner}
        return (
            roster != self._roster
            or self._keeper.has_news()
            or (not owners.issubset(roster.members) and self._may_poll())
            or (
                ledger.epoch <= self._synced_epoch
                and source.is_due(self._cursor.held.values(), ledger)
            )
        )

    def _sync(self, source: Source, epoch: int, is_idle: bool) -> bool:
        """Returns whether this worker may have something new to read."""
        held = self._cursor.held
        before = set(self._cursor.held)
        was_due = is_idle and source.is_due(held.values(), self._ledger)
        self._change(epoch, is_idle, functools.partial(self._plan, source))
        if isinstance(source, LoaderSource):
            if source.is_due(held.values(), self._ledger):
                self._store_state(source, before)
        return bool(held.keys() - before or (was_due and held))

    def _plan(self, source: Source, ledger: Ledger, turn: Turn) -> None:
        ends = source.ends(ledger, turn) if ledger.data == source.data else {}
        if ends and len(turn.roster.members) > 1:
            ends = self._keeper.share_ends(ledger, ends, turn.epoch) | ends
        turn = turn._replace(ends=ends, starts_anew=self._starts_anew)
        planner.plan(source, self._adapts, ledger, turn)

    def _store_state(self, source: LoaderSource, claims: set[int]) -> None:
        """Call this after `_change`. The loader has read only the lanes of
        `claims`."""
        for claim in claims & self._cursor.held.keys():
            lane = self._cursor.held[claim].lane
            if (state := source.state_of(lane)) and state != lane.state:
                if self._keeper.store_state(lane, state):
                    lane.state = state

    def _change(
        self, epoch: int, is_idle: bool, change: Callable[[Ledger, Turn], None]
    ) -> None:
        keeper = self._keeper
        cursor = self._cursor
        keeper.settle()
        while True:
            ledger = keeper.read()
            roster = keeper.roster()
            ended = self._collect(ledger, roster.me)
            before = ledger.encode()
            for lane in ended:
                lane.give(None)
            is_between = not cursor.unstepped
            turn = Turn(roster, cursor.held, epoch, is_idle, is_between, {})
            change(ledger, turn)
            if ledger.encode() == before or keeper.commit(ledger):
                break
        self._ledger = ledger
        self._roster = roster
        self._synced_at = time.monotonic()
        self._synced_epoch = epoch
        if cursor.take_lanes(ledger, roster.me, epoch):
            self._rewind()

    def _collect(self, ledger: Ledger, me: str) -> list[Lane]:
        """Folds this worker's lanes, and returns those that need an owner."""
        others = {x.owner for x in ledger.lanes if x.owner and x.owner != me}
        gone = set(filter(self._keeper.is_gone, others))
        for owner in gone:
            self._keeper.fence(owner)
        lanes = [x for x in ledger.lanes if x.owner == me or x.owner in gone]
        stored = [(x.offset, list(x.covers)) for x in lanes]
        self._keeper.fold(ledger, lanes)
        # Progress in a lane that it does not hold is an earlier optimizer's.
        return [
            x
            for x, known in zip(lanes, stored, strict=True)
            if x.owner != me
            or not (
                x.claim in self._cursor.held or (x.offset, x.covers) == known
            )
        ]
