"""Loaders: each worker has its own batches, perhaps with a `state_dict`."""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Iterable, Iterator
from typing import Any

from torch.utils.data import (
    DataLoader,
    DistributedSampler,
    IterableDataset,
    RandomSampler,
    SequentialSampler,
    SubsetRandomSampler,
    WeightedRandomSampler,
)

from paramo.torch.data.ledger import Lane, Ledger
from paramo.torch.data.loader_pass import LoaderPass, Point, other_order_error
from paramo.torch.data.reading import Reading
from paramo.torch.data.seek import PATIENCE_SECONDS, Seek, has_indices
from paramo.torch.data.source import Held, Ticket, Turn
from paramo.torch.messages import warn

# After a kill, a worker loads and skips at most so many batches.
_STATE_BATCHES = 64
_USE_SAMPLER = "A paramo.torch.Sampler works with any number of workers"


def has_state(loader: Any) -> bool:
    """Accelerate's wrapper has the methods even if its loader lacks them."""
    loader = getattr(loader, "base_dataloader", loader)
    return hasattr(loader, "state_dict") and hasattr(loader, "load_state_dict")


def may_shuffle(loader: Any) -> bool:
    """Whether a DataLoader without a state may draw the order of its examples
    from a random generator."""
    if not isinstance(loader, DataLoader) or has_state(loader):
        return False
    is_fixed = SequentialSampler, DistributedSampler
    return not (
        isinstance(loader.dataset, IterableDataset)
        or isinstance(index_sampler_of(loader), is_fixed)
    )


def needs_lane(loader: Any) -> bool:
    """Whether a restart needs more than a count of batches. Only the batches of
    an iterable data set show whether it has the same order again.

    One without `batch_size` is only counted. A lane adds rounds to the group,
    which a collective in the loop could block.
    """
    is_iterable = isinstance(getattr(loader, "dataset", None), IterableDataset)
    is_checked = is_iterable and batch_size_of(loader) > 0
    return is_checked or has_state(loader) or may_shuffle(loader)


def index_sampler_of(loader: Any) -> Any:
    """Returns what orders the examples of a DataLoader, or None."""
    batches = getattr(loader, "batch_sampler", None)
    return getattr(loader if batches is None else batches, "sampler", None)


def batch_size_of(loader: Any) -> int:
    """Returns 0 if the loader does not say."""
    size = getattr(getattr(loader, "batch_sampler", None), "batch_size", 0)
    return size if isinstance(size, int) else 0


def length_of(loader: Any) -> int:
    """Returns the examples of a loader, or else its batches, or else 0."""
    for sized in index_sampler_of(loader), getattr(loader, "dataset", loader):
        with contextlib.suppress(TypeError, NotImplementedError):
            return len(sized)
    return 0


def warn_of_length(epoch: int, before: Iterable[int], now: int) -> None:
    lengths = " or ".join(f"{x:,}" for x in sorted(before))
    warn(
        f"epoch {epoch} began with a loader of length {lengths}, and this one "
        f"has length {now:,}. It has other data, so it is read from its start. "
        "Pass a new run= for new data"
    )


def warn_of_batch_size(epoch: int, before: int, now: int) -> None:
    warn(
        f"epoch {epoch} began with batches of {before}, so the loader with "
        f"batches of {now} repeats it from its start. A paramo.torch.Sampler "
        "works with any batch size"
    )


def warn_of_workers(epoch: int, before: int, now: int) -> None:
    warn(
        f"epoch {epoch} began with the loaders of {before} workers, so the "
        f"{now} workers repeat it from its start. {_USE_SAMPLER}"
    )


def _shuffles(loader: Any, is_restored: bool = False) -> bool:
    """Whether the loader draws a new order for each pass."""
    sampler = index_sampler_of(loader)
    # That of torchdata is no subclass, and has its order in the loader's state.
    is_lost = type(sampler).__name__ == "RandomSampler" and not is_restored
    return is_lost or isinstance(
        sampler, RandomSampler | SubsetRandomSampler | WeightedRandomSampler
    )


