"""Creates all tables that an optimizer lacks in one request."""

from __future__ import annotations

import collections
from collections.abc import Callable

from paramo.cluster import Cluster
from paramo.errors import FailedPrecondition, InvalidArgument, SchemaMismatch
from paramo.internal import Link
from paramo.rules import Rule, UncorrectedAdam
from paramo.table import Table
from paramo.torch.table.rows import Rows
from paramo.torch.table.spec import Winner
from paramo.torch.team import team_of


class NewTables:
    """Lives while an optimizer binds its tables once.

    Args:
        rules: returns the optimizer's tables with their rules.
        winner: the default for tables that have none.
    """

    def __init__(
        self,
        cluster: Cluster,
        rules: Callable[[], dict[Rows, Rule]],
        winner: Winner | None,
    ) -> None:
        self._cluster, self._rules, self._winner = cluster, rules, winner
        self._created: dict[Rows, Table] | None = None

    def take(self, rows: Rows) -> Table | None:
        """Returns the table, if this object has created it.

        The first call creates all of them, so only the worker that uploads the
        first rows may make it.
        """
        if self._created is None:
            self._created = self._create(self._make_room())
        return self._created.pop(rows, None)

    def _make_room(self) -> dict[Rows, Rule]:
        """Drops the tables to reset, and returns all that do not exist."""
        cluster, rules = self._cluster, self._rules()
        users = collections.Counter(rows.name for rows in rules)
        present = {table["name"] for table in cluster.tables()}
        missing, dropped = {}, []
        for rows, rule in rules.items():
            is_unbound = rows.table is None and rows.cluster is cluster
            # The first user of a shared table creates it by itself.
            if not is_unbound or users[rows.name] > 1:
                continue
            if rows.name in present:
                resets = (rows.winner or self._winner) is Winner.LOCAL
                if not resets or team_of(cluster).is_rejoining:
                    continue
                rows.target.check_options()
                dropped.append(rows.name)
            missing[rows] = rule
        if dropped:
            Link(cluster).settle()
            Link(cluster).drop_tables(dropped)
        return missing

    def _create(self, rules: dict[Rows, Rule]) -> dict[Rows, Table]:
        """Returns no table after an error that `Rows.open` can resolve."""
        try:
            tables = Link(self._cluster).create_tables(
                (rows.name, rows.dim, {"rule": rule, **rows.target.options})
                for rows, rule in rules.items()
            )
        except SchemaMismatch:  # a peer has just created one of them
            return {}
        except (FailedPrecondition, InvalidArgument) as error:
            if UncorrectedAdam.name in str(error):  # an older cluster
                return {}
            raise
        return {
            rows: table
            for rows, (table, created) in zip(rules, tables, strict=True)
            if created
        }
