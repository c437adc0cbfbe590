"""Uploads the first rows of newly opened tables, or keeps the stored rows."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np

from paramo.cluster import Cluster
from paramo.table import Table
from paramo.table_batch import Edits
from paramo.torch.messages import say
from paramo.torch.table import marks as write_marks
from paramo.torch.table.checkpoints.model_load import MARKS_MAX
from paramo.torch.table.marks import Marks
from paramo.torch.table.rules.translate import is_started
from paramo.torch.table.spec import Winner

if TYPE_CHECKING:
    from paramo.torch.table.rows import Rows

Moments = Mapping[str, Any] | None

_COMPARED_BYTES_MAX = 4 << 20  # in one request


class Opened(NamedTuple):
    rows: Rows
    table: Table
    has_rows: bool
    moments: dict[str, Any] | None


def is_large(rows: Rows, moments: Moments) -> bool:
    """Whether an interrupted upload could leave the table incomplete. The
    upload of a single row is atomic."""
    staged = rows.local.staged
    if rows.local.pending or rows.local.files or "snapshot" in (moments or {}):
        return True
    return staged is not None and len(staged[0]) > 1


def replaces_table(rows: Rows, moments: Moments, marks: Marks) -> bool:
    """Whether an existing table must be dropped. An interrupted upload of a
    checkpoint starts again, because the table must have no other rows."""
    if rows.winner is Winner.LOCAL:
        return True
    if not (marks.is_uploading(rows.name) and is_large(rows, moments)):
        return False
    rule = rows.pusher.rule
    has_moments = moments and rule and is_started(moments, rule)
    return bool(rows.is_preloaded or rows.local.pending or has_moments)


def upload(cluster: Cluster, opened: Sequence[Opened], marks: Marks) -> None:
    """Binds the tables, and marks each table during its upload."""
    for at in range(0, len(opened), MARKS_MAX):
        batch = opened[at : at + MARKS_MAX]
        resumed = {x.rows for x in batch if _resumes(x, marks)}
        marked = [
            x.table
            for x in batch
            if x.rows not in resumed and is_large(x.rows, x.moments)
        ]
        edits = Edits(cluster)
        with contextlib.ExitStack() as stack:
            with write_marks.uploading(cluster, marked):
                for rows, table, has_rows, moments in batch:
                    resumes = rows in resumed
                    stack.enter_context(
                        rows.uploading(table, resumes, has_rows, moments, edits)
                    )
                edits.send()
        for rows in resumed:
            rows.write_check.note(marks, rows.name)


def unless_zero(state: Moments) -> Moments:
    """Returns the state to assign to new rows, which start with zeros."""
    return state if state and any(map(np.any, state.values())) else None


def complete(
    table: Table, keys: Any, values: Any, state: Mapping[str, Any] | None
) -> None:
    """Finishes an upload; the arguments are those of `Table.assign`.

    The first uploader may be alive and about to train, so this writes only the
    rows that are missing, or that are untrained and differ.
    """
    admitted = max(table._limits().admit_after, 1)
    size = max(_COMPARED_BYTES_MAX // (4 * table.dim), 1)
    replaced = 0
    for at in range(0, len(keys), size):
        found = table.read(keys[at : at + size])
        count = found.state["count"]
        differs = (found.values != values[at : at + size]).any(1)
        is_replaced = differs & (count == admitted)
        replaced += int(is_replaced.sum())
        is_due = (count < admitted) | is_replaced
        if len(chosen := at + is_due.nonzero()[0]):
            own = {
                name: x[chosen] if getattr(x, "ndim", 0) else x
                for name, x in (state or {}).items()
            }
            own = {"step": 0, **own, "count": admitted}
            table.assign(keys[chosen], values[chosen], own)
    if replaced:
        say(
            f"the first upload of table {table.name} had not finished, "
            "so the table now has this module's rows instead of the "
            f"{replaced:,} other rows of that upload. If those were "
            'pretrained, load them again, and start with existing="reset".'
        )


def _resumes(opened: Opened, marks: Marks) -> bool:
    """Whether the cluster's rows stay. The rows also stay after an interrupted
    load, because the program's initial rows cannot replace the loaded rows."""
    rows = opened.rows
    if not marks.has(rows.name):
        return opened.has_rows
    can_repeat = is_large(rows, opened.moments)
    return not (marks.is_uploading(rows.name) and can_repeat)
