"""The row gradients of several tables of one width, in one matrix."""

from __future__ import annotations

import functools
from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import Tensor

from paramo import _core
from paramo.table import Table
from paramo.torch.tensor import transfer


class PlannedKeys(NamedTuple):
    """The distinct keys of one table, with the plans that route them."""

    keys: Tensor
    table: Table
    plans: _core.KeyPlans
    member: int


class GroupGradient:
    """A backward pass makes it, and a step pushes it as one part. A table gets
    tensors of its own only if the program reads its `grad`.

    Attributes:
        plans: the distinct keys of each member.
        tables: the table that each member's keys were routed for.
        values: float32 [keys of all members, dim].
    """

    def __init__(
        self, plans: _core.KeyPlans, tables: list[Table], values: Tensor
    ) -> None:
        self.plans, self.tables, self.values = plans, tables, values
        self._is_lent = False

    @functools.cached_property
    def bounds(self) -> list[int]:
        """The first row of each member, and then the number of rows."""
        return self.plans.bounds()

    def member(
        self, index: int, device: torch.device
    ) -> tuple[PlannedKeys, Tensor]:
        """Returns its keys and a view of its rows. All rows move to `device`,
        because the other members are usually wanted there too."""
        with torch.inference_mode(False):
            self.values = _moved(self.values, device)
            if self._is_lent:
                self.values, self._is_lent = self.values.clone(), False
            keys = np.frombuffer(self.plans.keys(index), np.int64)
            planned = PlannedKeys(
                torch.from_numpy(keys), self.tables[index], self.plans, index
            )
            start, end = self.bounds[index : index + 2]
            return planned, self.values[start:end]

    def lend(self, host: Tensor) -> Any:
        """Takes `values`, or their download. Returns them as a read-only array,
        which never changes."""
        self._is_lent = host is self.values
        array = host.numpy()
        array.flags.writeable = False
        return array

    def select(self, indices: list[int]) -> GroupGradient:
        """Returns a group of these members, which is a copy unless it has all
        of them in their order."""
        if indices == list(range(len(self.tables))):
            return self
        bounds = self.bounds
        runs: list[list[int]] = []
        for index in indices:
            if runs and runs[-1][1] == bounds[index]:
                runs[-1][1] = bounds[index + 1]
            else:
                runs.append(bounds[index : index + 2])
        return GroupGradient(
            self.plans.select(indices),
            [self.tables[index] for index in indices],
            torch.cat([self.values[start:end] for start, end in runs]),
        )

    def plus(
        self, earlier: GroupGradient, partners: list[int]
    ) -> GroupGradient:
        """Adds member i of `earlier` to its own member `partners[i]`."""
        plans, places = earlier.plans.unite(partners, self.plans)
        device, count = self.values.device, len(earlier.values)
        host = torch.from_numpy(np.frombuffer(places, np.int64))
        [rows] = transfer.upload_all([host], device)
        total = self.values.new_zeros(plans.bounds()[-1], self.values.shape[1])
        # One at a time, because a device adds equal indices in any order.
        total.index_add_(0, rows[:count], _moved(earlier.values, device))
        total.index_add_(0, rows[count:], self.values)
        return GroupGradient(plans, self.tables, total)


# A group, and the index of one table's member in it.
Share = tuple[GroupGradient, int]


def by_group(shares: Sequence[Share | None]) -> dict[GroupGradient, list[int]]:
    """Returns the positions of each group's shares, in its members' order."""
    found: dict[GroupGradient, dict[int, int]] = {x[0]: {} for x in shares if x}
    for position, share in enumerate(shares):
        if share:
            found[share[0]][share[1]] = position
    return {x: [own[i] for i in sorted(own)] for x, own in found.items()}


def _moved(values: Tensor, device: torch.device) -> Tensor:
    if values.device == device:
        return values
    return transfer.upload_all([transfer.download(values)], device)[0]
