"""Keeps the order in which max_rows drops rows, across loads and copies.

A loaded table can be above its limit on some shards. Without the order, these
would drop rows by key, whether they were recently trained or not.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import numpy as np
import torch
from torch import Tensor

from paramo import _core
from paramo.row_state import RowBatch, State
from paramo.table import Table
from paramo.torch.table.rules.translate import key_array

_GROUPS = 16  # of loaded rows, whose times are a second apart


def newest_first(table: Table, keys: Tensor) -> Tensor:
    """Sorts `keys`, [n], by their last update, and then by their counts."""
    state = table.read(key_array(keys)).state
    order = np.lexsort((state["count"], state["last_use"]))
    return keys[torch.from_numpy(order).flip(0)]


def scan_for_copy(old: Table, new: Table) -> Iterator[RowBatch]:
    """Yields the rows of `old` with their state, in the order to assign them.

    Rows of the same second are dropped in that order. An uploaded row has one
    update, so those go first.
    """
    if not new._limits().max_rows:
        yield from old.scan(state=True)
        return
    for wants_single in (True, False):
        for keys, values, state in old.scan(state=True):
            rows = (state["count"] <= 1) == wants_single
            chosen = {name: x[rows] for name, x in state.items()}
            yield RowBatch(keys[rows], values[rows], chosen)


def kept_counters(table: Table, keys: Tensor) -> dict[str, Any]:
    """Returns the state for an assign that does not count as training."""
    return counters_of(table, table.read(key_array(keys)).state)


def counters_of(table: Table, state: State) -> dict[str, Any]:
    """As `kept_counters`. A count below admit_after would remove the row."""
    return {
        "step": state["step"],
        "count": np.maximum(state["count"], table._limits().admit_after),
        "last_use": state["last_use"],
    }


def loaded_counters(
    table: Table, keys: Tensor, saved: Tensor
) -> dict[str, Any]:
    """Returns the state for an assign that gives `keys` the saved order.

    Args:
        keys: [n], ascending. Those that `saved` lacks count as the newest.
        saved: [m], a result of `newest_first`.
    """
    ages = torch.zeros_like(keys)
    is_loaded = torch.isin(saved, keys)
    places = torch.arange(len(saved), device="cpu")[is_loaded]
    ages[torch.searchsorted(keys, saved[is_loaded])] = (
        places * _GROUPS // max(len(saved), 1)
    )
    if expiry := table._limits().expire_after:
        ages.clamp_(max=expiry // _GROUPS)
    last_use = _core.fetch_row_date(table._cluster._core) - ages.numpy()
    return kept_counters(table, keys) | {"last_use": last_use}
