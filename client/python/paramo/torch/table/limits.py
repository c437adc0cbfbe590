"""Gives an existing table the row limits and budget that a program names."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from typing import Any

from paramo.cluster import Cluster, checked_limits
from paramo.rules import Normal
from paramo.table import RowLimits, Table
from paramo.torch.messages import warn


def of(table: Table) -> dict[str, Any]:
    """Returns the options of the table that `apply` can change."""
    info = table._core.info
    return {key: info[key] for key in (*RowLimits._fields, "memory_budget")}


def check_upload(table: Table, count: int) -> None:
    """Warns if the table cannot keep `count` rows of its module."""
    if 0 < (limit := table._limits().max_rows) < count:
        warn(
            f"with max_rows={limit}, {table.name} keeps only some of its "
            f"module's {count} rows, and the others start from random values. "
            'Pass "init" in table_options to confirm this; load a checkpoint '
            "after distribute"
        )


def apply(cluster: Cluster, table: Table, options: Mapping[str, Any]) -> Table:
    """Alters the table if `options` name other limits, and returns it."""
    info = table._core.info
    named = {key: options[key] for key in RowLimits._fields if key in options}
    if budget := options.get("memory_budget"):
        named["memory_budget"] = budget
    changes = {k: x for k, x in checked_limits(**named).items() if x != info[k]}
    # A restarted worker must not undo an operator's change of the budget.
    if info["version"] > 1 and changes.pop("memory_budget", None):
        warn(
            f"table {table.name} has been altered, so it keeps its memory "
            f"budget. To change it, run `paramo table alter {table.name} "
            f"--memory-budget {budget}`"
        )
    if not changes:
        return table
    init, scale = options.get("init"), info["initializer"][1]
    drops = changes.keys() != {"memory_budget"}
    if drops and isinstance(init, Normal) and scale > 2 * init.std:
        warn(
            f"the rows that {table.name} drops will start again from its "
            f"Normal({scale:.3g}), but the module has a scale of "
            f'{init.std:.3g}. To change that, pass "init" in table_options '
            'with existing="adapt"'
        )
    altered = Table(cluster, cluster._core.alter_table(table.name, changes))
    text = ", ".join(f"{k} from {info[k]} to {x}" for k, x in changes.items())
    print(f"paramo: altered table {table.name}: {text}", file=sys.stderr)
    return altered
