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

    Args:
        on_thread: plans them in the background.
        keep: if not 0, announces the keys as `Cluster.announce` does.

    Attributes:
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
        self._core = _core.Lookups(
            Link(cluster).native,
            [x.table._core for x in wanted],
            [x.ids for x in wanted],
            on_thread,
            keep,
        )

    def pull_early(self, cluster: Cluster, skipped: Container[Rows]) -> None:
        """Pulls the rows in the background, so that the pull of `part`
        transfers only those that have changed since."""
        tables = enumerate(x.rows for x in self.wanted)
        if chosen := {i: rows for i, rows in tables if rows not in skipped}:
            self._early = list(chosen.values())
            self.refetched = dict.fromkeys(self._early, 1.0)
            self._core.pull_early(Link(cluster).native, list(chosen))

    def part(self) -> Any:
        """Returns its share of one pull. Call `receive` after that pull."""
        return None, self._core, None

    @functools.cached_property
    def members(self) -> list[Lookup]:
        """In the order of `wanted`; available once the pull has started."""
        plans, key_bytes, buffer = self._core.layout()
        keys = np.frombuffer(key_bytes, np.int64)
        block = _Block(self._core, np.frombuffer(buffer, np.float32))
        members, first_key, first_id, first_float = [], 0, 0, 0
        for wanted, (plan, count) in zip(self.wanted, plans, strict=True):
            own = keys[first_key : first_key + count]
            members.append(
                Lookup(wanted, plan, own, block, first_id, first_float)
            )
            first_key += count
            first_id += len(wanted.ids)
            first_float += count * wanted.rows.dim
        return members

    def receive(self) -> None:
        if self._early and not self.arrived:
            shares = self._core.refetched()
            self.refetched.update(zip(self._early, shares, strict=False))
        for lookup in () if self.arrived else self.members:
            if lookup.rows.local.staged or lookup.rows.local.padding:
                lookup.rows.overlay(lookup.keys, lookup.values)
        self.arrived = True


class _Block:
    """The rows of all members of a `Lookups`, and their copies on devices."""

    def __init__(self, core: _core.Lookups, floats: Any) -> None:
        self._core, self.floats = core, floats
        self._copies: dict[torch.device, tuple[Tensor, Tensor]] = {}

    def on(self, device: torch.device) -> tuple[Tensor, Tensor]:
        if device not in self._copies:
            arrays = self.floats, np.frombuffer(self._core.inverse(), np.int32)
            with torch.inference_mode(False):  # a backward pass may use them
                floats, inverse = transfer.upload_all(
                    [torch.from_numpy(x) for x in arrays], device
                )
                self._copies[device] = floats, inverse.long()
        return self._copies[device]


class Lookup:
    """One member of a `Lookups`.

    Attributes:
        key_array: [u] distinct keys, in the order in which they are sent.
        array: their rows, [u, dim] float32; valid once they have arrived.
    """

    def __init__(
        self,
        wanted: Wanted,
        plan: _core.KeyPlan,
        keys: Integers,
        block: _Block,
        first_id: int,
        first_float: int,
    ) -> None:
        self.rows, self.table, self.plan = wanted.rows, wanted.table, plan
        self.key_array, self._block = keys, block
        dim = wanted.rows.dim
        self._ids = slice(first_id, first_id + len(wanted.ids))
        self._floats = slice(first_float, first_float + len(keys) * dim)
        self.array = block.floats[self._floats].reshape(-1, dim)

    @property
    def keys(self) -> Tensor:
        return torch.from_numpy(self.key_array)

    @property
    def values(self) -> Tensor:
        return torch.from_numpy(self.array)

    def planned(self) -> PlannedKeys:
        return PlannedKeys(self.keys, self.table, self.plan)

    def on(self, device: torch.device) -> tuple[Tensor, Tensor]:
        """Returns the rows, and each id's index in them, on `device`.

        The first call uploads those of all members.
        """
        floats, inverse = self._block.on(device)
        return floats[self._floats].view(self.array.shape), inverse[self._ids]
