"""Adds rows to the pretrained rows in files, or leaves out the last ones."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator
from typing import Any

import numpy as np
import torch
from torch import Tensor

from paramo.cluster import Cluster
from paramo.table import Table
from paramo.torch.table.initial.row_files import RowFiles

_PIECE_BYTES = 4 << 20


@dataclasses.dataclass(frozen=True)
class ResizedFiles:
    """Has the methods of `RowFiles`.

    Attributes:
        added: the rows after those of `files`, in float32 and on the CPU. With
            None, each is the mean of the earlier rows.
    """

    files: RowFiles | ResizedFiles
    shape: tuple[int, int]
    added: Tensor | None

    def check_unchanged(self) -> None:
        self.files.check_unchanged()

    def read(self, dtype: torch.dtype) -> Tensor:
        kept = self.files.read(dtype)[: self.shape[0]]
        added = self.added
        if added is None:
            mean = kept.mean(0, dtype=torch.float32)
            added = mean.expand(self.shape[0] - len(kept), -1)
        return torch.cat([kept, added.to(dtype)])

    def load(self, cluster: Cluster, table: Table) -> None:
        self.files.load(cluster, table)
        old, new = self.files.shape[0], self.shape[0]
        for keys in self._pieces(new, old):
            table.delete(keys)
        if new <= old:
            return
        added = self._added_to(table)
        # A repeated load must not count as training.
        state = {"step": 0, "count": max(table._limits().admit_after, 1)}
        for keys in self._pieces(old, new):
            table.assign(keys, added[keys - old], state)

    def _added_to(self, table: Table) -> Any:
        """Reads the earlier rows from the table, which has just got them."""
        if self.added is not None:
            return self.added.numpy()
        count, dim = self.files.shape
        total = np.zeros(dim)
        for keys in self._pieces(0, count):
            total += table.pull(keys, codec="f32").sum(0, dtype=np.float64)
        mean = (total / count).astype(np.float32)
        return np.broadcast_to(mean, (self.shape[0] - count, dim))

    def _pieces(self, first: int, end: int) -> Iterator[Any]:
        size = max(_PIECE_BYTES // (4 * self.shape[1]), 1)
        for start in range(first, end, size):
            yield np.arange(start, min(start + size, end), dtype=np.uint64)
