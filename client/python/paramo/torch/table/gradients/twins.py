"""Sums the gradients of *twins*: modules that share one table by its name.

The servers apply each part of a push as a step of its own, except under BSP.
Clipping must also see one gradient, as with a tied weight.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from torch.optim import Optimizer

from paramo.torch.table.gradients import accumulate
from paramo.torch.table.gradients.gradient import RowGradient
from paramo.torch.table.gradients.group_gradient import GroupGradient
from paramo.torch.table.rows import Rows
from paramo.torch.table.rules import translate
from paramo.torch.table.rules.translate import Group


class Twins:
    """Knows the twins among an optimizer's tables, until one is renamed."""

    def __init__(
        self, optimizer: Optimizer, tables: Mapping[Rows, Group]
    ) -> None:
        self._optimizer = optimizer
        self._groups = tables
        self._twins = [x for x in _by_name(tables).values() if len(x) > 1]
        self.members = {rows for twins in self._twins for rows in twins}

    def merge(self) -> list[Rows]:
        """Moves each gradient to the first twin that has the same rate and
        options. Returns the other twins of each first one with a gradient."""
        others = []
        for twins in self._twins:
            settings = list(map(self._settings, twins))
            for rows, own in zip(twins, settings, strict=True):
                if (first := twins[settings.index(own)]) is not rows:
                    _move(rows, first)
                    held = first.gradient.handle.held
                    others += [rows] * bool(held and not held.is_sent)
        return others

    def _settings(self, rows: Rows) -> list[Any]:
        group = self._groups[rows]
        ruler = rows.pusher.ruled_by(self._optimizer, group)
        group = ruler[1] if ruler else group
        options = map(group.get, translate.RULE_OPTIONS)
        return [ruler is None, float(group.get("lr", 0)), *options]


def gradients_by_name(tables: Iterable[Rows]) -> dict[str, RowGradient]:
    """Gives each gradient a name on which the workers agree."""
    return {
        f"{name} {index}" if index else name: rows.gradient
        for name, twins in _by_name(tables).items()
        # An older twin may belong to a model that is not yet collected.
        for index, rows in enumerate(reversed(twins))
    }


def _by_name(tables: Iterable[Rows]) -> dict[str, list[Rows]]:
    found: dict[str, list[Rows]] = {}
    for rows in tables:
        found.setdefault(rows.name, []).append(rows)
    return found


def _move(source: Rows, target: Rows) -> None:
    """Also moves a gradient without rows."""
    held = source.gradient.handle.update_held()
    if held is None or held.is_sent:
        return
    weight = target.gradient.handle
    weight.update_held()  # takes what autograd has left
    if held.rest is None and accumulate.is_member(held):
        table = target.source()
        plans = held.group.plans.reassign(
            held.index, table._core, target.number
        )
        group = GroupGradient(plans, [table], held.values)
        accumulate.add_groups([([weight], group)])
    else:
        own = source.gradient.get() or (held.keys[:0], held.values[:0])
        accumulate.add([(weight, *own)])
    source.gradient.handle.clear_gradient()
