"""Takes the snapshots that checkpoints refer to, and names them."""

from __future__ import annotations

import re
import secrets

from paramo.torch.names import digest, table_name
from paramo.torch.table.checkpoints.saved_table import Part, SavedTable
from paramo.torch.table.rows import Rows

_MODEL_CHARACTERS_MAX = 80  # leaves room for the step and the token


def name_prefix(model: str) -> str:
    """Returns the prefix of the names of a model's snapshots."""
    stem = table_name(model)
    if len(stem) > _MODEL_CHARACTERS_MAX:
        stem = f"{stem[: _MODEL_CHARACTERS_MAX - 16]}-{digest(model):x}"
    return f"torch-{stem}-"


def name_pattern(model: str) -> str:
    """Returns a regular expression for the names of a model's snapshots."""
    return re.escape(name_prefix(model)) + r"\d+-[0-9a-f]{16}"


def make_name(model: str, steps: int, token: str | None = None) -> str:
    """`token` has 16 hexadecimal digits, and is random by default."""
    return f"{name_prefix(model)}{steps}-{token or secrets.token_hex(8)}"


def new_name(rows: Rows) -> str:
    """Names a snapshot after the table's model, or else after the table."""
    return make_name(rows.role.model or rows.name, rows.role.steps)


def stored_tables(rows: Rows) -> list[str]:
    """Returns the names of the tables that a snapshot of the rows needs."""
    if rows.source().rule == "uncorrected_adam":
        return [rows.name, rows.pusher.step_count.open().name]
    return [rows.name]


def take(rows: Rows, part: Part) -> SavedTable:
    """Saves one table, for the model's state or for the optimizer's.

    The two states of one checkpoint share a snapshot.
    """
    assert rows.store is not None
    if (last := rows.last_snapshot) and last[1:] == (rows.role.steps, part):
        name = last[0]
        rows.last_snapshot = None
    else:
        name = new_name(rows)
        rows.role.note_snapshot(rows.store)
        rows.source()._await_steps(None)
        rows.cluster.snapshot(name, rows.store, tables=stored_tables(rows))
        other = Part.MOMENTS if part is Part.VALUES else Part.VALUES
        rows.last_snapshot = name, rows.role.steps, other
    return SavedTable(name, rows.store, rows.name, _lacks_optimizer(rows))


def _lacks_optimizer(rows: Rows) -> bool:
    """Whether no Paramo optimizer would save the table's moments."""
    return rows.owner() is None and not rows.role.model
