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
    """Holds a group's gradients from the backward pass until the push.

    A step pushes the whole matrix as one part. A table gets tensors of its own
    only if the program reads the table's `grad`.

    Attributes:
        plans: the distinct keys of each member.
        tables: the table that each member's keys were routed for.
        values: float32 [keys of all members, dim].
    """

    def __init__(
        self, plans: _core.KeyPlans, tables: list[Table], values: Tensor
    ) -> None:
        self.plans = plans
        self.tables = tables
        self.values = values
        self._is_lent = False

    @functools.cached_property
    def bounds(self) -> list[int]:
        """The first row of each member, and then the number of rows."""
        return self.plans.bounds()

    def member(
        self, index: int, device: torch.device
    ) -> tuple[PlannedKeys, Tensor]:
        """Returns one member's keys, and a view of that member's rows.

        The whole matrix moves to `device`, because the caller usually wants the
        other members there too.
        """
        with torch.inference_mode(False):
            self.values = _moved(self.values, device)
            if self._is_lent:
                self.values = self.values.clone()
                self._is_lent = False
            keys = np.frombuffer(self.plans.keys(index), np.int64)
            planned = PlannedKeys(
                torch.from_numpy(keys), self.tables[index], self.plans, index
            )
            start, end = self.bounds[index : index + 2]
            return planned, self.values[start:end]

    def lend(self, host: Tensor) -> Any:
        """Returns `host` as a read-only array whose contents never change.

        `host` is either `values` or a download of `values`.
        """
        self._is_lent = host is self.values
        array = host.numpy()
        array.flags.writeable = False
        return array

    def select(self, indices: list[int]) -> GroupGradient:
        """Returns a group of these members. The result is a copy, unless
        `indices` lists all members in their order."""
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
        """Returns a new group, in which member i of `earlier` is added to
        member `partners[i]` of this group."""
        plans, places = earlier.plans.unite(partners, self.plans)
        device = self.values.device
        count = len(earlier.values)
        host = torch.from_numpy(np.frombuffer(places, np.int64))
        [rows] = transfer.upload_all([host], device)
        total = self.values.new_zeros(plans.bounds()[-1], self.values.shape[1])
        # Two calls, because a device adds equal indices in any order.
        total.index_add_(0, rows[:count], _moved(earlier.values, device))
        total.index_add_(0, rows[count:], self.values)
        return GroupGradient(plans, self.tables, total)


# A group, and the index of one table's member in that group.
Share = tuple[GroupGradient, int]


def by_group(shares: Sequence[Share | None]) -> dict[GroupGradient, list[int]]:
    """Maps each group to its positions in `shares`, in the order of the group's
    members."""
    found: dict[GroupGradient, dict[int, int]] = {x[0]: {} for x in shares if x}
    for position, share in enumerate(shares):
        if share:
            found[share[0]][share[1]] = position
    return {x: [own[i] for i in sorted(own)] for x, own in found.items()}


def _moved(values: Tensor, device: torch.device) -> Tensor:
    if values.device == device:
        return values
    return transfer.upload_all([transfer.download(values)], device)[0]
