"""Notices a learning rate that a restart cannot reproduce."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from torch.optim import Optimizer

from paramo.torch.messages import warn
from paramo.torch.model.extras import count_of, rates_of

# The rate drifts from this many changes in a row. A single change is that of
# an epoch's end.
_CHANGES_MIN = 2


class RateDrift:
    """A rate drifts if it changes with every step, but the count of
    `scheduler=` does not. That is so for timm's `step_update`, and for a
    fractional epoch. Only the script can then compute a later step's rate.

    Attributes:
        is_outdated: the last save can no longer tell the rate of this step,
            nor that the rate drifts.
    """

    def __init__(self, optimizer: Optimizer, extras: Mapping[str, Any]) -> None:
        self._optimizer = optimizer
        self._scheduler = extras.get("scheduler")
        # These three are those of the last `observe`. Before the first one,
        # the rates are those of a loaded save.
        self._steps: int | None = None
        self._count: int | None = None
        self._rates: list[float] = []
        # Without a count, assume a drift until a step leaves the rate alone.
        has_count = count_of(self._scheduler) is not None
        is_known = has_count or self._scheduler is None
        self._changes = 0 if is_known else _CHANGES_MIN  # in a row
        self._counted_steps = 0  # in a row, that have changed the count
        self._loaded_steps: int | None = None  # see `rate_steps`
        self.is_outdated = False

    def applies_to(self, extra: Any) -> bool:
        """Whether this is the scheduler, and the rate drifts."""
        return extra is self._scheduler and self._changes >= _CHANGES_MIN

    def observe(self, steps: int) -> None:
        """Called before each step."""
        self.is_outdated = False
        if self._scheduler is None or steps == self._steps:
            return
        count = count_of(self._scheduler)
        rates = rates_of(self._optimizer.param_groups)
        if self._steps is not None:
            self._note(count != self._count, rates != self._rates)
        elif rates == self._rates:
            self._check_loaded(steps)
        self._steps = steps
        self._count = count
        self._rates = rates

    def rate_steps(self, steps: int) -> int | None:
        """Returns the count of steps that the present rate follows, for a save
        after `steps`. Returns None unless the rate drifts."""
        if self._steps is None and self._loaded_steps is not None:
            return self._loaded_steps
        if self._changes < _CHANGES_MIN:
            return None
        is_same = rates_of(self._optimizer.param_groups) == self._rates
        return self._steps if is_same else steps

    def load(self, rate_steps: int | None) -> None:
        """Takes what `rate_steps` has returned for the save that was loaded."""
        self._loaded_steps = None if self._scheduler is None else rate_steps
        if self._steps is None and self._loaded_steps is not None:
            self._rates = rates_of(self._optimizer.param_groups)
            self._changes = _CHANGES_MIN

    def _check_loaded(self, steps: int) -> None:
        """Warns if the first step has the rate of an earlier one."""
        loaded = self._loaded_steps
        if loaded is not None and loaded < steps:
            warn(
                f"the run resumes at step {steps} with the learning rate of "
                f"step {loaded}, because Paramo cannot advance its "
                f"{type(self._scheduler).__name__} as the script does. To "
                "avoid that, step the scheduler to the run's position before "
                "optimizer.step()"
            )

    def _note(self, is_counted: bool, has_changed: bool) -> None:
        """Follows one step. A fractional epoch also changes the count, but not
        in two consecutive steps."""
        drifted = self._changes >= _CHANGES_MIN
        self._counted_steps = self._counted_steps + 1 if is_counted else 0
        is_explained = self._counted_steps > (1 if drifted else 0)
        is_own_change = has_changed and not is_explained
        self._changes = self._changes + 1 if is_own_change else 0
        self.is_outdated = drifted != is_own_change
