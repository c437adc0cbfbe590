"""The tables that an optimizer drives."""

from __future__ import annotations

import contextlib
import weakref
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

import torch
from torch import Tensor

from paramo.cluster import Cluster
from paramo.rules import Rule
from paramo.torch import private
from paramo.torch.messages import invalid, needs_distribute
from paramo.torch.registry import registry
from paramo.torch.step.listing import Binding, Listing
from paramo.torch.step.push_plan import PushPlan
from paramo.torch.table import binding
from paramo.torch.table.checkpoints import moments
from paramo.torch.table.gradients import twins
from paramo.torch.table.gradients.gradient import RowGradient
from paramo.torch.table.role import Role
from paramo.torch.table.rows import Rows, all_rows, by_handle
from paramo.torch.table.rules import combined, translate
from paramo.torch.table.rules.translate import Group
from paramo.torch.table.spec import Winner
from paramo.torch.table.weight import TableWeight


class TableSet:
    """Attributes:
    names: the tables in its model, with the names of their weights.
    adopted: tables with their own rule that the program gave to no
        optimizer.
    winner: the default for tables that have none.
    role: the one that it gives to its tables.
    left_at: the step up to which this process has trained the tables, if they
        last belonged to a run of the same model.
    before_prediction: checks a lookup that computes no gradient.
    """

    def __init__(
        self,
        cluster: Cluster,
        optimizer: torch.optim.Optimizer,
        names: Mapping[Rows, str],
    ) -> None:
        self._cluster = cluster
        self._optimizer = optimizer
        self.names = names
        self._owner = weakref.ref(self)
        self.adopted: list[Rows] = []
        self.winner: Winner | None = None
        self.role = Role(cluster)
        self.left_at: int | None = None
        self.before_prediction: Callable[[Rows], None] | None = None
        self._listing: Listing | None = None
        self._binding: Binding | None = None
        self._ended_roles: dict[Rows, Role] = {}  # that `take_role` replaced

    def listing(self) -> Listing:
        """Returns the same object while the optimizer's parameters stay."""
        listing = self._listing
        if not (listing and listing.is_current(self._optimizer, self.adopted)):
            listing = self._listing = Listing(self._optimizer, self.adopted)
        return listing

    def groups(self) -> dict[Rows, Group]:
        """Returns each table with its parameter group. Do not change it."""
        return self.listing().groups

    def will_drive(self, rows: Rows) -> bool:
        """Returns whether the table is its own after the next `bind`."""
        return rows in self.groups() or rows in self._adoptable()

    def take_role(self, role: Role) -> None:
        """Called before the start, which may already create tables."""
        held = self.groups()
        self.role = role
        for rows in held.keys() | self.names.keys():
            if rows in held or rows.owner() is None:
                if rows.role.model == role.model:
                    self.left_at = rows.role.steps
                if rows.role.is_detached:
                    self._ended_roles[rows] = rows.role
                rows.role = role
        self._binding = None

    def return_roles(self) -> None:
        """Follows a failed start, which leaves a closed module closed."""
        for rows, role in self._ended_roles.items():
            rows.role = role

    def given(self, group: Group) -> list[Tensor]:
        """Returns the parameters that the program put into a group."""
        return [
            p
            for p in group["params"]
            if by_handle.get(id(p)) not in self.adopted
        ]

    def bind(self) -> None:
        """Creates the tables that do not exist yet. All workers call it."""
        if self._is_bound():
            return
        self._binding = None
        if self.adopted:  # a failed load into the optimizer leaves them out
            self.list_adopted()
        groups = self.groups()
        handles = (rows.gradient.handle for rows in groups)
        combined.check_unclipped(self._optimizer, handles)
        for rows in groups:
            check_connection(rows, self._cluster)
            earlier = rows.owner()
            if isinstance(earlier, TableSet) and earlier is not self:
                earlier.release(rows)
            rows.drive(self._owner, self.winner)
            rows.role = self.role
        self._bind(groups)
        for rows in groups:
            self._optimizer.state.get(rows.gradient.handle, {}).clear()
        self._binding = Binding(self._optimizer, self.listing())

    def rules(self) -> dict[Rows, Rule]:
        return {
            rows: (rows.pusher.has_own_rule and rows.pusher.rule)
            or translate.table_rule_of(self._optimizer, group)
            for rows, group in self.groups().items()
        }

    def own_rows(self) -> list[Rows]:
        """Returns its tables, and those that it may yet adopt."""
        held = self.groups()
        rows = (x for x in all_rows() if x.cluster is self._cluster)
        return [x for x in rows if x in held or x.pusher.has_own_rule]

    def keep_rows(self) -> None:
        """The tables have their start, whatever their modules ask for."""
        self.winner = Winner.CLUSTER
        for rows in self.own_rows():
            rows.resume()

    def unbound_rows(self) -> list[Rows]:
        """Returns the tables that `bind` will create or open."""
        own = dict.fromkeys([*self.groups(), *self._adoptable()])
        return [x for x in own if x.table is None or x.is_closed]

    def loaded_moments(self, rows: Rows) -> Mapping[str, Any]:
        """Returns what the wrapped optimizer has for a table."""
        state = self._optimizer.state.get(rows.gradient.handle, {})
        return state if rows.table is None else {}

    def reset_moments(self) -> None:
        """Tables that an earlier optimizer has left keep only their values."""
        for rows in self.groups():
            if rows.is_closed and rows.table is not None:
                moments.clear(rows)

    def list_adopted(self) -> None:
        """Puts adopted tables into the first group, for GradScaler to find."""
        first = self._optimizer.param_groups[0]
        first["params"] = self.given(first) + [
            rows.gradient.handle for rows in self.adopted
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
            rows.gradient.handle.clear_gradient()

    def gradients(self) -> dict[str, RowGradient]:
        """Also sums the gradients of the modules that share a table."""
        self.find_twins().merge()
        return twins.gradients_by_name(self.groups())

    def find_twins(self) -> twins.Twins:
        listing = self.listing()
        if self._binding and self._binding.listing is listing:
            return self._binding.push.twins
        cluster = self._cluster
        own = {x: y for x, y in listing.groups.items() if x.cluster is cluster}
        return twins.Twins(self._optimizer, own)

    def all_gradients(self) -> list[RowGradient]:
        return [rows.gradient for rows in self.groups()]

    @property
    def push_plan(self) -> PushPlan:
        """Follows `bind` in the same step."""
        assert self._binding is not None
        return self._binding.push

    def forget_download(self) -> None:
        if self._binding:
            self._binding.push.forget_download()

    def has_unsent(self) -> bool:
        """Whether `close` would discard a gradient of an adopted table."""
        return any(rows.gradient.get() for rows in self.adopted)

    def close(self) -> None:
        self.zero_grad(set_to_none=False)
        for rows in self.groups():
            if rows.pusher.has_own_rule:  # another run may adopt the table
                rows.gradient.handle.clear_gradient()
            self.release(rows, closes=rows.owner() is self)
        self._listing = self._binding = None

    def _is_bound(self) -> bool:
        """Returns whether nothing has changed since the last `bind`."""
        return (
            self._binding is not None
            and self._binding.is_current(self.listing())
            and not [x for x in self._adoptable() if x.owner() is None]
        )

    def _adoptable(self) -> list[Rows]:
        return [
            rows
            for rows in all_rows()
            if rows.cluster is self._cluster
            and rows.pusher.has_own_rule
            and not (rows.spec.is_copy or rows.is_served)
            and (not rows.spec.is_bounded or rows in self.names)
        ]

    def _bind(self, groups: dict[Rows, Group]) -> None:
        """Also adopts the tables that have their own rule and no owner."""
        first = self._optimizer.param_groups[0]
        free = {x: first for x in self._adoptable() if x.owner() is None}
        for rows in free:
            rows.drive(self._owner, self.winner)
            rows.role = self.role
        try:
            binding.bind(self._optimizer, groups | free)
        finally:  # the next call binds them if this one fails
            if free:
                self.adopted += free
                self.list_adopted()


@contextlib.contextmanager
def hiding_tables(
    optimizer: torch.optim.Optimizer, with_state: bool = True
) -> Iterator[torch.optim.Optimizer]:
    """Leaves the optimizer only its dense parameters during the block."""
    lists = [group["params"] for group in optimizer.param_groups]
    tables = [p for x in lists for p in x if type(p) is TableWeight]
    if not tables:
        yield optimizer
        return
    state = [(p, optimizer.state.pop(p, {})) for p in tables if with_state]
    for group, full in zip(optimizer.param_groups, lists, strict=True):
        group["params"] = [p for p in full if type(p) is not TableWeight]
    try:
        yield optimizer
    finally:
        optimizer.state.update(state)
        for group, full in zip(optimizer.param_groups, lists, strict=False):
            group["params"] = full


def check_driven(tables: Iterable[Rows]) -> None:
    """Raises InvalidArgument if no step would push a table's gradient."""
    for rows in tables:
        if rows.owner() is None and not any(
            pipeline.tables.will_drive(rows)
            for pipeline in registry(rows.cluster).pipelines
        ):
            raise needs_distribute(
                f"table {rows.name} gets a gradient, but no open optimizer of "
                "distribute holds its weight"
            )


def merge_twins_after_pass(cluster: Cluster) -> None:
    """Leaves one gradient for the modules that share a table, once the running
    backward pass has ended."""
    for pipeline in registry(cluster).pipelines:
        if (found := pipeline.tables.find_twins()).members:
            private.after_backward(found.merge)


def check_connection(rows: Rows, cluster: Cluster) -> None:
    """Avoids `rows.name`, which may connect to $PARAMO_ADDRESS."""
    if rows.cluster is not cluster:
        raise invalid(
            f"{rows.spec.declared} uses another connection",
            "pass the same cluster to module and optimizer, as in "
            "paramo.torch.Embedding(..., cluster=cluster). If distribute has "
            "already converted the model, build the model again",
        )
