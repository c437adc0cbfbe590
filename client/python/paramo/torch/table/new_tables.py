"""Creates all tables that an optimizer lacks in one request."""

from __future__ import annotations

import collections
from collections.abc import Collection, Mapping

from paramo.cluster import Cluster
from paramo.errors import FailedPrecondition, InvalidArgument, SchemaMismatch
from paramo.internal import Link
from paramo.rules import Rule, UncorrectedAdam
from paramo.table import Table
from paramo.torch.table.rows import Rows
from paramo.torch.table.spec import Winner
from paramo.torch.team import team_of


def create_missing(
    cluster: Cluster, rules: Mapping[Rows, Rule], winner: Winner | None
) -> dict[Rows, Table]:
    """Returns the tables that it has created.

    It creates none after an error that `Rows.open` can resolve. Only the worker
    that uploads the first rows may call it.

    Args:
        rules: the optimizer's tables with their rules.
        winner: the default for tables that have none.
    """
    missing = _make_room(cluster, rules, winner)
    try:
        tables = Link(cluster).create_tables(
            (rows.name, rows.dim, {"rule": rules[rows], **rows.target.options})
            for rows in missing
        )
    except SchemaMismatch:  # a peer has just created one of them
        return {}
    except (FailedPrecondition, InvalidArgument) as error:
        if UncorrectedAdam.name in str(error):  # an older cluster
            return {}
        raise
    return {
        rows: table
        for rows, (table, created) in zip(missing, tables, strict=True)
        if created
    }


def _make_room(
    cluster: Cluster, tables: Collection[Rows], winner: Winner | None
) -> list[Rows]:
    """Drops the tables to reset, and returns all that do not exist."""
    users = collections.Counter(rows.name for rows in tables)
    present = {table["name"] for table in cluster.tables()}
    missing, dropped = [], []
    for rows in tables:
        is_unbound = rows.table is None and rows.cluster is cluster
        # The first user of a shared table creates it by itself.
        if not is_unbound or users[rows.name] > 1:
            continue
        if rows.name in present:
            resets = (rows.winner or winner) is Winner.LOCAL
            if not resets or team_of(cluster).is_rejoining:
                continue
            rows.target.check_options()
            dropped.append(rows.name)
        missing.append(rows)
    if dropped:
        Link(cluster).settle()
        Link(cluster).drop_tables(dropped)
    return missing
