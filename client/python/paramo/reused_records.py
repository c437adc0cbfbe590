"""A record store that can answer several reads with one response.

It is not part of the public API.
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Collection, Iterable, Iterator, Mapping

from paramo.cluster import Cluster
from paramo.errors import NotFound
from paramo.records import Record, Records


class _Memory(threading.local):
    """What one thread has read. None stands for not read yet."""

    is_active = False
    stamp: tuple[int | None, int] = None, 0  # the table's id, and the barriers
    records: dict[str, Record] | None = None
    missing_at: int | None = None  # the barriers when the table was not found


class ReusedRecords(Records):
    """Within `reusing`, a thread reads the records `names` together, and once.

    It reads them again after a barrier of the connection, after a drop, rename
    or restore of the table, and after a commit that finds one of them changed.
    So it sees them as of its last barrier or commit, or later.
    """

    def __init__(
        self, cluster: Cluster, table: str, names: Collection[str]
    ) -> None:
        super().__init__(cluster, table)
        self._names, self._memory = frozenset(names), _Memory()

    @property
    def is_reusing(self) -> bool:
        return self._memory.is_active

    @contextlib.contextmanager
    def reusing(self) -> Iterator[None]:
        """After any wait for a peer but a barrier, the block calls `forget`."""
        was_active, self._memory.is_active = self._memory.is_active, True
        try:
            yield
        finally:
            self._memory.is_active = was_active
            if not was_active:
                self.forget()

    def forget(self) -> None:
        memory = self._memory
        memory.records = memory.missing_at = None

    def identity(self) -> int | None:
        """Returns the table's id. Only a missing table takes a request."""
        memory, barriers = self._memory, self._cluster._barriers
        if memory.missing_at == barriers:
            return None
        try:
            return int(self._cluster.table(self.table)._core.info["id"])
        except NotFound:
            memory.missing_at = barriers if memory.is_active else None
            return None

    def get(self, names: Iterable[str]) -> dict[str, Record]:
        names = list(names)
        if not (self.is_reusing and self._names.issuperset(names)):
            return super().get(names)
        if (memory := self._checked()).records is None:
            exists = memory.stamp[0] is not None
            memory.records = super().get(self._names) if exists else {}
        return {x: memory.records[x] for x in names if x in memory.records}

    def commit(
        self,
        values: Mapping[str, bytes | None],
        expect: Mapping[str, int] | None = None,
    ) -> int | None:
        memory, expect = self._memory, expect or {}
        known, memory.records, memory.missing_at = memory.records, None, None
        if known is None:
            return super().commit(values, expect)
        seen = dict.fromkeys(self._names, 0)
        seen |= {name: record.version for name, record in known.items()}
        both = {**seen, **expect}
        version = seen.items() <= both.items() and super().commit(values, both)
        if not version:
            if self._refutes(expect):  # the caller needs these records anyway
                return None
            memory.records = memory.missing_at = None
            return super().commit(values, expect)
        for name in self._names & values.keys():
            known.pop(name, None)
            if (value := values[name]) is not None:
                known[name] = Record(bytes(value), version)
        if memory.stamp[0] is None:  # this commit has created the table
            memory.stamp = self.identity(), memory.stamp[1]
        memory.records = known
        return version

    def _refutes(self, expect: Mapping[str, int]) -> bool:
        names = self._names & expect.keys()
        found = self.get(names) if names else {}
        now = {name: record.version for name, record in found.items()}
        return any(now.get(name, 0) != expect[name] for name in names)

    def _checked(self) -> _Memory:
        memory, stamp = self._memory, (self.identity(), self._cluster._barriers)
        if stamp != memory.stamp:
            memory.stamp, memory.records = stamp, None
        return memory
