"""The tables that a `DistributedOptimizer` drives."""

from __future__ import annotations

import weakref
from collections.abc import Collection
from typing import Any

import torch
from torch import Tensor

from paramo.cluster import Cluster
from paramo.rules import Rule
from paramo.torch.messages import invalid
from paramo.torch.step import table_push, translate
from paramo.torch.step.translate import Group
from paramo.torch.table import checkpoint
from paramo.torch.table.new_tables import NewTables
from paramo.torch.table.rows import Rows, all_rows, by_handle
from paramo.torch.tensor.gradient import RowGradient


class TableSet:
    """Attributes:
    adopted: tables with their own rule that the program gave to no
        optimizer.
    converted: the tables in its model.
    existing: the default for tables that have none.
    """

    def __init__(
        self,
        cluster: Cluster,
        owner: torch.optim.Optimizer,
        optimizer: torch.optim.Optimizer,
        existing: str | None,
    ) -> None:
        self._cluster, self._optimizer = cluster, optimizer
        self._owner = weakref.ref(owner)
        self.existing = existing
        self.converted: Collection[Rows] = ()
        self.adopted: list[Rows] = []

    def groups(self) -> dict[Rows, Group]:
        """Returns each table with its parameter group."""
        groups = self._optimizer.param_groups
        return dict.fromkeys(self.adopted, groups[0]) | {
            rows: group
            for group in groups
            for p in group["params"]
            if (rows := by_handle.get(id(p)))
        }

    def given(self, group: Group) -> list[Tensor]:
        """Returns the parameters that the program put into a group."""
        return [
            p
            for p in group["params"]
            if by_handle.get(id(p)) not in self.adopted
        ]

    def bind(self) -> None:
        """Creates the tables that do not exist yet. All workers call it."""
        if self.adopted:  # a failed load into the optimizer leaves them out
            self.list_adopted()
        new = NewTables(self._cluster, self.rules, self.existing)
        for rows, group in self.groups().items():
            if rows.cluster is not self._cluster:
                raise invalid(
                    f"{rows.name} uses another connection",
                    "pass the same cluster to module and optimizer",
                )
            earlier = getattr(rows.owner(), "_tables", self)
            if earlier is not self:
                earlier.release(rows)
            self._drive(rows, group, new)
            self._optimizer.state.get(rows.gradient.handle, {}).clear()
        for rows in all_rows():
            if (
                rows.cluster is self._cluster
                and rows.has_own_rule
                and not rows.pushes_in_backward
                and not rows.is_copy
                and (not rows.is_bounded or rows in self.converted)
            ):
                self.adopt(rows)

    def rules(self) -> dict[Rows, Rule]:
        return {
            rows: (rows.has_own_rule and rows.rule)
            or translate.rule_of(self._optimizer, group)
            for rows, group in self.groups().items()
        }

    def reset_moments(self) -> None:
        """Tables that an earlier optimizer has left keep only their values."""
        for rows in self.groups():
            if rows.is_closed and rows.table is not None:
                checkpoint.load_moments(rows, {})

    def adopt(self, rows: Rows) -> None:
        """Drives a table that has its own rule and no optimizer."""
        if rows.owner() is None:
            self._drive(rows, self._optimizer.param_groups[0])
            self.adopted.append(rows)
            self.list_adopted()

    def list_adopted(self) -> None:
        """Puts adopted tables into the first group, for GradScaler to find."""
        first = self._optimizer.param_groups[0]
        first["params"] = self.given(first) + [
            rows.gradient.handle for rows in self.adopted if not rows.unscaled
        ]

    def release(self, rows: Rows, closes: bool = False) -> None:
        rows.release(closes)
        if rows in self.adopted:
            self.adopted.remove(rows)
            group = self._optimizer.param_groups[0]
            group["params"] = [
                p for p in group["params"] if p is not rows.gradient.handle
            ]

    def zero_grad(self, set_to_none: bool) -> None:
        for rows in self.groups() if set_to_none else self.adopted:
            rows.gradient.set(None)

    def gradients(self) -> dict[str, RowGradient]:
        return {rows.name: rows.gradient for rows in self.groups()}

    def push_parts(self) -> list[Any]:
        return table_push.parts(self._optimizer, self.groups())

    def close(self) -> bool:
        """Returns whether it discarded a gradient of an adopted table."""
        unsent = any(rows.gradient.get() for rows in self.adopted)
        self.zero_grad(set_to_none=False)
        for rows in self.groups():
            self.release(rows, closes=rows.owner() is self._owner())
        return unsent

    def _drive(
        self, rows: Rows, group: Group, new: NewTables | None = None
    ) -> None:
        rows.drive(self._owner, self.existing)
        rows.bind(self._optimizer, group, new.take if new else None)
