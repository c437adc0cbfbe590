"""Keeps the rate consistent with a scheduler that the program loads."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from torch.optim import Optimizer

from paramo.torch.messages import invalid
from paramo.torch.model.extras import is_scheduler, rates_of


class OwnSchedule:
    """A checkpoint of another run gives a new run the script's rates. But if
    the program also loads its scheduler, as a job that is submitted again does,
    the schedule continues, and needs the checkpoint's rates.

    The scheduler may be loaded after the optimizer, so the first step decides.

    Args:
        saved: the checkpoint's parameter groups.
        extras: the objects that the program has passed, by argument.
    """

    def __init__(
        self,
        optimizer: Optimizer,
        saved: list[dict[str, Any]],
        extras: Mapping[str, Any],
    ) -> None:
        self._groups = optimizer.param_groups
        self._own = rates_of(self._groups)
        self._saved = rates_of(saved)
        self._was_scheduled = _is_scheduled(saved)
        self._schedulers = [x for k, x in extras.items() if is_scheduler(x, k)]

    def settle(self) -> bool:
        """Sets the rates, unless the program has changed them since the load.

        Returns whether the rates now follow the checkpoint's schedule.

        Raises:
            InvalidArgument: that depends on a scheduler which was not passed.
        """
        if self._own == self._saved:
            return False
        if self._was_scheduled and _is_scheduled(self._groups):
            if not self._schedulers:
                raise invalid(
                    "the checkpoint is of another run, so Paramo cannot tell "
                    "whether the scheduler continues or starts anew",
                    "pass the scheduler to distribute as scheduler=",
                )
        if rates_of(self._groups) != self._own:
            return False
        if continues := any(map(self._was_loaded, self._schedulers)):
            self._take_saved_rates()
        return continues

    def _was_loaded(self, scheduler: Any) -> bool:
        if getattr(scheduler, "last_epoch", 0) <= 0:
            return False
        return list(map(float, scheduler.get_last_lr())) == self._saved

    def _take_saved_rates(self) -> None:
        for group, rate in zip(self._groups, self._saved, strict=True):
            if hasattr(group.get("lr"), "fill_"):
                group["lr"].fill_(rate)
            elif "lr" in group:
                group["lr"] = rate


def _is_scheduled(groups: list[dict[str, Any]]) -> bool:
    """PyTorch's schedulers add this key, except for `ReduceLROnPlateau`."""
    return any("initial_lr" in group for group in groups)
