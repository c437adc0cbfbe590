"""Keeps in the cluster what must outlive all workers of a replicated run."""

from __future__ import annotations

import enum
import struct
import time
import zlib
from collections.abc import Sequence
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from paramo.cluster import Cluster
from paramo.errors import DataLoss, FailedPrecondition, ParamoError
from paramo.row_state import StateLayout
from paramo.table import Table
from paramo.torch.rows import find_table, table_name

_DIM = 1024
_ROW_BYTES = 3 * _DIM  # a float32 carries three bytes exactly
_ROWS_PER_CALL = 2048  # 8 MiB
_READ_ATTEMPTS = 5  # a read fails if a writer overtakes it
_POLL_SECONDS = 1.0


class Phase(enum.IntEnum):
    UNFINISHED = 0
    FINISHED = 1
    CONTINUED = 2  # it was finished, and has had no leader since
    RESET = 3  # the next leader discards its state


class RunStatus:
    """Table NAME.run exists once a run has begun. Row 0 has its phase."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self._cluster, self._name = cluster, name
        self._table = table_name(f"{name}.run")
        self._polled_at = time.monotonic()

    def read(self) -> Phase | None:
        """Returns None if the run has not begun."""
        if (table := find_table(self._cluster, self._table)) is None:
            return None
        return Phase(_read(self._cluster, table, 0, 1)[0])

    def write(self, phase: Phase) -> None:
        table = self._cluster.table(self._table, _DIM, seed=1)
        _write(self._cluster, table, 0, bytes([phase]))

    def is_finished(self) -> bool:
        return self.read() == Phase.FINISHED

    def is_set(self) -> bool:
        """Cancels the wait of a spare worker when the run finishes."""
        if time.monotonic() < self._polled_at + _POLL_SECONDS:
            return False
        self._polled_at = time.monotonic()
        try:
            return self.is_finished()
        except ParamoError:  # the wait reports an outage itself
            return False

    def refusal(self) -> FailedPrecondition:
        return FailedPrecondition(
            f"run {self._name!r} is finished",
            action=f"join run {self._name}",
            hint="before starting the workers, call "
            f"paramo.torch.continue_run({self._name!r}) to train it further, "
            f"or paramo.torch.reset_run({self._name!r}) to start anew",
        )


class Record(NamedTuple):
    """Describes one save. The sizes and checksums are of its two parts."""

    serial: int  # from 1
    clock: int  # `Run.clock`
    model_bytes: int
    model_crc: int
    training_bytes: int
    training_crc: int


_RECORD = struct.Struct("<6Q")


class ReplicaStore:
    """Table NAME.replica holds the last two results of `Replica.save`.

    Saves alternate between two slots. Row `slot` has a slot's record and is
    written last, so a writer may die at any point. Part `part` begins at row
    (1 + 2 * slot + part) << 32.
    """

    def __init__(self, cluster: Cluster, name: str) -> None:
        self._cluster = cluster
        self.table = self.table_for(name)

    @staticmethod
    def table_for(name: str) -> str:
        return table_name(f"{name}.replica")

    def save(self, parts: Sequence[bytes], clock: int) -> None:
        table = self._cluster.table(self.table, _DIM, seed=1)
        serial = 1 + max((x.serial for x in self._records(table)), default=0)
        checks = []
        for index, part in enumerate(parts):
            _write(self._cluster, table, _first_row(serial, index), part)
            checks += [len(part), zlib.crc32(part)]
        record = _RECORD.pack(serial, clock, *checks)
        _write(self._cluster, table, serial % 2, record + _checksum(record))

    def load(self, count: int = 2) -> tuple[list[bytes], int] | None:
        """Returns the first `count` parts of the last save, and its clock.

        Raises:
            DataLoss: no save is intact.
        """
        table = find_table(self._cluster, self.table)
        for attempt in range(_READ_ATTEMPTS):
            if table is None or not (records := self._records(table)):
                return None
            for record in records[: 2 if attempt else 1]:
                sizes, crcs = record[2::2][:count], record[3::2][:count]
                parts = [
                    _read(self._cluster, table, _first_row(record.serial, i), n)
                    for i, n in enumerate(sizes)
                ]
                if tuple(map(zlib.crc32, parts)) == crcs:
                    return parts, record.clock
        raise DataLoss(
            f"table {self.table} has no intact copy of the dense layers",
            action="load the dense layers",
            hint="restore a snapshot, or call paramo.torch.reset_run",
        )

    def clock(self) -> int:
        """Returns that of the last save, or 0."""
        table = find_table(self._cluster, self.table)
        records = [] if table is None else self._records(table)
        return records[0].clock if records else 0

    def exists(self) -> bool:
        return find_table(self._cluster, self.table) is not None

    def clear(self) -> None:
        if self.exists():
            self._cluster.drop(self.table)

    def _records(self, table: Table) -> list[Record]:
        """Returns the valid records, the newest first."""
        rows = [
            _read(self._cluster, table, x, _RECORD.size + 4) for x in (0, 1)
        ]
        valid = [row[:-4] for row in rows if row[-4:] == _checksum(row[:-4])]
        return sorted((Record(*_RECORD.unpack(x)) for x in valid), reverse=True)


def _checksum(data: bytes) -> bytes:
    return zlib.crc32(data).to_bytes(4, "little")


def _first_row(serial: int, part: int) -> int:
    return (1 + 2 * (serial % 2) + part) << 32


def _batches(first: int, size: int) -> list[NDArray[np.uint64]]:
    keys = np.arange(first, first - (-size // _ROW_BYTES), dtype=np.uint64)
    return np.split(keys, range(_ROWS_PER_CALL, len(keys), _ROWS_PER_CALL))


# These two bypass the connection's job, in which they would wait for peers.
def _write(cluster: Cluster, table: Table, first: int, data: bytes) -> None:
    rest, no_state = memoryview(data), StateLayout(table._core.info, 0).pack({})
    for keys in _batches(first, len(data)):
        size = len(keys) * _ROW_BYTES
        part, rest = bytes(rest[:size]).ljust(size, b"\0"), rest[size:]
        words = np.zeros((size // 3, 4), np.uint8)
        words[:, :3] = np.frombuffer(part, np.uint8).reshape(-1, 3)
        rows = words.view("<u4").reshape(-1, _DIM).astype(np.float32)
        cluster._edit([(table._core, keys, rows, no_state)], None)


def _read(cluster: Cluster, table: Table, first: int, size: int) -> bytes:
    parts = []
    for keys in _batches(first, size):
        part, rows = table._pull_part(keys, None)
        cluster._core.pull([part], clock=0)
        words = rows.clip(0, 1 << 24).astype("<u4").view(np.uint8)
        parts.append(words.reshape(-1, 4)[:, :3].tobytes())
    return b"".join(parts)[:size]
