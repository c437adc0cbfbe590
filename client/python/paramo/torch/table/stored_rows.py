"""Reads a table's stored rows in the order of their signed keys.

A scan yields the rows shard by shard. Listing the keys first lets the rows
arrive in their final order, and lets a caller skip those that it does not need.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor

from paramo.row_state import RowBatch
from paramo.table import Table
from paramo.torch.table.rules.translate import key_array

_BATCH_BYTES = 4 << 20  # of one read, which has its own deadline


def list_keys(table: Table, count_max: float = math.inf) -> Tensor | None:
    """Returns all keys, [n] int64, ascending, or None if there are too many."""
    parts = [np.empty(0, np.uint64)]
    for part in table._scan_keys():
        parts.append(part)
        if (count_max := count_max - len(part)) < 0:
            return None
    keys = np.concatenate(parts)
    if (keys < len(keys)).all():  # a scan yields no key twice
        return torch.arange(len(keys), device="cpu")
    # This kind of sort merges the ascending runs of the shards.
    return torch.from_numpy(np.sort(keys.view(np.int64), kind="stable"))


def list_others(table: Table, keys: Tensor) -> Iterator[NDArray[np.uint64]]:
    """Yields batches of the stored keys that `keys`, [n], ascending, lacks."""
    known = keys.numpy()
    for listed in table._scan_keys():
        others = listed[~_is_among(listed.view(np.int64), known)]
        if len(others):
            yield others


def read_batches(
    table: Table, keys: Tensor, with_slots: bool = False
) -> Iterator[tuple[slice, RowBatch]]:
    """Yields consecutive parts of `keys`, [n], with the rows of each part."""
    floats = table.dim + with_slots * sum(table.slots.values())
    size = max(_BATCH_BYTES // (4 * floats), 1)
    unsigned = key_array(keys)
    for first in range(0, len(keys), size):
        part = slice(first, first + size)
        yield part, table._read(unsigned[part], with_slots)


def read_values(table: Table, keys: Tensor) -> tuple[Tensor, Tensor]:
    """Returns the values, [n, dim], and whether each key is stored, [n]."""
    values = np.empty((len(keys), table.dim), np.float32)
    is_stored = np.empty(len(keys), np.bool_)
    for part, batch in read_batches(table, keys):
        values[part] = batch.values
        is_stored[part] = batch.state["count"] > 0
    return torch.from_numpy(values), torch.from_numpy(is_stored)


def read_moments(table: Table, keys: Tensor) -> dict[str, NDArray[Any]]:
    """Returns "keys", "step" and the slots of the rows that are stored."""
    moments: dict[str, NDArray[Any]] = {
        "keys": keys.numpy(),
        "step": np.empty(len(keys), np.int64),
    }
    for name, width in table.slots.items():
        moments[name] = np.empty((len(keys), width), np.float32)
    is_stored = np.empty(len(keys), np.bool_)
    for part, batch in read_batches(table, keys, with_slots=True):
        for name in "step", *table.slots:
            moments[name][part] = batch.state[name]
        is_stored[part] = batch.state["count"] > 0
    if is_stored.all():
        return moments
    return {name: x[is_stored] for name, x in moments.items()}


def has_exactly(table: Table, keys: Tensor, values: Tensor) -> bool:
    """Whether the table stores only these rows, which are sorted by key."""
    for part, batch in read_batches(table, keys):
        if not values[part].equal(torch.from_numpy(batch.values)):
            return False
    stored = list_keys(table, len(keys))
    return stored is not None and np.array_equal(stored.numpy(), keys.numpy())


def _is_among(
    wanted: NDArray[np.int64], keys: NDArray[np.int64]
) -> NDArray[np.bool_]:
    """Returns a mask over `wanted`, [m]. The `keys`, [n], ascend."""
    if not len(keys):
        return np.zeros(len(wanted), np.bool_)
    # The keys of a dense table are their own indices.
    found: NDArray[np.bool_] = keys.take(wanted, mode="clip") == wanted
    if not found.all():
        at = np.searchsorted(keys, wanted)
        found = keys.take(at, mode="clip") == wanted
    return found
