"""Creates or opens all of an optimizer's tables with the same few requests."""

from __future__ import annotations

import collections
import time
from collections.abc import Collection, Iterable, Mapping
from typing import Any

from torch.optim import Optimizer

from paramo.cluster import Cluster
from paramo.errors import FailedPrecondition, SchemaMismatch
from paramo.internal import Link
from paramo.table import Table
from paramo.table_batch import have_rows
from paramo.torch.messages import invalid
from paramo.torch.table.initial import upload
from paramo.torch.table.marks import Marks
from paramo.torch.table.rows import Rows, are_unused
from paramo.torch.table.rules.translate import Group
from paramo.torch.table.spec import Winner
from paramo.torch.table.target import check_options
from paramo.torch.team import team_of

_IMPORT_POLL_SECONDS = 0.5


def bind(optimizer: Optimizer, groups: Mapping[Rows, Group]) -> None:
    """Creates the tables, which have one connection. All workers call this."""
    moments = {x: x.take_rule(optimizer, group) for x, group in groups.items()}
    if not (new := {x: moments[x] for x in groups if x.table is None}):
        return
    cluster = next(iter(new)).cluster
    team = team_of(cluster)
    unbound = list(new)
    if team.is_rejoining:
        found = {x: new.pop(x) for x in unbound if x.target.find()}
        if not team.is_leader and (member := Link(cluster).shared):
            _await_imports(found, member.job._timeout)
        _join(cluster, found)
    if new:
        team.once(lambda: _create(cluster, new))
    # Another worker has created these.
    if not (others := [rows for rows in unbound if rows.table is None]):
        return
    _await_imports(others, 0)
    large = [x for x in others if upload.is_large(x, moments[x])]
    if large and team.has_lost_worker():  # it may not have finished
        _join(cluster, {rows: moments[rows] for rows in others})
    else:
        marks = Marks(cluster)
        # One request may name a shared table only once.
        distinct = {rows.name: rows for rows in others}.values()
        opened = _open(cluster, distinct, marks.tables)
        for rows in others:
            rows.open(opened[rows][0] if rows in opened else None)
            rows.local.clear()
            rows.is_preloaded = False
            rows.write_check.note(marks, rows.name)


def _await_imports(tables: Iterable[Rows], seconds: float) -> None:
    """Leaves rows in files to the leader. If each peer repeated an interrupted
    import, the slower ones would overwrite the first steps of the others."""
    deadline = time.monotonic() + seconds
    for rows in tables:
        while rows.local.files and not _is_imported(rows):
            if time.monotonic() >= deadline:
                raise FailedPrecondition(
                    "rank 0 has not finished importing the pretrained rows",
                    action=f"load table {rows.name}",
                    table=rows.name,
                    hint="see that worker's error, and restart all workers, "
                    "which repeats the import",
                )
            time.sleep(_IMPORT_POLL_SECONDS)
        rows.local.files = None


def _is_imported(rows: Rows) -> bool:
    """An import has its mark before its first row, so the rows come first."""
    table = rows.target.find()
    if table is None or not have_rows([table])[0]:
        return False
    return not Marks(rows.cluster).is_uploading(rows.name)


def _join(cluster: Cluster, moments: Mapping[Rows, Any]) -> None:
    """Opens tables that the peers may be training, and so resets none."""
    for rows in moments:
        if rows.winner is Winner.LOCAL:
            rows.resume()
    _create(cluster, moments)


def _create(cluster: Cluster, moments: Mapping[Rows, Any]) -> None:
    """Does what `Rows.create` does for each table."""
    users = collections.Counter(rows.name for rows in moments)
    # The first user of a shared table must upload before the others look.
    batch = [rows for rows in moments if users[rows.name] == 1]
    marks = Marks(cluster)
    replacing = {
        x for x in moments if upload.replaces_table(x, moments[x], marks)
    }
    for rows, state in moments.items():
        if rows in replacing or rows.name not in marks.tables:
            check_moments(rows, state or {})
    if reset := [x for x in batch if x.name in marks.tables and x in replacing]:
        for rows in reset:
            rows.check_replaceable()
        check_options(cluster, (rows.target for rows in reset))
        for rows in reset:
            rows.target.warn_of_lost_limits()
        Link(cluster).settle()
    marks.clear((x.name for x in batch), [rows.name for rows in reset])
    opened = _open(cluster, batch, marks.tables)
    is_sole = team_of(cluster).awaits_setup()
    asked = [x for x, (_, is_new) in opened.items() if not (is_new and is_sole)]
    found = have_rows([opened[rows][0] for rows in asked])
    has_rows = dict(zip(asked, found, strict=True))
    if any(has_rows[x] and x.name not in marks.tables for x in asked):
        marks = Marks(cluster)  # another process has begun to upload since
    uploads = [
        upload.Opened(rows, table, has_rows.get(rows, False), moments[rows])
        for rows, (table, _) in opened.items()
    ]
    upload.upload(cluster, uploads, marks)
    for rows in moments:
        if rows not in opened:
            rows.create(moments[rows])


def can_upload(rows: Rows, state: Mapping[str, Any]) -> bool:
    """Whether a new table can start from what the wrapped optimizer has loaded.

    That optimizer converts the keys of moments to floats, which loses them.
    """
    if "snapshot" in state or not state:
        return True
    if pending := rows.local.pending:
        return pending.saved.has_moments or are_unused(state)
    return "keys" not in state


def check_moments(rows: Rows, state: Mapping[str, Any]) -> None:
    if not can_upload(rows, state):
        raise invalid(
            f"the moments of {rows.name} were loaded into the plain optimizer, "
            "which cannot hold them",
            "call distribute first, and then load the states of the model and "
            "of the optimizer that it returns",
        )


def _open(
    cluster: Cluster, batch: Collection[Rows], present: Collection[str]
) -> dict[Rows, tuple[Table, bool]]:
    """Returns each table and whether it is new.

    It returns none after an error that `Target.open` may resolve.
    """
    requests = [
        x.target.request(
            x.pusher, x.target.find() if x.name in present else None
        )
        for x in batch
    ]
    counts = [x.pusher.step_count for x in batch if x.pusher.has_sparse_adam]
    try:
        tables = Link(cluster).create_tables(
            [*requests, *(count.request for count in counts)]
        )
    except SchemaMismatch:
        return {}
    for count, (table, _) in zip(counts, tables[len(batch) :], strict=True):
        count.forget(table)
    opened = dict(zip(batch, tables, strict=False))
    for rows, (table, is_new) in opened.items():
        if not is_new:
            opened[rows] = rows.target.alter(table, rows.role.sharing), False
    return opened
