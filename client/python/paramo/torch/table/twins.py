"""Sums the gradients of *twins*: modules that share one table by its name.

The servers apply each part of a push as a step of its own, except under BSP.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from torch.optim import Optimizer

from paramo.torch.table import accumulate, translate
from paramo.torch.table.gradient import RowGradient
from paramo.torch.table.rows import Rows
from paramo.torch.table.translate import Group


class Twins:
    """Knows the twins among an optimizer's tables, until one is renamed."""

    def __init__(
        self, optimizer: Optimizer, tables: Mapping[Rows, Group]
    ) -> None:
        self._optimizer = optimizer
        self._groups = tables
        self._twins = [x for x in _by_name(tables).values() if len(x) > 1]

    def merge(self) -> list[Rows]:
        """Moves each gradient to the first twin that has the same rate and
        options, and returns the twins that have lost their gradients."""
        emptied = []
        for twins in self._twins:
            settings = list(map(self._settings, twins))
            for rows, own in zip(twins, settings, strict=True):
                first = twins[settings.index(own)]
                if first is not rows and _move(rows.gradient, first.gradient):
                    emptied.append(rows)
        return emptied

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


def _move(source: RowGradient, target: RowGradient) -> bool:
    """Returns whether there was a gradient, even one without rows."""
    held = source.handle.gradient()
    if held is None or held.is_sent:
        return False
    own = source.get() or (held.keys[:0], held.values[:0])
    target.handle.gradient()  # takes what autograd has left
    accumulate.add([(target.handle, *own)])
    source.handle.clear_gradient()
    return True
