"""Data sets: examples in one seeded order, whatever the number of workers."""

from __future__ import annotations

import numbers
from collections import deque
from collections.abc import Iterable, Iterator, Sequence, Sized
from typing import Any, NamedTuple

import numpy as np

from paramo.torch.data.ledger import Lane, Ledger
from paramo.torch.data.order import Indices, Order
from paramo.torch.data.source import Held, Ticket, Turn
from paramo.torch.messages import check_count, invalid, warn
from paramo.torch.team import has_process_group

EXAMPLES_MAX = 2**62
# Batches of a lane. Each new block of lanes costs one commit of the ledger.
_LANE_BATCHES = 128
_LANES_PER_WORKER_MAX = 4
# The order is computed for so many examples at a time.
_CHUNK_EXAMPLES = 16384
_USE = (
    "use DataLoader(dataset, batch_sampler=sampler), and loop over "
    "optimizer.batches(loader)"
)


class Sampler:
    """A `batch_sampler` whose position is part of the model.

    `optimizer.batches(loader)` divides each epoch among the live workers, and
    continues it after a restart with any number of them. Each batch is a list
    of indices. `len` is the number of batches of all workers together, unless
    `workers` is given.

    Args:
        dataset: anything with a length, or the length; at most 2**62.
        batch_size: examples in one batch of one worker. It may change at a
            restart.
        shuffle, seed: the order depends only on the seed, the length and the
            epoch.
        drop_last: leaves out an epoch's last batch if it is incomplete.
        workers: the run's number of workers. As under `DistributedSampler`,
            each then gets `len` batches in an epoch. The last step's examples
            are divided evenly, or left out by `drop_last`. If they are fewer
            than the workers, the epoch's first ones are repeated, with a
            warning.

    Raises:
        InvalidArgument: a number is out of range.
    """

    def __init__(
        self,
        dataset: Sized | int,
        batch_size: int = 1,
        *,
        shuffle: bool = True,
        seed: int = 0,
        drop_last: bool = False,
        workers: int | None = None,
    ) -> None:
        count = len(dataset) if isinstance(dataset, Sized) else dataset
        self.batch_size = check_count("batch_size", batch_size)
        self.workers = (
            None if workers is None else check_count("workers", workers)
        )
        least = self.batch_size * (self.workers or 1) if drop_last else 1
        self.examples = check_count("the data set's length", count, least)
        if self.examples > EXAMPLES_MAX:
            raise invalid(f"the data set has {count} examples", "at most 2**62")
        if not isinstance(seed, numbers.Integral):
            raise invalid(f"seed is {seed!r}", "pass an integer")
        self.shuffle: bool = bool(shuffle)
        self.seed: int = int(seed)
        self.drop_last: bool = bool(drop_last)
        self._indices: Iterator[list[int]] | None = None
        self._was_measured: bool = False  # while `workers` was None

    def __len__(self) -> int:
        self._was_measured |= self.workers is None
        return self._count()

    def __bool__(self) -> bool:
        return True

    def _share_among(self, workers: int) -> None:
        """Sets `workers`, for a run whose workers all take every step."""
        if self.workers is None and workers > 1:
            least = self.batch_size * workers if self.drop_last else 1
            check_count("the data set's length", self.examples, least)
            self.workers = workers

    def _count(self) -> int:
        whole, rest = divmod(
            self.examples, self.batch_size * (self.workers or 1)
        )
        return whole + bool(rest and not self.drop_last)

    def __iter__(self) -> Iterator[list[int]]:
        if self._indices is None:
            raise invalid(
                "a Sampler is read outside optimizer.batches",
                f"{_USE}. To evaluate, make a second, plain loader",
            )
        # `yield from` would close it with an iterator that DataLoader discards.
        return iter(self._indices)

    def __getstate__(self) -> dict[str, Any]:
        return vars(self) | {"_indices": None}


def sampler_of(loader: Any) -> Sampler | None:
    """Returns the Sampler of which `loader` makes one batch per list."""
    if isinstance(loader, Sampler):
        return loader
    batches = getattr(loader, "batch_sampler", None)
    inner = getattr(loader, "sampler", None) if batches is None else batches
    if isinstance(inner, Sampler):
        if not getattr(loader, "in_order", True):
            raise invalid("the loader has in_order=False", "leave it True")
        return inner
    if any(
        isinstance(getattr(inner, name, None), Sampler)
        for name in ("sampler", "batch_sampler")
    ):
        raise invalid("the loader groups or splits a Sampler's batches", _USE)
    return None


class Span(NamedTuple):
    """Runs of `width` positions, `stride` apart, from `start` to `end`."""

    start: int
    width: int
    stride: int
    end: int

    @property
    def size(self) -> int:
        whole, rest = divmod(max(0, self.end - self.start), self.stride)
        return whole * self.width + min(rest, self.width)

    def position(self, offset: Any) -> Any:
        run, within = divmod(offset, self.width)
        return self.start + run * self.stride + within


