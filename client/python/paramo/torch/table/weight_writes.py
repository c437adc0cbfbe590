"""Marks a table while an operator on its weight changes several rows."""

from __future__ import annotations

import zlib
from typing import NamedTuple

from torch import Tensor

from paramo.errors import ParamoError
from paramo.table import Table
from paramo.torch.table.marks import WriteCheck, operator_seed
from paramo.torch.table.role import Role
from paramo.torch.table.rules.translate import array, key_array

_MARKED_REPEATS_MAX = 4


class Result(NamedTuple):
    """Holds an operator's result, including the rows that have not changed."""

    operator: object
    keys: Tensor  # [n]
    rows: Tensor  # [n, dim]

    def checksum(self) -> int:
        keys = self.keys.cpu()
        rows = self.rows.detach().cpu().float()
        of_keys = zlib.crc32(keys.contiguous().numpy().data)
        return zlib.crc32(rows.contiguous().numpy().data, of_keys)


class WeightWrites:
    """Writes the results of operators to one table.

    An operator that runs in every step, such as a clamp, is part of training.
    Only that operator's first calls get a mark, because a restart cannot repeat
    such a call, and because a mark takes two requests to the coordinator.

    Attributes:
        steps: counts this process's steps of the table.
    """

    def __init__(self, check: WriteCheck) -> None:
        self._check = check
        self.steps = 0
        # Each operator's last step, and its calls in consecutive steps.
        self._calls: dict[object, tuple[int, int]] = {}
        self._unusual_at = -1

    def has_unusual(self) -> bool:
        """Whether a write that the steps do not repeat is the last change."""
        return self._unusual_at == self.steps

    def assign(
        self,
        role: Role,
        table: Table,
        keys: Tensor,
        values: Tensor,
        result: Result,
    ) -> None:
        """Writes the rows of `result` that differ from the table's rows."""
        is_usual = self._count_repeat(result.operator)
        if not is_usual:
            role.before_write()
            self._unusual_at = self.steps
        is_marked = len(keys) > 1 and not is_usual
        if not (is_marked or self._check.knows_marks()):
            table.assign(key_array(keys), array(values))
            return
        seed = operator_seed(result.checksum())
        with self._check.loading(table.name, seed) as mark:
            if is_marked:
                mark.begin()
            try:
                table.assign(key_array(keys), array(values))
            except ParamoError as error:
                if error.applied == "no":
                    mark.cancel()
                raise

    def _count_repeat(self, operator: object) -> bool:
        """Returns whether the operator has become part of training."""
        step, calls = self._calls.get(operator, (0, 0))
        calls = calls + 1 if self.steps - step <= 1 else 1
        self._calls[operator] = self.steps, calls
        return calls > _MARKED_REPEATS_MAX
