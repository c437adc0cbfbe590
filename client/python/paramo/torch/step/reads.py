"""Decides when a connection pulls the rows of its lookups."""

from __future__ import annotations

import threading
import weakref
from collections.abc import Callable
from typing import Protocol

from torch import Tensor

from paramo.cluster import Cluster
from paramo.errors import NotFound
from paramo.torch.step.lookup import Lookup, Output
from paramo.torch.table.rows import Rows

# Bounds the memory of outputs that a program never uses.
_WAITING_MAX = 1024


class Source(Protocol):
    """Has lookups that were pulled ahead."""

    def take(self, rows: Rows, ids: Tensor) -> Lookup | None: ...

    def invalidate(self) -> None: ...


class Reads:
    """Collects lookups into one pull, which precedes the next write.

    Threads: any.
    """

    def __init__(self, cluster: Cluster) -> None:
        self.lock = threading.RLock()
        self._waiting: list[Output] = []
        self.source: Source | None = None
        # Each waits for an optimizer's steps in flight, if it still exists.
        self.drains: list[weakref.WeakMethod[Callable[[], None]]] = []
        cluster._before_write = self.settle

    def look_up(self, rows: Rows, ids: Tensor) -> Lookup:
        """Returns a prefetched lookup of these keys, or else a new one."""
        found = self.source.take(rows, ids) if self.source else None
        return found or Lookup(rows, ids)

    def add(self, output: Output) -> None:
        """Fills `output`, which has its tensor, at the next `pull`."""
        with self.lock:
            self._waiting.append(output)
            if len(self._waiting) >= _WAITING_MAX:
                self.pull()

    def wait(self, lookup: Lookup) -> None:
        """Pulls all waiting lookups, and raises if this one has no table."""
        self.pull()
        if not lookup.arrived:
            raise NotFound(
                f"table {lookup.rows.name} was dropped or replaced",
                action="look up rows", table=lookup.rows.name,
                hint="start the trainer again, or refresh an attached model")

    def pull(self) -> None:
        """Pulls all waiting lookups. After an error they keep waiting, except
        those of a table that is gone, which would block all others for ever."""
        with self.lock:
            if not self._waiting:
                return
            lookups = [output.lookup for output in self._waiting]
            try:
                lookups[0].rows.cluster._pull([x.part() for x in lookups], None)
            except NotFound:
                self._waiting = [
                    x for x in self._waiting if not x.lookup.rows.is_replaced()]
                if len(self._waiting) == len(lookups):
                    raise
                return self.pull()
            for output in self._waiting:
                output.lookup.receive()
                output.fill()
            self._waiting.clear()

    def settle(self) -> None:
        """Completes all reads and steps, because rows are about to change."""
        self.pull()
        for drain in self.drains:
            if method := drain():
                method()
        if self.source:
            self.source.invalidate()


_reads: weakref.WeakKeyDictionary[Cluster, Reads] = weakref.WeakKeyDictionary()


def reads(cluster: Cluster) -> Reads:
    return _reads.get(cluster) or _reads.setdefault(cluster, Reads(cluster))
