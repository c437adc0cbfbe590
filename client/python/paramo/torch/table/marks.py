"""Recognizes the tables whose upload or load has not finished.

A mark is an empty table that exists while many rows of another table are being
written. If the writer is interrupted, the mark stays. The mark's seed
identifies the kind of write; see docs/internals/tables.md.
"""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Iterable, Iterator
from typing import Any

from paramo.cluster import Cluster
from paramo.errors import FailedPrecondition, SchemaMismatch
from paramo.internal import Link
from paramo.table import Table
from paramo.torch.messages import warn
from paramo.torch.names import find_table
from paramo.torch.table.checkpoints import model_load

LOAD_SEED = 1
MOMENTS_SEED = 2


def mark_name(table: str) -> str:
    """Gives the same result as `WriteMarkName` in C++."""
    stem = table if len(table) <= 111 else table[:80] + table[-31:]
    return f"{stem}.unfinished-write"


class Marks:
    """Holds the cluster's tables and their marks, as of one listing."""

    def __init__(self, cluster: Cluster, only: str = "") -> None:
        """A caller that needs `only` one table avoids the listing."""
        self._cluster = cluster
        self.tables: dict[str, Any] = {}
        if not only or find_table(cluster, mark_name(only)):
            self.tables = {x["name"]: x for x in cluster.tables()}
        elif table := find_table(cluster, only):
            self.tables = {only: table._core.info}

    def has(self, table: str) -> bool:
        return table in self.tables and mark_name(table) in self.tables

    def is_uploading(self, table: str) -> bool:
        """Whether the first upload of this very table has not finished. A
        restored table has another id, and may have been trained."""
        if not self.has(table):
            return False
        seed = self.tables[mark_name(table)]["seed"]
        return bool(seed == _upload_seed(self.tables[table]["id"]))

    def clear(self, new: Iterable[str], replaced: Collection[str] = ()) -> None:
        """Drops the `replaced` tables, and the marks that earlier tables with
        the `new` names have left. Call this before creating the new tables."""
        absent = [x for x in new if x not in self.tables]
        marks = map(mark_name, [*replaced, *absent])
        if names := [*replaced, *(x for x in marks if x in self.tables)]:
            Link(self._cluster).drop_tables(names)
        for name in names:
            self.tables.pop(name, None)

    def check(self, table: str, action: str) -> None:
        """Raises FailedPrecondition if the table has a mark."""
        if self.has(table):
            raise FailedPrecondition(
                _describe(table), action=action, hint=_remedy(table)
            )

    def warn_of(self, table: str) -> None:
        if self.has(table):
            warn(f"{_describe(table)}; {_remedy(table)}")


@contextlib.contextmanager
def uploading(cluster: Cluster, tables: Collection[Table]) -> Iterator[None]:
    """Marks the tables until the block has ended without an error."""
    mark_uploads(cluster, tables)
    yield
    if tables:
        Link(cluster).drop_tables(mark_name(x.name) for x in tables)


def mark_uploads(cluster: Cluster, tables: Collection[Table]) -> None:
    seeds = {
        mark_name(x.name): _upload_seed(x._core.info["id"]) for x in tables
    }
    if seeds:
        _create(cluster, seeds)


class Load:
    """Marks one table during a load. See `WriteCheck.loading`.

    Attributes:
        has_begun: the load may have changed the table.
        is_own: the table's mark, if there is one, has the seed of this load.
    """

    def __init__(self, cluster: Cluster, table: str, seed: int) -> None:
        self._cluster = cluster
        self._seeds = {mark_name(table): seed}
        self.has_begun = self.is_own = self._is_new = False

    def begin(self) -> None:
        """Creates the mark before the first write. Later calls do nothing."""
        if not self.has_begun:
            self.is_own, self._is_new = _create(self._cluster, self._seeds)
            self.has_begun = True

    def cancel(self) -> None:
        """Drops a new mark after the first write has failed without effect."""
        if self._is_new:
            Link(self._cluster).drop_tables(self._seeds)
            self.has_begun = False


