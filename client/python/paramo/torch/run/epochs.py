"""Keeps the schedulers right through a restart between two epochs."""

from collections.abc import Iterable
from typing import Any

from torch.optim import Optimizer

from paramo.torch.messages import say, warn
from paramo.torch.model.extras import can_step, rates_of, step_to


class EpochSchedule:
    """The position enters the next epoch when a loop over batches ends, but the
    script steps its scheduler later, and a restart skips that statement.

    Attributes:
        start: the last epoch that has begun, and each scheduler's `last_epoch`
            at that time. Every save of the schedulers includes this list.
    """

    def __init__(self, optimizer: Optimizer, extras: Iterable[Any]) -> None:
        self._optimizer = optimizer
        self._schedulers = [x for x in extras if hasattr(x, "last_epoch")]
        self._first_rates = rates_of(optimizer.param_groups)
        self.start: list[int] | None = None
        self._lagging: list[tuple[Any, int]] = []  # with their `last_epoch`

    def begin(self, epoch: int) -> None:
        """Notes that the script has completed all code of earlier epochs."""
        lagging = self._lagging
        self._lagging = []
        for kind in [type(x).__name__ for x, n in lagging if x.last_epoch == n]:
            warn(
                f"the run has no step of its {kind} after epoch {epoch - 1}, "
                "so the learning rate may lag. Make up a missing step before "
                "the loop over epochs, as in `if scheduler.last_epoch < "
                "optimizer.epoch: scheduler.step(...)`"
            )
        if self._schedulers and (not self.start or self.start[0] != epoch):
            self.start = [epoch, *(x.last_epoch for x in self._schedulers)]

    def is_unknown(self) -> bool:
        """Whether the script changes the rate without passing a scheduler."""
        groups = self._optimizer.param_groups
        varies = rates_of(groups) != self._first_rates
        return not self._schedulers and (varies or "initial_lr" in groups[0])

    def catch_up(self, epoch: int, run_steps: int) -> None:
        """Steps each scheduler that has had one step after every epoch except
        the last. `begin` warns of others, unless the script steps them."""
        self._lagging = []
        begun, *counts = self.start or [epoch]
        for scheduler, count in zip(self._schedulers, counts, strict=False):
            now = scheduler.last_epoch
            kind = type(scheduler).__name__
            if run_steps == 1 and not (epoch or now):
                warn(
                    f"the run has one step, but its {kind} has none. If the "
                    "loop steps it after each batch, step it before the loop"
                )
            if begun >= epoch or now == epoch:
                continue
            lacks_one = (count, now) == (begun, epoch - 1)
            if lacks_one and can_step(scheduler):
                step_to(scheduler, epoch)
                report = say if now else warn  # the first step is a guess
                report(
                    f"the run has no step of its {kind} after epoch {now}, so "
                    "this start takes that step. If the script does not step "
                    "that scheduler after every epoch, step it inside the loop "
                    "over batches instead"
                )
            elif lacks_one or now == count:
                self._lagging.append((scheduler, now))