class LoaderSource:
    """A lane is the loader of one rank, and its offset counts batches.

    Attributes:
        first: the batches of this epoch that a stored run has only counted.
        absent: the ranks whose loaders alone keep the epoch from ending, and
            have no worker.
        skips_absent: the epoch may end without those loaders.
    """

    def __init__(self, loader: Any, reading: Reading) -> None:
        self._loader = loader
        self._reading = reading
        self.first = 0
        self._pass = LoaderPass(loader, has_state(loader), Point(), 0)
        self._opening: list[Any] | None = None  # the point after batch 1
        self._seek: Seek | None = None
        self._batches: Iterator[Any] | None = None
        self._place: tuple[int, int] | None = None  # of those: claim, offset
        self._is_alone = self.skips_absent = False
        self.absent: list[int] = []
        self._may_shuffle = may_shuffle(loader)
        self._draws_order = False  # of the present pass
        self._length = length_of(loader)
        self._batch_size = batch_size_of(loader)
        self.data = {"kind": "loader"}

    def ends(self, ledger: Ledger, turn: Turn) -> dict[int, int]:
        """The number is the lane's next epoch."""
        for lane in ledger.lanes:
            if lane.owner == turn.roster.me:
                held = turn.held.get(lane.claim)
                has_ended = bool(held and held.is_drained and turn.is_idle)
                if lane.epoch < turn.epoch + has_ended:
                    return {lane.claim: turn.epoch + has_ended}
        return {}

    def plan(self, ledger: Ledger, turn: Turn) -> None:
        roster = turn.roster
        epoch = turn.epoch
        self._is_alone = len(roster.members) == 1
        if not any(lane.owner for lane in ledger.lanes):
            self._check_size(ledger, roster.size)
        own = self._own_lane(ledger, turn)
        for lane in ledger.lanes:
            begins = turn.ends.get(lane.claim, epoch if lane is own else 0)
            if lane.epoch < begins:
                _restart(lane, begins)
        if turn.starts_anew:
            _restart(own, epoch)
        if own.epoch == epoch:
            self._check_loader(own, epoch)
        epochs = {lane.owner: lane.epoch for lane in ledger.lanes}
        reached = min(epochs.get(member, 0) for member in roster.members)
        has_ended = reached > ledger.epoch
        self.absent = _absent(ledger, roster.size, reached) if has_ended else []
        if self.absent and self.skips_absent:
            warn(
                f"a worker has closed the run, so epoch {ledger.epoch} ends "
                f"without the rest of the loaders of ranks {self.absent}"
            )
            self.absent = []
        if has_ended and not self.absent:
            ledger.epoch = reached

    def state_of(self, lane: Lane) -> list[Any] | None:
        """Returns the state that a restart needs besides the lane's offset."""
        if offset := self._pass.last_checked(lane.offset):
            self._opening = None
            return self._pass.stored(offset)
        return self._opening or lane.state

    def is_due(self, held: Iterable[Held], ledger: Ledger) -> bool:
        return any(map(self._is_outdated, held))

    def read(
        self, held: dict[int, Held], epoch: int
    ) -> Iterator[tuple[Ticket, Any]]:
        for own in [x for x in held.values() if not x.is_drained]:
            if self._place != (own.lane.claim, own.read):
                self._begin_seek(own)
            if self._seek is not None:
                wait = PATIENCE_SECONDS if self._batches is None else 0
                self._batches = self._seek.result(
                    None if self._is_alone else wait
                )
                if self._batches is None:
                    self._batches = iter(())  # it has waited once
                    return
                self._seek = None
                if not own.read and self._open() and self._is_outdated(own):
                    return  # the shuffle is stored before its first step
            assert self._batches is not None
            while (batch := next(self._batches, self)) is not self:
                self._place = own.lane.claim, own.read + 1
                yield own.take(own.read + 1), batch
            own.is_drained = True

    def close(self) -> None:
        self._batches = self._seek = self._place = None
        self._pass.close()

    def _open(self) -> bool:
        """Reads ahead to the first batch, for which a loader draws its order.
        Returns whether that order must be stored."""
        if not (self._pass.has_state or self._draws_order):
            return False
        assert self._batches is not None
        first = list(itertools.islice(self._batches, 1))
        self._batches = itertools.chain(first, self._batches)
        if first and self._draws_order:
            self._opening = [0, None, [], self._reading.save_order()]
        elif first:
            self._opening = self._pass.stored(1)[:2]
        return bool(first)

    def _is_outdated(self, held: Held) -> bool:
        stored = held.lane.state or []
        if self._opening and not held.handed:
            return stored != self._opening
        is_checked = len(stored) > 2
        if is_checked and held.handed < stored[0] + _STATE_BATCHES:
            return False
        offset = self._pass.last_checked(held.handed)
        return offset > (stored[0] if is_checked else 0)

    def _begin_seek(self, held: Held) -> None:
        loader = self._loader
        last = self._pass
        point = None
        if last.has_state and self._place and self._place[0] == held.lane.claim:
            point = last.point_at(held.read)
        is_begun = held.read or held.lane.covers
        if point is None:
            stored = held.lane.state if is_begun else None
            point = Point.decode(stored) if stored else Point()
            if point.offset > max(held.read, 1):  # its steps were lost
                point = Point()
        self.close()
        has_order = bool(self._may_shuffle and point.order)
        if has_order:
            self._reading.load_order(point.order)
        is_known = has_order or (self._reading.knows_order and held.read > 0)
        self._draws_order = self._may_shuffle and not is_known
        start = 0
        if not last.has_state:
            loader, start = self._reading.reopen(
                held.read, lambda: held.stepped
            )
            point = Point() if is_known else point
        self._pass = LoaderPass(loader, last.has_state, point, held.read)
        self._pass.start += start
        count = held.read - self._pass.start
        if is_begun and not (point.checks or is_known):
            if _shuffles(loader, self._pass.is_restored):
                raise other_order_error()
        if last.has_state:
            self._seek = Seek(self._pass, count)
        else:
            is_plain = self._may_shuffle or has_indices(loader)
            batches = loader if is_plain else self._pass
            self._seek = self._reading.seek(batches, count)
        self._place = (held.lane.claim, held.read)
        self._opening = None

    def _own_lane(self, ledger: Ledger, turn: Turn) -> Lane:
        """Ranks may have shifted, so the one of this worker may be taken."""
        roster = turn.roster
        for lane in ledger.lanes:
            if lane.owner == roster.me:
                return lane
        by_index = {lane.key[0]: lane for lane in ledger.lanes}
        index = next(
            x
            for x in itertools.chain([roster.rank], itertools.count())
            if x not in by_index or by_index[x].owner is None
        )
        if (found := by_index.get(index)) is None:
            found = ledger.add([index, roster.size], None)
            found.epoch = turn.epoch
            found.offset = self.first
        if found.epoch > turn.epoch:  # it has ended this epoch
            self._check_loader(found, turn.epoch)
        found.give(roster.me)
        return found

    def _check_loader(self, lane: Lane, epoch: int) -> None:
        """Restarts a lane whose progress is in other batches."""
        size, length = [*lane.key[2:], 0, 0][:2]
        is_other = self._length and length not in (0, self._length)
        has_begun = lane.offset or lane.covers
        if is_other and (has_begun or lane.epoch > epoch):
            warn_of_length(epoch, [length], self._length)
            _restart(lane, epoch)
        elif has_begun and size not in (0, self._batch_size):
            warn_of_batch_size(lane.epoch, size, self._batch_size)
            _restart(lane, lane.epoch)
        elif has_begun and self._has_lost_order(lane):
            warn(
                f"epoch {lane.epoch} began in an order that was not saved, so "
                "the loader that shuffles repeats it from its start"
            )
            _restart(lane, lane.epoch)
        lane.key[2:] = [self._batch_size, *filter(None, [self._length])]

    def _has_lost_order(self, lane: Lane) -> bool:
        """Release 0.11.0 stored no order, nor does a loader without shuffle."""
        if self._reading.knows_order or not self._may_shuffle:
            return False
        is_saved = lane.state and Point.decode(lane.state).order
        return not is_saved and _shuffles(self._loader)

    @staticmethod
    def _check_size(ledger: Ledger, size: int) -> None:
        if not ledger.lanes or (before := ledger.lanes[0].key[1]) == size:
            return
        if any(x.offset or x.epoch > ledger.epoch for x in ledger.lanes):
            warn_of_workers(ledger.epoch, before, size)
        ledger.clear(ledger.epoch)


def _absent(ledger: Ledger, size: int, reached: int) -> list[int]:
    """Lists the ranks whose loaders have not reached this epoch. A rank without
    a lane counts only if the lanes are too few, because ranks may have gaps."""
    epochs = {lane.key[0]: lane.epoch for lane in ledger.lanes}
    unknown = 0 if len(epochs) < size else reached
    return [x for x in range(size) if epochs.get(x, unknown) < reached]


def _restart(lane: Lane, epoch: int) -> None:
    lane.epoch = epoch
    lane.offset = 0
    lane.covers = []
    lane.state = None
    lane.give(lane.owner)
