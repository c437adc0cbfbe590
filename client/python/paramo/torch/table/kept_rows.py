"""Keeps the rows of a matrix product for the next one."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor

from paramo import _core
from paramo.arrays import Rows as RowArray
from paramo.table import Table
from paramo.torch.table.rules.translate import key_array

# The check pulls a row from each shard. Pulling fewer bytes, or fewer rows for
# each shard, costs about as much.
_BYTES_MIN = 256 << 10
_ROWS_PER_SHARD_MIN = 16


class _Copy(NamedTuple):
    table: Table
    padding: object
    keys: range
    versions: list[_core.RowVersions]  # by shard, from before the pull
    rows: RowArray  # a tensor would remember the inference mode


class KeptRows:
    """Holds at most one range of a table's rows, on the CPU.

    Every change of a row advances its shard's log. The rows of a shard are used
    only while it reports the position that it had before they were pulled, so
    they equal the result of a pull. Any thread may use this object.
    """

    def __init__(self) -> None:
        self._copy: _Copy | None = None

    @staticmethod
    def gains(count: int, dim: int, shards: int) -> bool:
        """Returns whether the check costs less than a pull of `count` rows."""
        is_large = 4 * count * dim >= _BYTES_MIN
        return is_large and count >= _ROWS_PER_SHARD_MIN * shards

    def read(
        self,
        table: Table,
        padding: object,
        keys: Tensor,
        pull: Callable[[Tensor], Tensor],
    ) -> Tensor:
        """Returns `pull(keys)`, [n, dim], which the caller must not change.

        Args:
            table: what `pull` reads.
            padding: what `pull` puts in place of the padding row.
            keys: [n], consecutive.
        """
        span = range(int(keys[0]), int(keys[-1]) + 1)
        versions = table._fetch_versions()
        if (
            (copy := self._copy)
            and copy.table is table
            and copy.padding is padding
            and copy.keys == span
            and (changed := _find_changed(copy, versions)).mean() <= 0.5
        ):
            rows = _update(copy, changed, keys, pull)
        else:
            self._copy = copy = None  # frees the old rows before the pull
            rows = pull(keys).numpy()
        self._copy = _Copy(table, padding, span, versions, rows)
        return torch.from_numpy(rows)

    def clear(self) -> None:
        self._copy = None


def _find_changed(
    copy: _Copy, versions: list[_core.RowVersions]
) -> NDArray[np.bool_]:
    """Returns a mask over the shards."""
    pairs = zip(copy.versions, versions, strict=True)
    return np.array([not old.matches(new) for old, new in pairs])


def _update(
    copy: _Copy,
    changed: NDArray[np.bool_],
    keys: Tensor,
    pull: Callable[[Tensor], Tensor],
) -> RowArray:
    """Returns the rows of `copy`, with those of changed shards pulled again.

    The heartbeat of a run without a job changes a few shards every second.
    """
    if not changed.any():
        return copy.rows
    table_id = copy.table._core.info["id"]
    shards = _core.shards_of_keys(table_id, key_array(keys), len(changed))
    at = np.flatnonzero(changed[np.frombuffer(shards, np.uint32)])
    pulled = pull(keys[torch.from_numpy(at)]).numpy()
    if pulled.tobytes() == copy.rows[at].tobytes():
        return copy.rows
    rows = copy.rows.copy()  # another thread may be reading them
    rows[at] = pulled
    return rows
