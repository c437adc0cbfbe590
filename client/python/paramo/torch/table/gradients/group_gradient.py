"""The row gradients of several tables of one width, in one matrix."""

from __future__ import annotations

import functools
import itertools
from collections.abc import Sequence

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor

from paramo import _core
from paramo.table import Table
from paramo.torch.tensor import transfer
from paramo.torch.tensor.row_storage import RowStorage


class GroupGradient:
    """Holds a batch's sums from the backward pass until the push.

    Each table's `grad` is a view of the matrix, and a step pushes the whole
    matrix by the plans of the lookups.

    Attributes:
        plans: the distinct keys of each member.
        tables: the table that each member's keys were routed for.
        values: float32 [keys of all members, dim].
    """

    _members: Sequence[Tensor] | None = None
    _is_lent = False
    _is_placed = False  # a `grad` relies on the device

    def __init__(
        self, plans: _core.KeyPlans, tables: list[Table], values: Tensor
    ) -> None:
        self.plans = plans
        self.tables = tables
        self.values = values

    @functools.cached_property
    def bounds(self) -> list[int]:
        """The first row of each member, and then the number of rows."""
        return self.plans.bounds()

    @functools.cached_property
    def highest(self) -> list[int]:
        """The highest unsigned key of each member."""
        return self.plans.highest()

    def keys(self, index: int) -> Tensor:
        with torch.inference_mode(False):
            keys = np.frombuffer(self.plans.keys(index), np.int64)
            return torch.from_numpy(keys)

    def member(self, index: int) -> Tensor:
        """Returns a view of one member's rows, which the caller may change."""
        if self._members is None:
            with torch.inference_mode(False):
                if self._is_lent:
                    self.replace(self.values.clone())
                sizes = [b - a for a, b in itertools.pairwise(self.bounds)]
                self._members = self.values.split_with_sizes(sizes)
        return self._members[index]

    def replace(self, values: Tensor) -> None:
        self.values = values
        self._members = None
        self._is_lent = False

    def move(self, device: torch.device) -> bool:
        """Moves the whole matrix at the first call, because the other members
        are usually wanted there too. Returns whether it is on `device`."""
        if not self._is_placed and self.values.device != device:
            with torch.inference_mode(False):
                self.replace(_moved(self.values, device))
        self._is_placed = True
        return self.values.device == device

    def lend(self, host: Tensor) -> npt.NDArray[np.float32]:
        """Returns `host` as a read-only array whose contents never change.

        `host` is either `values` or a download of `values`.
        """
        if host is self.values:
            self._is_lent = True
            self._members = None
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
        chosen = GroupGradient(
            self.plans.select(indices),
            [self.tables[index] for index in indices],
            torch.cat([self.values[start:end] for start, end in runs]),
        )
        chosen._is_placed = self._is_placed
        return chosen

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


def by_group(
    members: Sequence[RowStorage | None],
) -> dict[GroupGradient, list[int]]:
    """Maps each group to its positions in `members`, in the group's order."""
    found: dict[GroupGradient, dict[int, int]] = {
        x.group: {} for x in members if x
    }
    for position, member in enumerate(members):
        if member:
            found[member.group][member.index] = position
    return {x: [own[i] for i in sorted(own)] for x, own in found.items()}


def _moved(values: Tensor, device: torch.device) -> Tensor:
    if values.device == device:
        return values
    return transfer.upload_all([transfer.download(values)], device)[0]