class WriteCheck:
    """Refuses the steps of a table or of dense layers while they have a mark.

    The start itself succeeds, so that the program can repeat its load.
    """

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        # The seeds of marks, by table. The marks may have been dropped since.
        self._marked: dict[str, int] = {}
        self._finished: set[str] = set()  # written, but their marks are held

    def note(self, marks: Marks, table: str) -> None:
        """Remembers the table's mark, and warns about the mark. Call this after
        opening a table whose rows stay unchanged."""
        if marks.has(table) and table not in self._marked:
            self._marked[table] = marks.tables[mark_name(table)]["seed"]
            marks.warn_of(table)

    def knows_marks(self) -> bool:
        return bool(self._marked)

    def forget(self) -> None:
        """Forgets all marks when other tables replace the known tables."""
        self._marked = {}
        self._finished = set()

    def check_step(self) -> None:
        """Raises FailedPrecondition if a table is incomplete."""
        if self._marked and (error := self.find_error("step")):
            raise error

    def find_error(self, action: str) -> FailedPrecondition | None:
        if self._marked:
            marks = Marks(self.cluster)
            self._ignore([x for x in self._marked if not marks.has(x)])
        if not self._marked:
            return None
        table = min(self._marked)
        return FailedPrecondition(
            _describe(table), action=action, hint=_remedy(table)
        )

    @contextlib.contextmanager
    def loading(self, table: str, seed: int = LOAD_SEED) -> Iterator[Load]:
        """Passes the marks to the `ModelLoad`, or else drops them, if the block
        ends without an error.

        A load of the weights completes every write. Another write completes
        only a write with the same `seed`.
        """
        whole = model_load.running.get()
        if seed == MOMENTS_SEED and whole and whole.has_weights:
            seed = LOAD_SEED  # the weights belong to the same load
        load = Load(self.cluster, table, seed)
        earlier = self._finished
        self._finished = set()
        try:
            yield load
        finally:
            if load.has_begun:
                self._marked[table] = seed if load.is_own else LOAD_SEED
            else:
                self._finished = earlier
        completed = self._completed_by(seed)
        self._finished = earlier | completed
        if completed and not (whole and whole.hold(self)):
            Link(self.cluster).drop_tables(self.finished_marks())
            self.note_dropped()

    def note_team_load(self, seed: int = LOAD_SEED) -> None:
        """Allows steps after a load that a peer may have written for the team.

        That peer may still hold the mark when this worker begins its step.
        """
        self._ignore(self._completed_by(seed) - self._finished)

    def allow_steps(self) -> None:
        self._ignore(self._finished)

    def finished_marks(self) -> list[str]:
        """Returns the names of the marks that are held for written tables."""
        return [mark_name(table) for table in self._finished]

    def note_dropped(self) -> None:
        """Follows the drop of the `finished_marks`."""
        self.allow_steps()
        self._finished = set()

    def _completed_by(self, seed: int) -> set[str]:
        marked = self._marked.items()
        return {table for table, own in marked if seed in (own, LOAD_SEED)}

    def _ignore(self, tables: Iterable[str]) -> None:
        for table in tables:
            self._marked.pop(table, None)


def operator_seed(checksum: int) -> int:
    """Returns the seed of a write whose result has this 32-bit checksum."""
    return (1 << 48) + checksum


def _upload_seed(table_id: int) -> int:
    return MOMENTS_SEED + 1 + table_id


def _create(cluster: Cluster, seeds: dict[str, int]) -> tuple[bool, bool]:
    """Returns whether the marks have these seeds, and whether they are new."""
    try:
        created = Link(cluster).create_tables(
            (name, 1, {"seed": seed}) for name, seed in seeds.items()
        )
    except SchemaMismatch:
        return False, False
    return True, all(is_new for _, is_new in created)


def _describe(table: str) -> str:
    return (
        f"table {table} is incomplete, because an upload, a load, an import or "
        "a write to the model has not finished"
    )


def _remedy(table: str) -> str:
    return (
        'load a checkpoint, start anew with existing="reset", or accept the '
        f"table with `paramo table drop {mark_name(table)}`. After an "
        "interruption within a write, repeat that write. If the run that wrote "
        "is still open, call its checkpoint()"
    )
