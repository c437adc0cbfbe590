"""Finds the loop whose prefetched rows may serve a lookup."""

from __future__ import annotations

import threading
from collections.abc import Sequence
from typing import Protocol

from paramo.torch.batch.call import Call
from paramo.torch.table.rows import Rows


class Source(Protocol):
    """Has lookups that were pulled ahead.

    Attributes:
        thread: the identifier of the one that began the loop.
    """

    thread: int

    def serve(self, calls: Sequence[Call]) -> None:
        """Gives their rows to the calls whose ids it has pulled."""

    def invalidate(self) -> None:
        """Threads: any."""

    def trains(self, rows: Rows) -> bool: ...


class Sources:
    """Lists the prefetching loops of one connection.

    A loop's rows follow only its own steps, so the loop serves the lookups of
    its own thread. A thread without a loop may be the helper of one, and is
    served by the loop that trains the table.

    Threads: any.
    """

    def __init__(self) -> None:
        # Reentrant, because a collection may finalize a loop at any time.
        self._lock = threading.RLock()
        self._loops: list[Source] = []
        self._innermost: dict[int, Source] = {}  # by thread; only replaced

    def add(self, source: Source) -> None:
        with self._lock:
            self._loops.append(source)
            self._innermost = {x.thread: x for x in self._loops[:]}

    def remove(self, source: Source) -> None:
        with self._lock:
            self._loops.remove(source)
            self._innermost = {x.thread: x for x in self._loops[:]}

    def is_innermost(self, source: Source) -> bool:
        """Whether the loop is the last one that its thread has begun, and the
        calling thread is in no other loop."""
        loops = self._innermost
        if (thread := threading.get_ident()) not in loops:
            thread = source.thread
        return thread in loops and loops[thread] is source

    def serve(self, calls: Sequence[Call]) -> None:
        loops = self._innermost
        served: dict[Source, list[Call]] = {}
        for call in calls if loops else ():
            if call.thread in loops:
                loop = loops[call.thread]
            elif found := [x for x in loops.values() if x.trains(call.rows)]:
                loop = found[0]
            else:
                continue
            if loop not in served:
                served[loop] = []
            served[loop] += (call,)
        for loop in served:
            loop.serve(served[loop])

    def invalidate(self) -> None:
        for source in self._loops[:]:
            source.invalidate()
