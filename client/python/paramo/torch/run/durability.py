"""Keeps a run's tables durable, and reports what a stored model has lost."""

from __future__ import annotations

from paramo.errors import InvalidArgument
from paramo.internal import Link
from paramo.torch.data import receipts
from paramo.torch.messages import ADAPT, RESTORE, invalid, say, warn
from paramo.torch.model.bound import BoundModel
from paramo.torch.names import step_count_name
from paramo.torch.run.state import RunState
from paramo.torch.table.checkpoints.checkpoint import inline_rows_max
from paramo.torch.table.checkpoints.unsaved import SNAPSHOTS_HINT
from paramo.torch.table.spec import Winner


def asks_for_synced(state: RunState) -> bool:
    """Whether all the run's tables are synced or, without tables, its dense
    layers. Its other tables must then be synced too, because a single logged
    table keeps the cluster offline after a power loss."""
    tables = state.pipeline.tables
    if own := {*tables.groups(), *tables.names}:
        return all(rows.target.is_synced for rows in own)
    dense = state.pipeline.dense
    return bool(dense and dense.durability == "synced")


def find_dropped(model: BoundModel) -> list[str]:
    """Lists the parameters of the stored model whose tables are gone, and which
    a start would therefore create anew."""
    if not any(entry.table for entry in model.entries.values()):
        return []
    present = {table["name"] for table in model.cluster.tables()}
    tables = model.parts.tables.items()
    resumed = {name for name, x in tables if x.winner is not Winner.LOCAL}
    resumed |= set(model.parts.names.values())
    return [
        f"{name} ({entry.table})"
        for name, entry in model.entries.items()
        if name in resumed and not entry.unused
        if entry.table and entry.table not in present
    ]


def lost_tables(model: BoundModel, dropped: list[str]) -> InvalidArgument:
    """Returns the error for the result of `find_dropped`."""
    return invalid(
        f"the cluster's {model.name!r} has no table for {', '.join(dropped)}",
        f"after a drop, {RESTORE}; or {ADAPT}, with a new label if it has one",
    )


def report_risks(state: RunState, resumes: bool) -> None:
    """Warns of the unacknowledged losses of the run's tables, and names those
    that keep a lower durability than the run asks for.

    Args:
        resumes: otherwise a loss of the model's bookkeeping does not matter.
    """
    link = Link(state.cluster)
    trained = _trained_tables(state)
    all_tables = trained | _bookkeeping_tables(state, trained)
    exposed = sorted(all_tables if resumes else trained)
    for loss in link.native.describe_losses(exposed):
        warn(loss, RuntimeWarning)
    if link.durability == "synced":
        if others := link.other_durabilities(all_tables):
            say(
                f"{state.name!r} has synced tables, but a power loss can still "
                f"keep it offline, because these are not synced: "
                f"{', '.join(sorted(others))}"
            )


def report_large_tables(state: RunState) -> None:
    """Speaks at the start, because the first checkpoint may be hours away."""
    large = [
        name
        for rows, name in state.pipeline.tables.names.items()
        if rows.store is None and rows.spec.is_bounded
        if (rows.count or 0) > inline_rows_max(rows)
    ]
    if large:
        say(
            f"once {', '.join(large)} has 1 GiB of rows, torch.save of the "
            f"model's state fails; {SNAPSHOTS_HINT}"
        )


def _trained_tables(state: RunState) -> set[str]:
    pipeline = state.pipeline
    names = {rows.name for rows in pipeline.tables.groups()}
    if pipeline.dense:
        names |= {remote.name for remote in pipeline.dense.remotes.values()}
    entries = state.model.entries.values() if state.model else ()
    return names | {x.table for x in entries if x.table and not x.unused}


def _bookkeeping_tables(state: RunState, trained: set[str]) -> set[str]:
    names = set(map(step_count_name, trained))
    if model := state.model:
        names |= {model.store.table, receipts.table_of(model.name)}
    return names
