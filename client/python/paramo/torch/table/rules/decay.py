"""Divides coupled (L2) weight decay between a table's rule and its workers.

A new table gets the decay of its parameter group, and the servers apply it.
The workers add any remainder to the gradient, for which they pull the rows.
There is a remainder if the group's decay differs from that of the stored table.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from paramo.rules import AdamW, PartialRowwiseAdam, Rule
from paramo.table import Table

PARAM = "weight_decay"
_DECOUPLED = (AdamW.name, PartialRowwiseAdam.name)


class _OfGroup(float):
    """A decay from an optimizer. An existing table may have another one."""


def coupled(rule: str, options: Mapping[str, Any]) -> float:
    """Returns the coupled decay in a group, or in a rule's parameters."""
    return 0.0 if rule in _DECOUPLED else float(options.get(PARAM) or 0)


def stored(table: Table) -> float:
    """Returns the coupled decay that the servers apply to `table`."""
    return coupled(table.rule, table.rule_params)


def with_group_decay(rule: Any, decay: float) -> Rule:
    """Returns an optimizer's rule with this coupled decay, if it takes one."""
    changed: Rule = rule
    if rule.name not in _DECOUPLED:
        changed = replace(rule, weight_decay=_OfGroup(decay))
    return changed


def is_of_group(rule: Rule | None) -> bool:
    """Whether the workers would apply the decay that a table lacks."""
    return isinstance(getattr(rule, PARAM, None), _OfGroup)
