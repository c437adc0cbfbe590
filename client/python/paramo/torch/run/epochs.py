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

    def begin(self, epoch: int) -> None:
        """Notes that the script has completed all code of earlier epochs."""
        if self._schedulers and (not self.start or self.start[0] != epoch):
            self.start = [epoch, *(x.last_epoch for x in self._schedulers)]

    def is_predictable(self) -> bool:
        """Whether `catch_up` can replace the code after this epoch's loop."""
        if not self.start:
            groups = self._optimizer.param_groups
            is_constant = rates_of(groups) == self._first_rates
            return is_constant and "initial_lr" not in groups[0]
        epoch, *counts = self.start
        return all(
            x.last_epoch != count or (count == epoch and can_step(x))
            for x, count in zip(self._schedulers, counts, strict=False)
        )

    def catch_up(self, epoch: int, run_steps: int) -> None:
        """Steps each scheduler that has had one step after every epoch except
        the last, and warns of other schedulers that may lack a step."""
        begun, *counts = self.start or [epoch]
        for scheduler, count in zip(self._schedulers, counts, strict=False):
            now, kind = scheduler.last_epoch, type(scheduler).__name__
            if run_steps == 1 and not (epoch or now):
                warn(
                    f"the run has one step, but its {kind} has none. If the "
                    "loop steps it after each batch, step it before the loop"
                )
            if begun >= epoch or now == epoch:
                continue
            cause = f"the run has no step of its {kind} after epoch {epoch - 1}"
            if (count, now) == (begun, epoch - 1) and can_step(scheduler):
                step_to(scheduler, epoch)
                text = (
                    f"{cause}, so this start takes that step. If the script "
                    "does not step that scheduler after every epoch, step it "
                    "inside the loop over batches instead"
                )
                if now:
                    say(text)
                else:  # no earlier epoch shows what the script does
                    warn(text)
            elif now == count or (count, now) == (begun, epoch - 1):
                warn(
                    f"{cause}, so the learning rate may lag. Make up a missing "
                    "step before the loop over epochs, as in `if scheduler."
                    "last_epoch < optimizer.epoch: scheduler.step(...)`"
                )
