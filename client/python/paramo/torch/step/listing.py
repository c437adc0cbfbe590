"""Remembers which tables an optimizer has, and notices a change cheaply.

The checks compare lists that built-in functions make, so the number of Python
calls does not grow with the tables.
"""

from __future__ import annotations

import operator
from collections.abc import Sequence
from typing import Any

from torch.optim import Optimizer

from paramo.torch.step.push_plan import PushPlan
from paramo.torch.table.rows import Rows, by_handle
from paramo.torch.table.rules import combined
from paramo.torch.table.rules.translate import Group

# The attributes of a table that binding sets, or that a `PushPlan` depends on.
_BINDING = operator.attrgetter(
    "table",
    "owner",
    "role",
    "winner",
    "is_closed",
    "is_served",
    "pusher.rule",
    "pusher.has_own_rule",
    "pusher.first_lr",
    "checks.knows_state",
)


class Listing:
    """Lists the tables of an optimizer.

    Attributes:
        groups: maps each table to its parameter group.
    """

    def __init__(self, optimizer: Optimizer, adopted: Sequence[Rows]) -> None:
        groups = optimizer.param_groups
        # The key has the ids of groups and parameters, which must stay alive.
        self._held = [(group, list(group["params"])) for group in groups]
        self._key = _key(optimizer, adopted)
        self.groups: dict[Rows, Group] = dict.fromkeys(adopted, groups[0]) | {
            rows: group
            for group in groups
            for p in group["params"]
            if (rows := by_handle.get(id(p)))
        }

    def is_current(self, optimizer: Optimizer, adopted: Sequence[Rows]) -> bool:
        return self._key == _key(optimizer, adopted)


class Binding:
    """The state of the tables and of their optimizer after they were bound.

    Attributes:
        push: the plan of the pushes, which is valid while `is_current` is true.
    """

    def __init__(self, optimizer: Optimizer, listing: Listing) -> None:
        self._members = combined.members_of(optimizer)
        self.listing = listing
        tables = listing.groups
        self._states = self._all_states()
        self._moments = [optimizer.state.get(x.gradient.handle) for x in tables]
        self._tables = list(map(_BINDING, tables))
        self.push = PushPlan(optimizer, tables)

    def is_current(self, listing: Listing) -> bool:
        return (
            listing is self.listing
            and self._tables == list(map(_BINDING, listing.groups))
            and not any(self._moments)
            and self._states.keys() == self._all_states().keys()
        )

    def _all_states(self) -> dict[int, Any]:
        states = [x for own in self._members for x in own.state.values()]
        return dict(zip(map(id, states), states, strict=True))


def _key(optimizer: Optimizer, adopted: Sequence[Rows]) -> list[Any]:
    key: list[Any] = [list(adopted)]
    for group in optimizer.param_groups:
        held = group["params"]
        # A parameter keeps its address when it becomes a table.
        key += id(group), list(map(id, held)), list(map(type, held))
    return key
