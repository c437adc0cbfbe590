"""Hands a worker its batches, and keeps the ledger in step with them."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Generator, Iterator, Sequence
from typing import Any, NamedTuple, Protocol

from paramo.torch.data.ledger import Lane, Ledger
from paramo.torch.data.loader import LoaderSource
from paramo.torch.data.loop import Loop
from paramo.torch.data.masks import Mask, mask_of
from paramo.torch.data.receipts import Mark
from paramo.torch.data.sampler import examples_trained
from paramo.torch.data.source import Held, Source, Team, Ticket, Turn
from paramo.torch.messages import invalid, warn

_POLL_SECONDS = 0.1  # of the ledger, while a peer's change is awaited
_PAUSE_SECONDS_MIN = 0.002
_END = object()


class Keeper(Protocol):
    """Stores the ledger, and the progress that steps have recorded."""

    def team(self) -> Team: ...

    def is_gone(self, owner: str) -> bool:
        """Whether the steps of `owner` can no longer change."""

    def settle(self) -> None:
        """Waits until this worker's steps are applied."""

    def read(self) -> Ledger: ...

    def commit(self, ledger: Ledger) -> bool:
        """Fails if the ledger has changed since the last `read`."""

    def load(self, text: str, only_if_absent: bool = False) -> None:
        """Takes the ledger of a checkpoint."""

    def has_news(self) -> bool:
        """Whether that is known to be so, without a request."""

    def fence(self, owner: str) -> None: ...

    def fold(self, ledger: Ledger, lanes: Sequence[Lane]) -> None:
        """Moves the recorded progress into the lanes' offsets and covers."""


class Waited(NamedTuple):
    """Attributes:
    goes_on: the workers have not yet agreed that the epoch is over.
    was_paced: a peer has stepped, so the next wait needs no pause.
    """

    goes_on: bool
    was_paced: bool


class Host(Protocol):
    """The optimizer whose steps commit the batches."""

    pause_max: float  # seconds between two calls of `wait`

    def wait(self, epoch: int, is_unfinished: bool) -> Waited:
        """Lets the peers take a step without this worker."""

    def resume(self) -> None:
        """Catches up with the steps that the peers took meanwhile."""

    def has_lost_batches(self) -> bool:
        """Whether gradients may have been discarded since the last call."""

    def discard_gradients(self) -> None: ...

    def apply_mask(self, mask: Mask) -> None: ...

    def between_steps(self, is_idle: bool) -> None: ...


