"""Streams: partitions that are read from an offset."""

from __future__ import annotations

import math
import numbers
import time
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

from torch.utils.data import default_collate

from paramo.torch.data.ledger import Lane, Ledger
from paramo.torch.data.listing import Listing, Partition
from paramo.torch.data.source import Held, Ticket, Turn
from paramo.torch.messages import check_count, invalid, warn

PARTITIONS_MAX = 4096
# A missing partition keeps its offset until so many new ones have appeared.
_FORGET_AFTER_PARTITIONS = 256
_RETRY_SECONDS = 0.1  # until a partition without new records is read again
_BALANCE_SECONDS = 0.2
_LIST_SECONDS = 5.0


class Stream:
    """Partitions whose offsets are part of the model.

    `optimizer.batches(stream)` assigns the partitions to the live workers, and
    moves them when workers come and go. A batch has records of one partition,
    and is shorter than `batch_size` if no more have arrived.

    Args:
        partitions: at most 4,096 names or numbers, or a function that lists
            them. That is called again at least every 5 s, on another thread. If
            such a call fails or takes 30 s, there is a warning, and the last
            list stays in use. A partition that is no longer listed keeps its
            offset until 256 new ones have appeared.
        read: `read(partition, offset)` yields `(record, next_offset)` from that
            offset on, and always the same records. Offsets are integers below
            2**63 that start at 0 and grow. When no record is ready, it returns,
            or it yields None to stay open. `(Stream.SKIP, next_offset)` moves
            the position over offsets that will never have a record.
        collate: makes a batch of a list of records.
        follow: waits for new records for ever. With False, a loop ends once
            `read` has returned for every partition, and the next loop continues
            at those offsets.

    Raises:
        InvalidArgument: an argument has the wrong type. `batches` raises it for
            a wrong partition or offset.
    """

    SKIP: Final = object()

    def __init__(
        self,
        partitions: Iterable[Any] | Callable[[], Iterable[Any]],
        read: Callable[[Any, int], Iterable[tuple[Any, int] | None]],
        batch_size: int = 1,
        *,
        collate: Callable[[list[Any]], Any] = default_collate,
        follow: bool = True,
    ) -> None:
        if not (callable(read) and callable(collate)):
            raise invalid(
                "read or collate is no function", "see paramo.torch.Stream"
            )
        self._list = partitions if callable(partitions) else None
        self._listing = Listing(self.partitions)
        self._fixed = [] if callable(partitions) else _checked(partitions)
        self.read = read
        self.collate = collate
        self.follow = bool(follow)
        self.batch_size = check_count("batch_size", batch_size)

    def partitions(self) -> list[Partition]:
        """Lists the partitions that exist now."""
        return _checked(self._list()) if self._list else self._fixed

    def _listed(self, must_be_fresh: bool) -> list[Partition] | None:
        """Returns None while the partitions cannot be listed."""
        if self._list is None:
            return self.partitions()
        return self._listing.get(must_be_fresh)

    def __iter__(self) -> Iterator[Any]:
        raise invalid(
            "a Stream is read outside optimizer.batches",
            "loop over optimizer.batches(stream)",
        )


def _checked(partitions: Iterable[Any]) -> list[Partition]:
    hint = f"pass a list of at most {PARTITIONS_MAX} strings or integers"
    if isinstance(partitions, str) or not isinstance(partitions, Iterable):
        raise invalid(f"partitions is {partitions!r}", hint)
    names: dict[Partition, None] = {}
    for name in partitions:
        if not isinstance(name, str | numbers.Integral):
            raise invalid(f"a partition is {name!r}", hint)
        names[name if isinstance(name, str) else int(name)] = None
        if len(names) > PARTITIONS_MAX:
            raise invalid("there are too many partitions", hint)
    return list(names)