def examples_trained(ledger: Ledger) -> int:
    """Of the current epoch."""
    open_ = sum(Span(*lane.key).size - lane.offset for lane in ledger.lanes)
    return min(ledger.cursor - open_, int(ledger.data["examples"]))


class DatasetSource:
    """Cuts the order into blocks, and each block into one lane per worker.

    In lockstep the lanes are interleaved, so a step of N workers takes N
    consecutive batches. Otherwise each worker cuts its own blocks.
    """

    def __init__(self, loader: Iterable[Any], sampler: Sampler) -> None:
        self._loader = loader
        self._sampler = sampler
        self._batch = sampler.batch_size
        self._reserve = 0  # batches in hand, below which it needs a lane
        self.data = {
            "kind": "dataset",
            "examples": sampler.examples,
            "seed": sampler.seed if sampler.shuffle else None,
        }

    def check(self, workers: int, is_scheduled: bool) -> None:
        """Notices a loop that expects each worker to get `len` batches."""
        sampler = self._sampler
        if sampler.workers not in (None, workers):
            raise invalid(
                f"the Sampler has workers={sampler.workers}, but the run has "
                f"{workers}",
                "give both the same number",
            )
        if workers > 1 and is_scheduled and sampler._was_measured:
            raise invalid(
                f"len(loader) has counted the batches of all {workers} "
                "workers, so a schedule of that length would end too late",
                f"pass workers={workers} to the Sampler, or compute the "
                "schedule from len(dataset)",
            )
        is_uneven = not sampler.workers and sampler._count() % workers
        if is_uneven and has_process_group():
            warn(
                f"{workers} workers share {sampler._count()} batches, so a "
                "call of torch.distributed in the loop would wait for ever "
                f"for a worker without a batch. Pass workers={workers} to the "
                "Sampler, or use optimizer.mean"
            )

    def ends(self, ledger: Ledger, turn: Turn) -> dict[int, int]:
        """The number is the lane's size."""
        found = {}
        for lane in ledger.lanes:
            if held := turn.held.get(lane.claim):
                size = Span(*lane.key).size
                if max(lane.offset, held.handed * turn.is_idle) >= size:
                    found[lane.claim] = size
        return found

    def plan(self, ledger: Ledger, turn: Turn) -> None:
        if ledger.epoch < turn.epoch:
            ledger.clear(turn.epoch)
        for lane in ledger.lanes:
            lane.advance(turn.ends.get(lane.claim, 0))
        self._drop_complete(ledger)
        is_restart = not any(lane.owner for lane in ledger.lanes)
        if ledger.lanes and is_restart:
            self._return_untouched(ledger)
        loads = turn.roster.loads(ledger.lanes)
        for lane in ledger.lanes:
            if lane.owner is None:
                lane.give(owner := min(loads, key=loads.__getitem__))
                loads[owner] += 1
        if self._sampler.workers and is_restart:
            self._even_out(ledger, turn.roster.members)
        self._open_block(ledger, turn, loads)
        if not ledger.lanes:
            ledger.clear(turn.epoch + 1)

    def is_due(self, held: Iterable[Held], ledger: Ledger) -> bool:
        left = sum(Span(*x.lane.key).size - x.handed for x in held)
        return self._has_pool(ledger) and left <= self._reserve * self._batch

    def read(
        self, held: dict[int, Held], epoch: int
    ) -> Iterator[tuple[Ticket, Any]]:
        if self._next_lane(held) is None:
            return
        tickets: deque[Ticket] = deque()
        is_empty = True
        own = self._sampler._indices = self._indices(held, epoch, tickets)
        try:
            for batch in self._loader:
                if not tickets:
                    raise invalid(
                        "the loader has more batches than its Sampler", _USE
                    )
                if is_empty:  # a second pass would take the run's batches
                    is_empty = False
                    self._sampler._indices = None
                yield tickets.popleft(), batch
        finally:
            if self._sampler._indices is own:
                self._sampler._indices = None
        if tickets or is_empty:
            raise invalid("the loader has fewer batches than its Sampler", _USE)

    def close(self) -> None:
        pass

    def _indices(
        self, held: dict[int, Held], epoch: int, tickets: deque[Ticket]
    ) -> Iterator[list[int]]:
        order = Order(self._sampler.examples, self._sampler.seed, epoch)
        chunk: Indices = np.zeros(0, np.uint64)
        of = None
        first = 0  # the chunk's lane and offset
        while (own := self._next_lane(held)) is not None:
            span = Span(*own.lane.key)
            begin = own.read
            end = min(begin + self._batch, own.limit() or span.size)
            if of is not own or end > first + len(chunk):
                last = min(span.size, max(end, begin + _CHUNK_EXAMPLES))
                chunk = span.position(np.arange(begin, last)).astype(np.uint64)
                chunk %= np.uint64(self._sampler.examples)  # see `_cut`
                if self._sampler.shuffle:
                    chunk = order.examples(chunk)
                of = own
                first = begin
            tickets.append(own.take(end, end - begin))
            yield chunk[begin - first : end - first].tolist()

    @staticmethod
    def _next_lane(held: dict[int, Held]) -> Held | None:
        return min(
            (x for x in list(held.values()) if x.read < Span(*x.lane.key).size),
            key=lambda x: (x.urgency(), x.lane.key[0]),
            default=None,
        )

    def _end(self, ledger: Ledger) -> int:
        examples = self._sampler.examples
        step = self._batch * (self._sampler.workers or 1)
        rest = max(examples - ledger.cursor, 0) % step
        return examples - rest * self._sampler.drop_last

    def _has_pool(self, ledger: Ledger) -> bool:
        return ledger.cursor < self._end(ledger)

    def _open_block(
        self, ledger: Ledger, turn: Turn, loads: dict[str, int]
    ) -> None:
        roster = turn.roster
        batch = self._batch
        start = ledger.cursor
        batches = max(_LANE_BATCHES, 16 * len(roster.members))
        owners = [roster.me]
        if self._sampler.workers:
            owners = list(loads)
        elif roster.in_lockstep:
            owners = [
                member
                for member, load in loads.items()
                if member == roster.me or load < _LANES_PER_WORKER_MAX
            ]
        elif roster.size > 1:  # the last lanes are shorter, so all end together
            fair = -(-(self._end(ledger) - start) // (batch * roster.size))
            least = min(8, -(-self._sampler._count() // roster.size))
            batches = min(batches, max(fair, least))
        self._reserve = batches // 2
        left = sum(
            Span(*lane.key).size - _handed(lane, turn)
            for lane in ledger.lanes
            if lane.owner == roster.me
        )
        if left > self._reserve * batch or not self._has_pool(ledger):
            return
        stride = batch * len(owners)
        pool = self._end(ledger) - start
        if self._sampler.workers and pool < stride:
            return self._cut(ledger, owners, pool)
        batches = (
            min(batches, pool // stride) if self._sampler.workers else batches
        )
        ledger.cursor = start + min(batches * stride, pool)
        for index, owner in enumerate(owners):
            span = Span(start + index * batch, batch, stride, ledger.cursor)
            if span.size:
                ledger.add(list(span), owner)

    def _even_out(self, ledger: Ledger, members: Sequence[str]) -> None:
        """A kill in a step leaves some lanes one batch behind the others."""
        left = dict.fromkeys(members, 0)
        for lane in ledger.lanes:
            examples = Span(*lane.key).size - lane.offset
            left[lane.owner or ""] += -(-examples // self._batch)
        most = max(left.values())
        if owners := [x for x in members for _ in range(most - left[x])]:
            pool = max(self._sampler.examples - ledger.cursor, 0)
            if pool >= len(owners) or not self._split_batch(ledger, owners):
                self._cut(ledger, owners, min(pool, self._batch * len(owners)))

    def _split_batch(self, ledger: Ledger, owners: Sequence[str]) -> bool:
        """Gives each owner a part of some lane's last batch, if one has enough
        examples that no shard has seen."""
        for lane in ledger.lanes:
            span = Span(*lane.key)
            free = min(
                (span.size - lane.offset - 1) % self._batch + 1,
                (span.size - 1) % span.width + 1,  # consecutive positions
                span.size - _touched(lane),
            )
            if width := free // (len(owners) + 1):
                end = span.position(span.size - 1) + 1
                for owner in owners:
                    end -= width
                    ledger.add([end, width, width, end + width], owner)
                lane.key[-1] = end
                return True
        return False

    def _cut(self, ledger: Ledger, owners: Sequence[str], count: int) -> None:
        """Divides the next examples into one batch for each owner.

        Positions after the end of the order stand for those at its start.
        """
        if count < len(owners):
            warn(
                f"epoch {ledger.epoch} repeats {len(owners) - count} examples, "
                "so that each worker has a batch, as DistributedSampler does"
            )
        width, wider = divmod(max(count, len(owners)), len(owners))
        for index, owner in enumerate(owners):
            start = ledger.cursor
            size = width + (index < wider)
            ledger.cursor += size
            ledger.add(list(Span(start, size, size, ledger.cursor)), owner)

    @staticmethod
    def _drop_complete(ledger: Ledger) -> None:
        for lane in list(ledger.lanes):
            span = Span(*lane.key)
            if lane.offset >= span.size:
                ledger.lanes.remove(lane)
                if span.size:
                    end = span.position(span.size - 1) + 1
                    ledger.floor = max(ledger.floor, end)

    def _return_untouched(self, ledger: Ledger) -> None:
        """Frees all after the last trained example, for any new division."""
        ledger.cursor = ledger.floor
        for lane in ledger.lanes:
            if top := _touched(lane):
                end = Span(*lane.key).position(top - 1) + 1
                ledger.cursor = max(ledger.cursor, end)
        for lane in ledger.lanes:
            lane.key[-1] = min(lane.key[-1], ledger.cursor)
        self._drop_complete(ledger)


def _touched(lane: Lane) -> int:
    """Returns the offset after the last example that any shard has."""
    return max([lane.offset, *(x.upto for x in lane.covers)])


def _handed(lane: Lane, turn: Turn) -> int:
    held = turn.held.get(lane.claim)
    return held.handed if held else lane.offset