class Feed:
    """Attributes:
    mask: what already has all the batches of the current step.
    unstepped: the batches that the loop has received since its last step.
    epoch: of the loop that is under way, if there is one.
    """

    def __init__(self, keeper: Keeper, host: Host, adapts: bool) -> None:
        self._keeper, self._host, self._adapts = keeper, host, adapts
        self._held: dict[int, Held] = {}  # by claim
        self._ledger, self._team = Ledger(), Team("", (), 0, 0, False)
        self._source: Source | None = None
        self._batches: Generator[Any, None, None] | None = None
        self._tickets: deque[list[Ticket]] = deque()
        self._synced_at, self._synced_epoch = 0.0, 0
        self.mask: Mask = frozenset()
        self.unstepped = 0
        self.epoch: int | None = None

    @property
    def has_begun(self) -> bool:
        return self._source is not None

    @property
    def owner(self) -> str:
        """The name under which this worker got its lanes."""
        return self._team.me

    def run(self, loop: Loop, epoch: int) -> Generator[Any, None, None]:
        """Yields this worker's batches until all workers end the epoch."""
        self._go_back({x: held.stepped for x, held in self._held.items()})
        source = self._source = loop.source
        self.epoch = epoch
        try:
            self._sync(source, epoch, is_idle=False)
            while (batch := self._next(loop, epoch)) is not _END:
                for ticket in self._tickets.popleft():
                    self._hand_out(ticket)
                yield batch
                if self._source is not source:
                    raise invalid(
                        "two loops over optimizer.batches overlap",
                        "evaluate with a plain loader",
                    )
        finally:
            if self._source is source:
                self.epoch = None
                self._rewind()
            source.close()

    def marks(self, part: int) -> list[Mark]:
        """Returns how far a step of this optimizer takes which lanes."""
        return [
            Mark(held.lane.slot, claim, held.handed)
            for claim, held in self._held.items()
            if held.handed > held.marked.get(part, held.lane.offset)
        ]

    def handed(self) -> dict[int, int]:
        """Returns the end of each lane's last batch, by its claim."""
        return {
            claim: held.handed
            for claim, held in self._held.items()
            if held.handed > held.lane.offset
        }

    def note_step(self, part: int, is_last: bool) -> None:
        for held in self._held.values():
            held.marked[part] = held.handed
            held.stepped = held.handed if is_last else held.stepped
        self.unmask(part)
        if is_last:
            self.mask, self.unstepped = frozenset(), 0

    def unmask(self, part: int) -> None:
        self.mask = frozenset(x for x in self.mask if x.part != part)

    def record(self) -> None:
        """Stores a loader's state as of the last step."""
        if isinstance(source := self._source, LoaderSource) and self._held:
            self._change(self._synced_epoch, False, source.record)

    def current(self) -> Ledger:
        """Returns the ledger with all progress, and without owners."""
        if self.has_begun:
            self._keeper.settle()
        ledger = self._keeper.read()
        self._keeper.fold(ledger, [x for x in ledger.lanes if x.owner])
        if self._source is not None:
            turn = Turn(self._team, self._held, ledger.epoch, False, False)
            self._source.record(ledger, turn)
        return ledger.released()

    def position(self) -> dict[str, Any]:
        ledger = self.current()
        found: dict[str, Any] = {"epoch": ledger.epoch}
        if (kind := ledger.data.get("kind")) == "dataset":
            found["examples"] = examples_trained(ledger)
        elif kind == "stream":
            found["offsets"] = {x.key: x.offset for x in ledger.lanes}
        elif kind == "loader":
            found["batches"] = {x.key[0]: x.offset for x in ledger.lanes}
        return found

    def _next(self, loop: Loop, epoch: int) -> Any:
        """Returns the next batch, and waits with the peers if there is none."""
        host, source = self._host, loop.source
        pause, has_waited = 0.0, False
        if self.mask and self.unstepped:
            host.apply_mask(self.mask)
        while True:
            if host.has_lost_batches():
                self._recover(source, epoch)
            if not self.unstepped:
                host.between_steps(has_waited)
                if self._is_due(source):
                    self._sync(source, epoch, is_idle=False)
            self._batches = self._batches or self._open(loop, epoch)
            if (batch := next(self._batches, _END)) is not _END:
                if has_waited or not self.unstepped:
                    host.resume()
                    has_waited = False
                    if host.has_lost_batches() and self._recover(source, epoch):
                        continue
                return batch
            self._batches = None
            is_fresh = pause == 0 and has_waited and not self._may_poll()
            if not is_fresh and self._sync(source, epoch, is_idle=True):
                continue
            waited = host.wait(epoch, self._ledger.epoch <= epoch)
            if not waited.goes_on:
                host.resume()
                return _END
            has_waited = True
            pause = min(max(2 * pause, _PAUSE_SECONDS_MIN), host.pause_max)
            time.sleep(pause := 0.0 if waited.was_paced else pause)

    def _open(self, loop: Loop, epoch: int) -> Generator[Any, None, None]:
        def read() -> Iterator[Any]:
            for tickets, item in loop.group(
                loop.source.read(self._held, epoch)
            ):
                self._tickets.append(tickets)
                yield item

        yield from loop.prefetched(read())

    def _hand_out(self, ticket: Ticket) -> None:
        own = mask_of(ticket.covers)
        self.mask = own & self.mask if self.unstepped else own
        if self.mask != own:
            warn(
                "a batch of an interrupted step is repeated in the middle of a "
                "step, so some parameters get it twice. Pass accumulate= to "
                "batches"
            )
        ticket.held.handed = ticket.end
        self.unstepped += 1

    def _rewind(self) -> None:
        """Discards the batches that were read ahead."""
        batches, self._batches = self._batches, None
        if batches is not None:
            batches.close()
        self._tickets.clear()
        for held in self._held.values():
            held.read, held.is_drained = held.handed, False

    def _go_back(self, offsets: dict[int, int], discards: bool = False) -> None:
        """Takes back the batches after these offsets, with their gradients."""
        for claim, held in self._held.items():
            if held.handed > offsets[claim]:
                held.handed = held.stepped = offsets[claim]
                held.marked, discards = {}, True
        self._rewind()
        if discards:
            self._host.discard_gradients()
            self.mask, self.unstepped = frozenset(), 0

    def _recover(self, source: Source, epoch: int) -> bool:
        """Goes back to what the model has. Returns whether reading restarts."""
        batches, before = self._batches, dict(self._held)
        self._sync(source, epoch, is_idle=False)
        offsets = {x: held.lane.offset for x, held in self._held.items()}
        if before.keys() - offsets.keys() or self.handed():
            self._go_back(offsets, discards=True)
        return self._batches is not batches

    def _may_poll(self) -> bool:
        return time.monotonic() >= self._synced_at + _POLL_SECONDS

    def _is_due(self, source: Source) -> bool:
        team = self._keeper.team()
        is_awaiting = any(
            lane.owner and lane.owner not in team.members
            for lane in self._ledger.lanes
        )
        return (
            team != self._team
            or self._keeper.has_news()
            or (is_awaiting and self._may_poll())
            or (
                self._ledger.epoch <= self._synced_epoch
                and source.is_due(self._held.values(), self._ledger)
            )
        )

    def _sync(self, source: Source, epoch: int, is_idle: bool) -> bool:
        """Returns whether this worker may have something new to read."""

        def plan(ledger: Ledger, turn: Turn) -> None:
            if ledger.epoch <= epoch:
                self._check_data(ledger, source, turn)
            source.plan(ledger, turn)

        was_due = is_idle and source.is_due(self._held.values(), self._ledger)
        before = set(self._held)
        self._change(epoch, is_idle, plan)
        return bool(self._held.keys() - before or (was_due and self._held))

    def _change(
        self, epoch: int, is_idle: bool, change: Callable[[Ledger, Turn], None]
    ) -> None:
        keeper = self._keeper
        keeper.settle()
        while True:
            ledger, team = keeper.read(), keeper.team()
            ended = self._collect(ledger, team.me)
            before = ledger.encode()
            for lane in ended:
                lane.give(None)
            change(
                ledger,
                Turn(team, self._held, epoch, is_idle, not self.unstepped),
            )
            if ledger.encode() == before or keeper.commit(ledger):
                break
        self._ledger, self._team = ledger, team
        self._synced_at, self._synced_epoch = time.monotonic(), epoch
        self._take_lanes()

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
            lane
            for lane, known in zip(lanes, stored, strict=True)
            if lane.owner != me
            or (
                lane.claim not in self._held
                and (lane.offset, lane.covers) != known
            )
        ]

    def _take_lanes(self) -> None:
        own = {
            lane.claim: lane
            for lane in self._ledger.lanes
            if lane.owner == self._team.me and lane.epoch <= self._synced_epoch
        }
        restarts = False
        for claim in self._held.keys() - own.keys():
            held = self._held.pop(claim)
            restarts |= held.read > held.handed
        for claim, lane in own.items():
            if claim in self._held:
                self._held[claim].lane = lane
            else:
                self._held[claim] = Held(
                    lane, lane.offset, lane.offset, lane.offset
                )
                restarts |= bool(lane.covers)
        if restarts:
            self._rewind()

    def _check_data(self, ledger: Ledger, source: Source, turn: Turn) -> None:
        if ledger.data == source.data:
            return
        is_loader = ledger.data.get("kind") == "loader"
        if ledger.cursor or any(
            x.offset or not is_loader for x in ledger.lanes
        ):
            is_shared = any(
                x.owner not in (None, turn.team.me) for x in ledger.lanes
            )
            change = (
                f"from {_describe(ledger.data)} to {_describe(source.data)}"
            )
            if is_shared or not self._adapts:
                raise invalid(
                    f"the data has changed in epoch {ledger.epoch}, {change}",
                    "give all workers the same data. To discard the data "
                    'position, stop them and pass existing="adapt"',
                )
            print(
                f"paramo: the data position starts anew, {change}", flush=True
            )
        ledger.clear(ledger.epoch)
        ledger.data = source.data


def _describe(data: dict[str, Any]) -> str:
    if data["kind"] != "dataset":
        return f"a {data['kind']}"
    order = "in order" if data["seed"] is None else f"with seed {data['seed']}"
    return f"{data['examples']:,} examples {order}"