class _Reader:
    """Keeps one call of `read` open from batch to batch.

    Attributes:
        gap: the start and end of the last offsets that `read` has skipped
            outside a batch. No step records them.
    """

    def __init__(
        self, stream: Stream, lane: Lane, may_be_removed: Callable[[Any], bool]
    ) -> None:
        self._stream = stream
        self._partition = lane.key
        self._may_be_removed = may_be_removed
        self._records: Iterator[Any] | None = None
        self._ahead: list[tuple[Any, int]] = []  # begins the next batch
        self._offset = 0
        self.gap = (0, 0)
        self._retry_at = 0.0
        self._is_behind = not lane.offset  # more records seem to be ready

    def take(self, held: Held) -> tuple[list[Any], int]:
        """Returns the next records, if there are any, and their end."""
        held.read = max(held.read, held.lane.offset)  # after a stored gap
        if self._offset != held.read:
            self.close()
            self._offset = held.read
            self._retry_at = 0.0
        records: list[Any] = []
        if time.monotonic() < self._retry_at:
            return records, self._offset
        if self._records is None:
            self._records = self._open(held.read)
        while len(records) < self._stream.batch_size:
            limit = held.limit() or math.inf
            if self._offset >= limit or not (item := self._next(held)):
                break
            record, end = item
            if end > limit:  # the interrupted batch ended with a gap
                self._ahead.append(item)
                record, end = Stream.SKIP, int(limit)
            self._offset = end
            if record is not Stream.SKIP:
                records.append(record)
            elif not records:
                start = self.gap[0] if self.gap[1] == held.read else held.read
                self.gap = (start, end)
                held.read = end
        return records, self._offset

    def close(self) -> None:
        records = self._records
        self._records = None
        self._ahead.clear()
        if close := getattr(records, "close", None):
            close()

    def note_removal(self) -> None:
        was_behind = self._is_behind
        self._is_behind = False
        if was_behind:
            warn(
                f"partition {self._partition!r} has disappeared before it was "
                "read to its end. The rest is trained only if it returns"
            )

    def _next(self, held: Held) -> tuple[Any, int] | None:
        """Returns the next item of `read`, if one is ready."""
        if self._ahead:
            return self._ahead.pop()
        assert self._records is not None
        item = next(self._records, self)
        self._is_behind = item is not self and item is not None
        if self._is_behind:
            return self._checked(item)
        if item is self:
            self.close()
            held.is_drained = not self._stream.follow
        self._retry_at = time.monotonic() + _RETRY_SECONDS
        return None

    def _open(self, offset: int) -> Iterator[Any]:
        try:
            yield from self._stream.read(self._partition, offset)
        except Exception:
            if not self._may_be_removed(self._partition):
                raise
            self.note_removal()

    def _checked(self, item: Any) -> tuple[Any, int]:
        is_pair = isinstance(item, tuple) and len(item) == 2
        if not (is_pair and isinstance(item[1], numbers.Integral)):
            raise invalid(
                f"read({self._partition!r}, ...) yielded {item!r:.80}",
                "yield (record, offset of the next record)",
            )
        if not self._offset < int(item[1]) < 2**63:
            raise invalid(
                f"read({self._partition!r}, ...) yielded offset {item[1]} "
                f"after {self._offset}",
                "begin at the given offset, and yield that of the next record",
            )
        return item[0], int(item[1])


