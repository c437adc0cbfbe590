"""The distinct keys of a batch in all its tables, and their rows."""

from __future__ import annotations

from collections.abc import Container, Sequence
from typing import Any

import numpy as np
import torch
from torch import Tensor

from paramo import _core
from paramo.cluster import Cluster
from paramo.internal import Link
from paramo.table import Table
from paramo.torch.step.calls import Call, Integers
from paramo.torch.table.rows import Rows

# One lookup: a module's table, the table that it reads now, and the ids.
Wanted = tuple[Rows, Table, Integers | _core.TableCall]


class Lookups:
    """Lookups that are planned in one native call and pulled into one buffer.
    Those of one table share a plan, so each key is pulled once.

    Args:
        on_thread: plans them in the background.
        keep: if not 0, announces the keys as `Cluster.announce` does.

    Attributes:
        tables: each module's table, with the table that it reads.
        refetched: for each table of the early pull, about what share of its
            rows the later pull transfers. It is 1 until they have arrived.
    """

    def __init__(
        self,
        cluster: Cluster,
        wanted: Sequence[Wanted],
        on_thread: bool = False,
        keep: int = 0,
    ) -> None:
        self.arrived = False
        self.refetched: dict[Rows, float] = {}
        self._early: list[Rows] = []
        distinct = {(rows, x._core): (rows, x) for rows, x, _ in wanted}
        self.tables = list(distinct.values())
        items = [
            ids if type(ids) is _core.TableCall else (x._core, rows.number, ids)
            for rows, x, ids in wanted
        ]
        self._core = _core.Lookups(Link(cluster).native, items, on_thread, keep)

    def pull_early(self, cluster: Cluster, skipped: Container[Rows]) -> None:
        """Pulls the rows in the background, so that the pull of `part`
        transfers only those that have changed since."""
        tables = enumerate(self.tables)
        if chosen := {i: x for i, (x, _) in tables if x not in skipped}:
            self._early = list(chosen.values())
            self.refetched = dict.fromkeys(self._early, 1.0)
            self._core.pull_early(Link(cluster).native, list(chosen))

    def part(self) -> Any:
        """Returns its share of one pull. Call `receive` after that pull."""
        return None, self._core, None

    def receive(self) -> None:
        if self.arrived:
            return
        if self._early:
            shares = self._core.refetched()
            self.refetched.update(zip(self._early, shares, strict=False))
        own = [rows.local for rows, _ in self.tables]
        indices = [i for i, x in enumerate(own) if x.staged or x.pending]
        if pads := [
            (i, x.padding[0], x.padding[1].float().numpy(force=True))
            for i, x in enumerate(own)
            if x.padding and not (x.staged or x.pending)
        ]:
            indices += self._core.find_other_rows(pads)
        for index in indices:
            self.tables[index][0].overlay(self.keys(index), self.values(index))
        self.arrived = True

    def serve(self, calls: Sequence[Call]) -> list[int]:
        """Gives the rows that have arrived to the calls with the same ids.

        Returns the index of each call's lookup, or -1 if it has none.
        """
        found = self._core.serve([call.arguments for call in calls])
        for call, index in zip(calls, found, strict=True):
            call.is_pulled = index >= 0
            call.lookups = self if index >= 0 else None
        return found

    def keys(self, index: int) -> Tensor:
        """Returns [u], for this index in `tables`."""
        return torch.from_numpy(np.frombuffer(self._core.keys(index), np.int64))

    def values(self, index: int) -> Tensor:
        """Returns their rows, [u, dim], once the pull has started."""
        buffer, first, count = self._core.rows(index)
        floats = np.frombuffer(buffer, np.float32)[first : first + count]
        return torch.from_numpy(floats.reshape(-1, self.tables[index][0].dim))
