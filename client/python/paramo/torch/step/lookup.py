"""The distinct keys of a batch in all its tables, and their rows."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

import numpy as np
import torch
from torch import Tensor

from paramo import _core
from paramo.table import Table
from paramo.torch.step.calls import Call
from paramo.torch.table.rows import Rows


def distinct_tables(lookups: Iterable[tuple[Rows, Table]]) -> list[Rows]:
    """Takes each lookup's table with the table that it reads now. Returns them
    in the order of the native `Lookups`."""
    pairs = [(rows, table._core) for rows, table in lookups]
    return [rows for rows, _ in dict.fromkeys(pairs)]


class Lookups:
    """Lookups that are planned in one native call and pulled into one buffer.
    Those of one table share a plan, so each key is pulled once.

    Args:
        tables: the result of `distinct_tables`.
    """

    def __init__(self, native: _core.Lookups, tables: list[Rows]) -> None:
        self.native = native
        self.tables = tables
        self.arrived = False

    def part(self) -> Any:
        """Returns its share of one pull. Call `receive` after that pull."""
        return None, self.native, None

    def receive(self) -> None:
        if self.arrived:
            return
        if own := {
            i: x
            for i, rows in enumerate(self.tables)
            if (x := rows.local).staged or x.pending or x.padding
        }:
            indices = [i for i, x in own.items() if x.staged or x.pending]
            indices += self.native.find_other_rows(
                [
                    (i, x.padding[0], x.padding[1].float().numpy(force=True))
                    for i, x in own.items()
                    if x.padding and not (x.staged or x.pending)
                ]
            )
            for i in indices:
                self.tables[i].overlay(self._keys(i), self._values(i))
        self.arrived = True

    def serve(self, calls: Sequence[Call]) -> list[int]:
        """Gives the rows that have arrived to the calls with the same ids.

        Returns the index of each call's lookup, or -1 if it has none.
        """
        found = self.native.serve([call.arguments for call in calls])
        for call, index in zip(calls, found, strict=True):
            if index >= 0:
                call.lookups = self
        return found

    def _keys(self, index: int) -> Tensor:
        keys = np.frombuffer(self.native.keys(index), np.int64)
        return torch.from_numpy(keys)

    def _values(self, index: int) -> Tensor:
        buffer, first, count = self.native.rows(index)
        floats = np.frombuffer(buffer, np.float32)[first : first + count]
        return torch.from_numpy(floats.reshape(-1, self.tables[index].dim))
