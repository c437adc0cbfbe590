"""Turns a table's gradient into its share of a push."""

from __future__ import annotations

from torch.optim import Optimizer

from paramo.rules import Rule, UncorrectedAdam
from paramo.table import Table
from paramo.torch.messages import invalid
from paramo.torch.table.rules import decay, translate
from paramo.torch.table.rules.sparse_adam import StepCount
from paramo.torch.table.rules.translate import Group


class Pusher:
    """Attributes:
    rule: the table's; None until an optimizer supplies it.
    has_own_rule: it does not come from the optimizer that sends the steps.
    first_lr: the optimizer's rate that corresponds to that of an own rule.
    """

    def __init__(self, rule: Rule | None, step_count: StepCount) -> None:
        self.rule = rule
        self.has_own_rule = rule is not None
        self.step_count = step_count
        self._followed: Optimizer | None = None
        self.first_lr = 0.0

    @property
    def has_sparse_adam(self) -> bool:
        """Whether `step_count` determines the bias correction."""
        return isinstance(self.rule, UncorrectedAdam) and (
            not self.has_own_rule or self._followed is not None
        )

    def follow(self, optimizer: Optimizer) -> None:
        """Takes the place of an optimizer that steps in the backward pass."""
        self._followed = optimizer
        self.has_own_rule = True
        group = optimizer.param_groups[0]
        self.rule = translate.table_rule_of(optimizer, group)

    def note_first_rate(self, optimizer: Optimizer, group: Group) -> None:
        if not self.first_lr:
            # A warm-up by hand has changed the group's rate before any step.
            default = translate.member(optimizer, group).defaults.get("lr")
            is_rule = self.rule and self.rule.params().get("lr") == default
            rate = default if is_rule else group.get("lr")
            self.first_lr = float(rate or 0)

    def ruled_by(
        self, optimizer: Optimizer, group: Group
    ) -> tuple[Optimizer, Group] | None:
        """Returns the optimizer and the group that give the rule, if any."""
        if self._followed is not None:
            return self._followed, self._followed.param_groups[0]
        return None if self.has_own_rule else (optimizer, group)

    def decays(self, table: Table, optimizer: Optimizer, group: Group) -> bool:
        """Whether the push makes up for weight decay that `table` lacks."""
        if (ruler := self.ruled_by(optimizer, group)) is None:
            return False
        return decay.coupled(table.rule, ruler[1]) != decay.stored(table)

    def own_scale(self, name: str, group: Group) -> float:
        """Returns the factor by which a schedule changes the own rule."""
        first = float(group.get("initial_lr", self.first_lr))
        scale = float(group["lr"]) / first if first else 1.0
        if scale > 1 and "initial_lr" not in group:
            raise invalid(
                f"{name} scales its rule's rate by the optimizer's rate over "
                "that of the first step, and that rate has risen",
                'set the group\'s "initial_lr" to the rate at which the rule '
                "applies unscaled, such as the final rate of a warm-up",
            )
        return scale
