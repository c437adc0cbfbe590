"""Gives the ranks of a worker the batches that its reader loads."""

from __future__ import annotations

import collections
import enum
from collections.abc import Iterator
from typing import Any

from paramo.torch.data.loop import Loop
from paramo.torch.external.team import RankTeam


class _Event(enum.Enum):
    PASS = enum.auto()  # the reader has discarded what it had read ahead
    READ = enum.auto()
    TAKE = enum.auto()  # the next batch has left `prefetch`


class Relay:
    """One loop's. Batches that the reader reads ahead are sent at once, so the
    other ranks can prefetch the same rows.

    Attributes:
        taken: the last batch that has left `prefetch` on this rank.
    """

    def __init__(self, team: RankTeam, loop: Loop) -> None:
        self._team = team
        self._loop = loop
        self._is_needed = len(team.layout.worker) > 1
        self._events: list[tuple[_Event, Any]] = []
        self._queue: collections.deque[Any] = collections.deque()
        self._source = self._queue
        self._batches = self._open(self._queue)
        self.taken: Any = None
        if self._is_needed and team.is_reader:
            loop.tap = self._tap

    def note_take(self, batch: Any) -> None:
        self.taken = batch
        if self._is_needed:
            self._events.append((_Event.TAKE, None))

    def share(self, value: Any = None) -> Any:
        """Repeats the reader's events on the others, and returns its value."""
        team = self._team
        layout = self._team.layout
        message = (self._events, value)
        self._events = []
        reader = layout.readers[team.rank]
        events, value = team.ranks.broadcast(message, reader, layout.worker)
        takes = []
        for event, batch in () if team.is_reader else events:
            if event is _Event.PASS:
                self._queue = collections.deque()
            elif event is _Event.READ:
                self._queue.append(batch)
            else:
                takes.append(self._queue)
        for queue in takes:
            self._take(queue)
        return value

    def close(self) -> None:
        self._batches.close()

    def _tap(self, batches: Iterator[Any]) -> Iterator[Any]:
        self._events.append((_Event.PASS, None))
        for batch in batches:
            self._events.append((_Event.READ, batch))
            yield batch

    def _take(self, queue: collections.deque[Any]) -> None:
        is_open = queue is self._source
        if not is_open or (batch := next(self._batches, self)) is self:
            self._batches.close()
            self._batches = self._open(queue)
            self._source = queue
            batch = next(self._batches)
        self.taken = batch

    def _open(self, queue: collections.deque[Any]) -> Any:
        def read() -> Iterator[Any]:
            while queue:
                yield queue.popleft()

        yield from self._loop.prefetched(read())
