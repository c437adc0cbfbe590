"""Keeps the schedulers right through a restart between two epochs."""

import numbers
import zlib
from collections.abc import Mapping
from typing import Any

from torch.optim import Optimizer

from paramo.torch import private
from paramo.torch.messages import say, warn
from paramo.torch.model.extras import (
    can_step,
    count_of,
    is_scheduler,
    rates_of,
    step_to,
)


class EpochSchedule:
    """The position enters the next epoch when a loop over batches ends, but the
    script steps its scheduler later, and a restart skips that statement.

    Attributes:
        start: the last epoch that has begun, and each scheduler's `_mark` at
            that time. Every save of the schedulers includes this list.
    """

    def __init__(self, optimizer: Optimizer, extras: Mapping[str, Any]) -> None:
        self._optimizer = optimizer
        # A stored `start` may list only those that have `last_epoch`.
        self._schedulers = sorted(
            (x for key, x in extras.items() if is_scheduler(x, key)),
            key=lambda x: not hasattr(x, "last_epoch"),
        )
        self._first_rates = rates_of(optimizer.param_groups)
        self.start: list[int] | None = None
        self._lagging: list[tuple[Any, int]] = []  # with their `_mark`

    def follows(self, extra: Any) -> bool:
        """Whether this is one of the run's schedulers."""
        return any(x is extra for x in self._schedulers)

    def begin(self, epoch: int) -> None:
        """Notes that the script has completed all code of earlier epochs."""
        lagging = self._lagging
        self._lagging = []
        for scheduler, mark in lagging:
            if self._mark(scheduler) == mark:
                _warn_of_lag(scheduler, epoch - 1)
        if self._schedulers and (not self.start or self.start[0] != epoch):
            self.start = [epoch, *map(self._mark, self._schedulers)]

    def is_unknown(self) -> bool:
        """Whether the script changes the rate without a counting scheduler."""
        if any(count_of(x) is not None for x in self._schedulers):
            return False
        groups = self._optimizer.param_groups
        varies = rates_of(groups) != self._first_rates
        return varies or "initial_lr" in groups[0]

    def catch_up(self, epoch: int, run_steps: int) -> None:
        """Steps each scheduler that has had one step after every epoch except
        the last. `begin` warns of others, unless the script steps them."""
        self._lagging = []
        begun, *marks = self.start or [epoch]
        for scheduler, mark in zip(self._schedulers, marks, strict=False):
            now = self._mark(scheduler)
            if count_of(scheduler) is None:
                if begun < epoch and (now == mark or begun + 1 < epoch):
                    self._lagging.append((scheduler, now))
                continue
            kind = type(scheduler).__name__
            if run_steps == 1 and not (epoch or now):
                warn(
                    f"the run has one step, but its {kind} has none. If the "
                    "loop steps it after each batch, step it before the loop"
                )
            if begun >= epoch or now == epoch:
                continue
            lacks_one = (mark, now) == (begun, epoch - 1)
            if lacks_one and can_step(scheduler):
                step_to(scheduler, epoch)
                report = say if now else warn  # the first step is a guess
                report(
                    f"the run has no step of its {kind} after epoch {now}, so "
                    "this start takes that step. If the script does not step "
                    "that scheduler after every epoch, step it inside the loop "
                    "over batches instead"
                )
            elif now == mark or (mark == begun and now < epoch):
                self._lagging.append((scheduler, now))

    def _mark(self, scheduler: Any) -> int:
        """Returns the scheduler's count. Without one, a checksum of the rates
        and of the numbers in its state shows whether it has had a step."""
        if (count := count_of(scheduler)) is not None:
            return count
        leaves = private.tree_leaves(scheduler.state_dict())
        values = sorted(float(x) for x in leaves if isinstance(x, numbers.Real))
        values += rates_of(self._optimizer.param_groups)
        return zlib.crc32(repr(values).encode())


def _warn_of_lag(scheduler: Any, epoch: int) -> None:
    verb = "has"
    example = ""
    if hasattr(scheduler, "last_epoch"):
        example = (
            ", as in `if scheduler.last_epoch < optimizer.epoch: "
            "scheduler.step(...)`"
        )
    elif count_of(scheduler) is None:
        verb = "shows"
        example = ", as in timm's `scheduler.step(optimizer.epoch)`"
    warn(
        f"the run {verb} no step of its {type(scheduler).__name__} after epoch "
        f"{epoch}, so the learning rate may lag. Make up a missing step before "
        f"the loop over epochs{example}"
    )
