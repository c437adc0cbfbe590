"""Reads the runs of release 0.3.0; see docs/formats/model_manifest.md."""

from __future__ import annotations

import contextlib
import io
import struct
import zlib

import numpy as np
import torch

from paramo.cluster import Cluster
from paramo.errors import DataLoss, NotFound
from paramo.internal import Link
from paramo.table import Table
from paramo.torch.names import table_name

_PHASES = ("unfinished", "finished", "continued", "reset")
_ROW_BYTES = 3072
_ROWS_PER_CALL = 2048
_READ_ATTEMPTS = 5  # a read fails if a writer overtakes it
# A serial number, the clock, and the size and checksum of two parts.
_HEADER = struct.Struct("<6Q")


def tables(name: str) -> list[str]:
    """Returns the tables that a model may have, in the order to drop them."""
    return [table_name(f"{name}.{x}") for x in ("layout", "run", "replica")]


def phase(cluster: Cluster, name: str) -> str | None:
    with contextlib.suppress(NotFound):
        table = cluster.table(tables(name)[1])
        return _PHASES[_read(cluster, table, 0, 1)[0]]
    return None


def replica(
    cluster: Cluster, name: str, count: int
) -> tuple[list[bytes], int] | None:
    """Returns the first `count` parts of the last save, and its clock.

    Raises:
        DataLoss: no save is intact.
    """
    try:
        table = cluster.table(tables(name)[2])
        for attempt in range(_READ_ATTEMPTS):
            if not (headers := _headers(cluster, table)):
                return None
            for serial, clock, *checks in headers[: 2 if attempt else 1]:
                first = 1 + 2 * (serial % 2)
                parts = [
                    _read(cluster, table, (first + i) << 32, size)
                    for i, size in enumerate(checks[::2][:count])
                ]
                if list(map(zlib.crc32, parts)) == checks[1::2][:count]:
                    return parts, clock
    except NotFound:
        return None
    raise DataLoss(
        f"table {table.name} has no intact copy of the dense layers",
        action="load the dense layers",
        hint="restore a snapshot, or drop that table",
    )


def steps(training: bytes) -> int:
    state = torch.load(io.BytesIO(training), "cpu", weights_only=True)
    return int(state["progress"]["steps"])


def _headers(cluster: Cluster, table: Table) -> list[tuple[int, ...]]:
    """Returns the valid ones, the newest first."""
    rows = [_read(cluster, table, slot, _HEADER.size + 4) for slot in (0, 1)]
    return sorted(
        (
            _HEADER.unpack(row[:-4])
            for row in rows
            if int.from_bytes(row[-4:], "little") == zlib.crc32(row[:-4])
        ),
        reverse=True,
    )


def _read(cluster: Cluster, table: Table, first: int, size: int) -> bytes:
    """Bypasses the connection's job, in which it would wait for peers."""
    keys = np.arange(first, first - (-size // _ROW_BYTES), dtype=np.uint64)
    parts = []
    for start in range(0, len(keys), _ROWS_PER_CALL):
        part, rows = table._pull_part(keys[start:][:_ROWS_PER_CALL], None)
        Link(cluster).native.pull([part], clock=0)
        words = rows.clip(0, 1 << 24).astype("<u4").view(np.uint8)
        parts.append(words.reshape(-1, 4)[:, :3].tobytes())
    return b"".join(parts)[:size]
