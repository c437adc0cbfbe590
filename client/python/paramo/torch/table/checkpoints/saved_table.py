"""Defines a checkpoint's reference to a table in a snapshot."""

from __future__ import annotations

import enum
import itertools
import json
import threading
import weakref
from collections.abc import Callable
from typing import Any, NamedTuple

import torch
from torch import Tensor

from paramo import _core
from paramo.cluster import Cluster, connect
from paramo.errors import NotFound
from paramo.internal import Link
from paramo.local import LocalCluster
from paramo.snapshot import SnapshotStore
from paramo.table import Table
from paramo.torch.names import step_count_name

_WEIGHTS = "weights"


class Part(enum.IntEnum):
    """`RowPart` of paramo/checkpoint.h."""

    VALUES = 0
    MOMENTS = 1
    ALL = 2
    VALUES_KEEPING_MOMENTS = 3


class SavedShape(NamedTuple):
    dim: int
    rows: int
    seed: int


class SavedTable(NamedTuple):
    """Attributes:
    has_moments: in a model's state, the reference also stands for the moments,
        because no optimizer's state has them.
    """

    snapshot: str
    url: str
    table: str
    has_moments: bool = False

    @staticmethod
    def decode(entry: Any) -> SavedTable | None:
        """Returns None for the entry of a template that no checkpoint has
        filled. A plain optimizer may have converted the bytes to floats."""
        numbers = entry.tolist() if isinstance(entry, Tensor) else entry
        if not (text := bytes(map(int, numbers))):
            return None
        snapshot, url, table, *rest = json.loads(text)
        return SavedTable(snapshot, url, table, _WEIGHTS not in rest)

    def encode(self) -> Tensor:
        fields = [*self[:3], *[_WEIGHTS] * (not self.has_moments)]
        text = json.dumps(fields).encode()
        return torch.tensor(list(text), dtype=torch.uint8, device="cpu")

    def describe(self) -> SavedShape:
        """Raises NotFound if the snapshot has been deleted."""
        return self._tables()[self.table]

    def weights_part(self, target: Table) -> Part:
        """Returns what a load of the model's state changes in `target`."""
        if self.has_moments:
            info = SnapshotStore(self.url).describe(self.snapshot)
            if info.tables[self.table].rule == target.rule:
                return Part.ALL
        return Part.VALUES

    def load(
        self,
        target: Table,
        part: Part,
        probe: str = "",
        dry_run: bool = False,
        before_write: Callable[[], None] = lambda: None,
    ) -> bool:
        """Writes the rows that differ, and returns whether there were any.

        Args:
            probe: as in `LoadRowsOptions`.
            before_write: called after the checks that can refuse the load, and
                possibly again later.
        """

        def report(phase: str, *_: Any) -> None:
            if phase == "loading":
                before_write()

        cluster: Any = target._cluster
        loads = [(self.table, target.name, part)]
        counted = step_count_name(self.table), step_count_name(target.name)
        has_moments = part in (Part.MOMENTS, Part.ALL)
        if has_moments and counted[0] in self._tables():
            if any(x["name"] == counted[1] for x in cluster.tables()):
                loads.append((*counted, Part.ALL))
        target._await_steps(None)
        has_changed = False
        for saved, name, own in loads:
            has_changed |= _core.load_snapshot_rows(
                Link(cluster).native,
                cluster.table(name)._core,  # with the present limits
                self.snapshot,
                SnapshotStore(self.url).url,
                saved,
                own,
                dry_run,
                probe,
                report,
            )
        return has_changed

    def restore(self, cluster: Cluster, name: str) -> Table:
        """Creates a table for reading, whose limits delete no rows."""
        self.describe()
        Link(cluster).restore_fixed(self.snapshot, self.url, {self.table: name})
        return cluster.table(name)

    def _tables(self) -> dict[str, SavedShape]:
        url = SnapshotStore(self.url).url
        try:
            found = _core.describe_saved_tables(self.snapshot, url)
        except NotFound as error:
            error.message = (
                f"the checkpoint has the rows of {self.table} in snapshot "
                f"{self.snapshot} of {self.url}, but {error.message}"
            )
            error.hint = (
                "load a checkpoint whose snapshot still exists, or copy the "
                "snapshot back to that store"
            )
            raise
        return {name: SavedShape(*x) for name, x in found.items()}


class PendingRows:
    """Rows of a snapshot that a module has loaded before it has a table.

    A lookup reads these rows from a private local server, so the cluster is
    unchanged until an optimizer creates the table.
    """

    def __init__(self, saved: SavedTable) -> None:
        self.saved = saved
        self._table: Table | None = None

    def table(self) -> Table:
        if self._table is None:
            cluster, name = _PrivateServer.connect()
            self._table = self.saved.restore(cluster, name)
            weakref.finalize(self, _PrivateServer.release, name).atexit = False
        return self._table


class _PrivateServer:
    """One local server holds the pending rows of all modules of a process."""

    _lock = threading.Lock()
    _numbers = itertools.count()
    _cluster: weakref.ref[Cluster] | None = None
    _released: list[str] = []

    @classmethod
    def connect(cls) -> tuple[Cluster, str]:
        """Returns a connection and an unused name. The server ends when no
        table refers to the connection."""
        with cls._lock:
            cluster = cls._cluster() if cls._cluster else None
            if cluster is None or cluster.closed:
                cluster = connect(LocalCluster())
                cls._cluster = weakref.ref(cluster)
            while cls._released:
                Link(cluster).drop_tables([cls._released.pop()])
            return cluster, f"rows-{next(cls._numbers)}"

    @classmethod
    def release(cls, name: str) -> None:
        """Lets the next `connect` drop the table. The garbage collector may
        call this method, so the method must send no request."""
        cls._released.append(name)
