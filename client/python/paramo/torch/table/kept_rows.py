"""Keeps the rows of a matrix product for the next one."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

import torch
from torch import Tensor

from paramo import _core
from paramo.arrays import Rows as RowArray
from paramo.table import Table

# The check pulls a row from each shard. Pulling fewer bytes, or fewer rows for
# each shard, costs about as much.
_BYTES_MIN = 256 << 10
_ROWS_PER_SHARD_MIN = 16


class _Copy(NamedTuple):
    table: Table
    padding: object
    keys: range
    versions: _core.RowVersions  # from before the rows were pulled
    rows: RowArray  # a tensor would remember the inference mode


class KeptRows:
    """Holds at most one range of a table's rows, on the CPU.

    Every change of a row advances its shard's log. The copy is used only while
    all shards report the positions that they had before it was pulled, so it
    equals the result of a pull. Any thread may use this object.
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
            and copy.versions.matches(versions)
        ):
            return torch.from_numpy(copy.rows)
        self._copy = copy = None  # frees the old rows before the pull
        rows = pull(keys)
        self._copy = _Copy(table, padding, span, versions, rows.numpy())
        return rows

    def clear(self) -> None:
        self._copy = None
