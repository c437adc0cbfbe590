"""Gives a model a table of its own, in place of one that it shares."""

from __future__ import annotations

import itertools

from paramo.internal import Link
from paramo.torch.messages import say
from paramo.torch.model.adapt import copy_rows
from paramo.torch.model.bound import BoundModel
from paramo.torch.names import step_count_name, table_name
from paramo.torch.table.rows import Rows
from paramo.torch.table.target import ModelScale, initializer_of, limits_of


def start_own(model: BoundModel, key: str, user: str, says: bool) -> None:
    """Points a module at a new table, before a start replaces the shared one.

    Every worker chooses the same name, and nothing is written.

    Args:
        key: the name of the table's weight.
        user: the other model.
    """
    rows = model.parts.tables[key]
    shared = rows.name
    own = _own_name(model, key)
    model.leave_table(key, own)
    if says:
        _say(model, key, user, shared)


def copy_own(model: BoundModel, key: str, user: str) -> None:
    """Copies the rows and moments of a bound table into a new table, and
    names the new table in the manifest. One worker calls this function, between
    two steps."""
    rows = model.parts.tables[key]
    shared = rows.source()
    own = _own_name(model, key)
    Link(model.cluster).drop_tables([own, step_count_name(own)])
    options = rows.target.options = limits_of(shared) | rows.target.options
    if isinstance(options.get("init"), ModelScale):
        options["init"] = initializer_of(shared)
    model.leave_table(key, own)
    try:
        copy_rows(shared, rows)
        model.record()
    except BaseException:
        _switch(model, key, rows, shared.name)
        raise
    _say(model, key, user, shared.name)


def follow(model: BoundModel, key: str) -> None:
    """Opens the table that the manifest names, after a peer's `copy_own`."""
    rows = model.parts.tables[key]
    model.stored = model.store.manifest()
    if (name := model.entries[key].table) and name != rows.name:
        _switch(model, key, rows, name)


def _switch(model: BoundModel, key: str, rows: Rows, name: str) -> None:
    model.leave_table(key, name)
    rows.open()


def _own_name(model: BoundModel, key: str) -> str:
    stem = f"{model.name}.rows.{key.removesuffix('weight').rstrip('.')}"
    taken = {entry.table for entry in model.entries.values()}
    taken |= {rows.name for rows in model.parts.tables.values()}
    numbered = (f"{stem}--{number}" for number in itertools.count(2))
    names = map(table_name, itertools.chain([stem], numbered))
    return next(
        x for x in names if not (x in taken or model.sharing.user_of(x))
    )


def _say(model: BoundModel, key: str, user: str, shared: str) -> None:
    own = model.parts.tables[key].name
    say(
        f"model {user!r} keeps table {shared!r}, and {key} of model "
        f"{model.name!r} now has its own table {own!r}"
    )
