"""The distinct keys of a batch in all its tables, and their rows."""

from __future__ import annotations

import functools
from collections.abc import Container, Sequence
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import Tensor

from paramo import _core
from paramo.cluster import Cluster
from paramo.internal import Link
from paramo.table import Table
from paramo.torch.step.inputs import Integers
from paramo.torch.table.pusher import PlannedKeys
from paramo.torch.table.rows import Rows
from paramo.torch.tensor import transfer


class Wanted(NamedTuple):
    """The ids of one lookup; `table` is what `rows` read at that time."""

    rows: Rows
    table: Table
    ids: Integers


class Lookups:
    """Lookups that are planned in one native call and pulled into one buffer.
    Those of one table share a plan, so each key is pulled once.

    Args:
        on_thread: plans them in the background.
        keep: if not 0, announces the keys as `Cluster.announce` does.

    Attributes:
        starts: where the ids of each of `wanted` start among its table's.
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
        self.wanted, self.arrived = wanted, False
        self.refetched: dict[Rows, float] = {}
        self._early: list[Rows] = []
        self.starts: list[int] = []
        self._id_counts: dict[tuple[Rows, Table], int] = {}
        calls: dict[tuple[Rows, Table], list[Integers]] = {}
        for rows, table, ids in wanted:
            self.starts.append(self._id_counts.get((rows, table), 0))
            self._id_counts[rows, table] = self.starts[-1] + len(ids)
            calls.setdefault((rows, table), []).append(ids)
        self._core = _core.Lookups(
            Link(cluster).native,
            [table._core for _, table in calls],
            [np.concatenate(x) if len(x) > 1 else x[0] for x in calls.values()],
            on_thread,
            keep,
        )

    def pull_early(self, cluster: Cluster, skipped: Container[Rows]) -> None:
        """Pulls the rows in the background, so that the pull of `part`
        transfers only those that have changed since."""
        tables = enumerate(rows for rows, _ in self._id_counts)
        if chosen := {i: rows for i, rows in tables if rows not in skipped}:
            self._early = list(chosen.values())
            self.refetched = dict.fromkeys(self._early, 1.0)
            self._core.pull_early(Link(cluster).native, list(chosen))

    def part(self) -> Any:
        """Returns its share of one pull. Call `receive` after that pull."""
        return None, self._core, None

    @functools.cached_property
    def members(self) -> list[Lookup]:
        """For each of `wanted`, the lookup of its table. Read it only once the
        pull has started; without a pull, all rows are zero."""
        plans, key_bytes, buffer = self._core.layout()
        keys = np.frombuffer(key_bytes, np.int64)
        if buffer is None:
            dims = (rows.dim for rows, _ in self._id_counts)
            size = sum(x * n for x, (_, n) in zip(dims, plans, strict=True))
            buffer = np.zeros(size, np.float32)
        block = _Block(self._core, np.frombuffer(buffer, np.float32))
        found, first_key, first_id, first_float = {}, 0, 0, 0
        for (rows, table), (plan, count) in zip(
            self._id_counts, plans, strict=True
        ):
            own = keys[first_key : first_key + count]
            ids = slice(first_id, first_id + self._id_counts[rows, table])
            found[rows, table] = Lookup(
                rows, table, plan, own, block, ids, first_float
            )
            first_key, first_id = first_key + count, ids.stop
            first_float += count * rows.dim
        return [found[x.rows, x.table] for x in self.wanted]

    def receive(self) -> None:
        if self._early and not self.arrived:
            shares = self._core.refetched()
            self.refetched.update(zip(self._early, shares, strict=False))
        for lookup in () if self.arrived else dict.fromkeys(self.members):
            local = lookup.rows.local
            if local.staged or local.padding or local.pending:
                lookup.rows.overlay(lookup.keys, lookup.values)
        self.arrived = True


class _Block:
    """The rows of all members of a `Lookups`, and their copies on devices."""

    def __init__(self, core: _core.Lookups, floats: Any) -> None:
        self._core, self.floats = core, floats
        self._copies: dict[torch.device, Tensor] = {}

    @functools.cached_property
    def inverse(self) -> Any:
        return np.frombuffer(self._core.inverse(), np.uint32)

    def on(self, device: torch.device) -> Tensor:
        if device not in self._copies:
            with torch.inference_mode(False):  # a backward pass may use them
                host = torch.from_numpy(self.floats)
                [self._copies[device]] = transfer.upload_all([host], device)
        return self._copies[device]


class Lookup:
    """One table's share of a `Lookups`.

    Attributes:
        id_count: of all its calls.
        key_array: [u] distinct keys, in the order in which they are sent.
        array: their rows, [u, dim] float32; valid once they have arrived.
    """

    def __init__(
        self,
        rows: Rows,
        table: Table,
        plan: _core.KeyPlan,
        keys: Integers,
        block: _Block,
        ids: slice,
        first_float: int,
    ) -> None:
        self.rows, self.table, self.plan = rows, table, plan
        self.key_array, self._block = keys, block
        self._ids = ids
        self.id_count: int = ids.stop - ids.start
        self._floats = slice(first_float, first_float + len(keys) * rows.dim)
        self.array = block.floats[self._floats].reshape(-1, rows.dim)

    @property
    def inverse(self) -> Any:
        """For each id, the index of its key."""
        return self._block.inverse[self._ids]

    @property
    def keys(self) -> Tensor:
        return torch.from_numpy(self.key_array)

    @property
    def values(self) -> Tensor:
        return torch.from_numpy(self.array)

    def planned(self) -> PlannedKeys:
        return PlannedKeys(self.keys, self.table, self.plan)

    def on(self, device: torch.device) -> Tensor:
        """Returns the rows there. The first call uploads all tables' rows."""
        return self._block.on(device)[self._floats].view(self.array.shape)