class StreamSource:
    """A partition is a lane. While it is not listed, the lane's `state` counts
    the partitions that have appeared since. Without `follow`, the ledger's
    `cursor` is 1 more than the last epoch that has begun."""

    def __init__(self, stream: Stream) -> None:
        self._stream = stream
        self._readers: dict[int, _Reader] = {}  # by claim
        self._turns: dict[int, int] = {}  # when each was last read
        self._due_at = 0.0
        self._has_listed = False
        self.data = {"kind": "stream"}

    def ends(self, ledger: Ledger, turn: Turn) -> dict[int, int]:
        """The number is the offset at which the partition has ended."""
        return {
            lane.claim: held.handed
            for lane in ledger.lanes
            if (held := turn.held.get(lane.claim))
            and held.is_drained
            and turn.is_idle
            and lane.epoch <= turn.epoch
        }

    def plan(self, ledger: Ledger, turn: Turn) -> None:
        me = turn.roster.me
        epoch = turn.epoch
        ledger.epoch = epoch
        listed = self._stream._listed(must_be_fresh=not self._has_listed)
        is_first = not self._has_listed
        self._has_listed = True
        if listed is not None:
            if is_first and ledger.cursor > epoch and not self._stream.follow:
                self._warn_of_unfinished(ledger, listed)
            self._follow(ledger, listed)
            if listed and not self._stream.follow:
                ledger.cursor = epoch + 1
        names = {lane.key for lane in ledger.lanes if lane.state is None}
        for lane in ledger.lanes:
            reader = self._readers.get(lane.claim)
            if reader and lane.offset >= reader.gap[0]:
                lane.advance(reader.gap[1])
            if lane.claim in turn.ends and lane.epoch <= epoch:
                lane.advance(turn.ends[lane.claim])
                lane.epoch = epoch + 1
            if lane.owner == me and lane.key not in names:
                if reader:
                    reader.note_removal()
                if turn.is_between_steps:
                    lane.give(None)
        active = [
            lane
            for lane in ledger.lanes
            if lane.epoch <= epoch and (lane.owner or lane.key in names)
        ]
        is_even = self._balance(active, turn)
        wait = _LIST_SECONDS if is_even else _BALANCE_SECONDS
        self._due_at = time.monotonic() + wait
        if not (active or self._stream.follow):
            ledger.epoch = epoch + 1

    def is_due(self, held: Iterable[Held], ledger: Ledger) -> bool:
        return time.monotonic() >= self._due_at

    def read(
        self, held: dict[int, Held], epoch: int
    ) -> Iterator[tuple[Ticket, Any]]:
        while found := self._next_batch(held):
            yield found

    def close(self) -> None:
        while self._readers:
            self._readers.popitem()[1].close()

    def _next_batch(self, held: dict[int, Held]) -> tuple[Ticket, Any] | None:
        for claim in self._readers.keys() - held.keys():
            self._readers.pop(claim).close()
        turns = self._turns = {x: self._turns.get(x, 0) for x in held}
        for claim in sorted(held, key=lambda x: (held[x].urgency(), turns[x])):
            if (own := held[claim]).is_drained:
                continue
            if claim not in self._readers:
                reader = _Reader(self._stream, own.lane, self._may_be_removed)
                self._readers[claim] = reader
            records, end = self._readers[claim].take(own)
            if records:
                turns[claim] = max(turns.values()) + 1
                ticket = own.take(end, len(records))
                return ticket, self._stream.collate(records)
        return None

    def _may_be_removed(self, partition: Partition) -> bool:
        listed = self._stream._listed(must_be_fresh=False)
        if listed and partition in listed:
            listed = self._stream._listed(must_be_fresh=True)
        if listed is None:
            return True
        self._due_at = 0.0
        return partition not in listed

    @staticmethod
    def _warn_of_unfinished(ledger: Ledger, listed: list[Partition]) -> None:
        """Called when a worker joins an epoch that has begun."""
        lanes = (x for x in ledger.lanes if x.epoch <= ledger.epoch)
        if gone := {x.key for x in lanes if x.state is None} - set(listed):
            warn(
                f"{len(gone)} partition(s) of this epoch, such as "
                f"{min(gone, key=str)!r}, disappeared before this worker "
                "started, and may not have been read to their end"
            )

    @staticmethod
    def _follow(ledger: Ledger, listed: list[Partition]) -> None:
        """No single listing can make the ledger forget a partition."""
        names = set(listed)
        known = {lane.key for lane in ledger.lanes}
        new = [name for name in listed if name not in known]
        for lane in list(ledger.lanes):
            if lane.key in names:
                lane.state = None
                continue
            lane.state = [lane.state[0] + len(new) if lane.state else 0]
            if lane.state[0] >= _FORGET_AFTER_PARTITIONS and not lane.owner:
                ledger.lanes.remove(lane)
        for name in new:
            ledger.add(name, None)

    @staticmethod
    def _balance(lanes: list[Lane], turn: Turn) -> bool:
        """Only its owner gives a lane away. Returns whether all is settled."""
        me = turn.roster.me
        loads = turn.roster.loads(lanes)
        for lane in sorted(lanes, key=lambda lane: lane.owner is not None):
            least = min(loads, key=loads.__getitem__)
            is_spare = lane.owner == me and loads[me] > loads[least] + 1
            if lane.owner is None or (is_spare and turn.is_between_steps):
                loads[me] -= is_spare
                loads[least] += 1
                lane.give(least)
        is_owned = sum(loads.values()) == len(lanes)
        return is_owned and max(loads.values()) <= min(loads.values()) + 1
