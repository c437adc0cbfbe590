"""Keeps a run's plan while the run learns its facts, and prints the plan."""

from __future__ import annotations

import sys
from typing import Any

from torch import Tensor
from torch.optim import Optimizer

from paramo.torch.data.position import Position
from paramo.torch.model.extras import count_of
from paramo.torch.run import notice
from paramo.torch.run.facts import Early, Facts
from paramo.torch.run.plan import Source, StartPlan, decide

_ROUNDING = 1.01  # covers an initial sum in bfloat16


class Decision:
    """The notice waits for the first step, because a program may load its
    checkpoint after the start.

    Only the workers that lead the start learn about the stored model. On the
    other workers, the plan is valid only for the loads.

    Attributes:
        speaks: this worker prints the notice.
        is_open: the run has neither taken a step nor ended.
    """

    def __init__(
        self, facts: Facts, optimizer: Optimizer, progress: Position
    ) -> None:
        self._optimizer = optimizer
        self._progress = progress
        self.plan = decide(facts)
        self.speaks = False
        self.is_open = True
        self._scheduler: Any = None
        self._rates_at_start = object()
        self._planned_rates = self._rates()

    def consider(self, **facts: Any) -> StartPlan:
        """Returns the plan that these further facts would give, or raises."""
        return decide(self.plan.facts._replace(**facts))

    def learn(self, **facts: Any) -> StartPlan:
        """Adds facts, and returns the plan. A refusal changes nothing."""
        self.plan = self.consider(**facts)
        return self.plan

    def note_start(self, scheduler: Any) -> None:
        """Remembers the scheduler's list of rates, which a load replaces."""
        self._scheduler = scheduler
        is_loaded = (count_of(scheduler) or 0) > 0
        if self.plan.rate is Source.CLUSTER or not is_loaded:
            self._rates_at_start = self._scheduled_rates()
        self.note_rates()

    def note_rates(self) -> None:
        """Call this after a load has set the planned rates."""
        self._planned_rates = self._rates()

    def close(self) -> None:
        """Prints the notice, at most once."""
        was_open = self.is_open
        self.is_open = False
        if was_open and self.speaks:
            rates = self._rates()
            scheduled = self._scheduled_rates()
            plan = self.learn(
                has_set_rate=rates not in (self._planned_rates, scheduled),
                lacks_schedule=scheduled is self._rates_at_start,
            )
            if text := notice.describe(plan, self._progress.steps, rates):
                print(text, file=sys.stderr, flush=True)

    def _scheduled_rates(self) -> Any:
        try:
            return self._scheduler.get_last_lr()
        except AttributeError:
            return self._scheduler or []

    def _rates(self) -> list[float]:
        rates = (group.get("lr") for group in self._optimizer.param_groups)
        return [float(rate) for rate in rates if rate is not None]


def find_early_state(optimizer: Optimizer, progress: Position) -> Early:
    """Describes the state that the program has given to the plain optimizer."""
    found = Position.found_in(optimizer.param_groups)
    has_moments = _has_moments(optimizer)
    return Early(
        has_state=has_moments or found is not None,
        has_moments=has_moments,
        has_position=bool(progress.steps or progress.epoch or progress.data),
        steps=progress.steps,
        epoch=progress.epoch or (found.epoch if found else 0),
    )


def _has_moments(optimizer: Optimizer) -> bool:
    """The servers count no steps for Adagrad and RMSprop, so only the sums show
    that such a state has trained."""
    states = [x for x in optimizer.state.values() if isinstance(x, dict)]
    if any(
        x.get("momentum_buffer") is not None
        or x.keys() & {"snapshot", "keys"}
        or float(x.get("step", 0)) > 0
        for x in states
    ):
        return True
    groups = optimizer.param_groups
    initial = max(x.get("initial_accumulator_value", 0) for x in groups)
    sums = (x.get("sum", x.get("square_avg")) for x in states)
    return any(
        float(x.max()) > initial * _ROUNDING
        for x in sums
        if type(x) is Tensor and x.is_floating_point() and not x.is_meta
        if x.numel() and not x.is_sparse
    )
