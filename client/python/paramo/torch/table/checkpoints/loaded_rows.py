"""Chooses which rows of a dense checkpoint a table with limits stores.

Such a checkpoint also has the initial values of rows that were not stored.
Storing those would admit their keys, or displace trained rows under max_rows.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import numpy as np
import torch
from torch import Tensor

from paramo.internal import Link
from paramo.table import RowLimits, Table
from paramo.torch.messages import invalid
from paramo.torch.table.rules.translate import INITIAL_SUM, key_array
from paramo.torch.table.target import initializer_of

if TYPE_CHECKING:
    from paramo.torch.table.rows import Rows


def limits_of(rows: Rows) -> RowLimits:
    """Returns the table's limits, also before it is created."""
    if rows.table is not None:
        return rows.table._limits()
    return RowLimits.of({key: x for key, x in rows.target.options.items() if x})


def exceeds_limit(rows: Rows, count: int) -> bool:
    """Allows the eighth by which a table may exceed its max_rows."""
    return 0 < limits_of(rows).max_rows * 9 // 8 < count


def choose_values(
    rows: Rows, values: Tensor, saved_keys: Tensor | None
) -> tuple[Tensor, Tensor]:
    """Returns the keys [n] and the rows [n, dim] to store.

    Args:
        values: [num_embeddings, dim].
        saved_keys: those that the saved table stored, if they are known.

    Raises:
        InvalidArgument: max_rows would drop rows that may be trained.
    """
    keys = torch.arange(len(values), device="cpu")
    if rows.is_closed or limits_of(rows) == RowLimits():
        return keys, values
    values = values.detach().cpu().float()
    chosen = (values != _initial_values(rows, keys)).any(1)
    if rows.table is not None:  # an unchanged row keeps its moments
        is_stored, current = _read(rows.table, keys)
        chosen |= is_stored & (values == current).all(1)
    if not exceeds_limit(rows, count := int(chosen.sum())):
        return keys[chosen], values[chosen]
    if saved_keys is None:
        raise invalid(
            f"the checkpoint has {count} rows for {rows.name} that differ from "
            f"their initial values, but max_rows is {limits_of(rows).max_rows}",
            "raise max_rows, or load under the name and the init of the saved "
            "table",
        )
    saved_keys = saved_keys.cpu()
    return saved_keys, values[saved_keys]


def choose_moments(
    rows: Rows, keys: Tensor, slots: dict[str, Any]
) -> tuple[Tensor, dict[str, Any]]:
    """Leaves out rows with initial moments, unless a stored one needs them."""
    table = rows.source()
    if table._limits() == RowLimits():
        return keys, slots
    chosen = has_moments(table, slots)
    if initial := table.rule_params.get(INITIAL_SUM):
        # TorchRec starts from a mean over the row, which is rounded.
        chosen &= ~np.isclose(slots["square_sum"], initial, atol=0).all(1)
    if initial or np.any(slots.get("step", 0)):
        chosen |= _read(table, keys)[0].numpy()
    return keys[chosen], {
        name: x[chosen] if np.ndim(x) else x for name, x in slots.items()
    }


def reset_values(table: Table, keys: Any) -> None:
    """Gives rows their initial values, and deletes the rows without moments."""
    state = table.read(keys).state
    table.delete(keys)  # the servers compute the values of missing rows
    if (kept := has_moments(table, state)).any():
        moments = {x: state[x][kept] for x in ("step", *table.slots)}
        table.assign(keys[kept], table.pull(keys[kept], codec="f32"), moments)


def has_moments(table: Table, state: dict[str, Any]) -> Any:
    """Returns for each row, [n], whether any of its slots is not zero."""
    return np.any([state[name].any(1) for name in table.slots], axis=0)


def _read(table: Table, keys: Tensor) -> tuple[Tensor, Tensor]:
    """Returns whether each key has a row, [n], and the values, [n, dim]."""
    batch = table.read(key_array(keys))
    is_stored = batch.state["count"] >= table._limits().admit_after
    return torch.from_numpy(is_stored), torch.from_numpy(batch.values)


def _initial_values(rows: Rows, keys: Tensor) -> Tensor:
    """Reads them from an empty table, as the real one hides some with rows."""
    if rows.table is None:
        return torch.from_numpy(
            rows.target.blank().pull(key_array(keys), codec="f32")
        )
    info = rows.table._core.info
    empty = Link(rows.cluster).create_table(
        rows.target.helper_name("probe"),
        rows.dim,
        init=initializer_of(rows.table),
        seed=info["seed"],
        storage=rows.table.storage,
    )
    try:
        return torch.from_numpy(empty.pull(key_array(keys), codec="f32"))
    finally:
        rows.cluster.drop(empty.name)
