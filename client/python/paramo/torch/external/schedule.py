"""Keeps the learning rate consistent with a scheduler that the program owns."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from torch.optim import Optimizer

from paramo.torch.callers import schedulers_of
from paramo.torch.model.extras import rates_of


class OwnSchedule:
    """A checkpoint of another run gives a new run the script's rates. But if
    the program also loads its scheduler, as a job that is submitted again does,
    the schedule continues, and needs the checkpoint's rates.

    The scheduler may be loaded after the optimizer, so the first step decides.

    Args:
        saved: the checkpoint's parameter groups.
        passed: the objects that Paramo saves and loads itself.
        is_unfinished: the checkpoint's run has not finished.
    """

    def __init__(
        self,
        optimizer: Optimizer,
        saved: list[dict[str, Any]],
        passed: Collection[Any],
        is_unfinished: bool,
    ) -> None:
        self._groups = optimizer.param_groups
        self._own = rates_of(self._groups)
        self._saved = rates_of(saved)
        if is_unfinished and self._own != self._saved:
            if any(x not in passed for x in schedulers_of(self._groups[0])):
                self._set(self._saved)
        self._guess = rates_of(self._groups)

    def settle(self) -> bool:
        """Sets the rates, unless the program has changed them since the load.

        Returns whether the rates now follow the checkpoint's schedule.
        """
        if self._own == self._saved or rates_of(self._groups) != self._guess:
            return False
        continues = any(map(self._was_loaded, schedulers_of(self._groups[0])))
        self._set(self._saved if continues else self._own)
        return continues

    def _was_loaded(self, scheduler: Any) -> bool:
        if getattr(scheduler, "last_epoch", 0) <= 0:
            return False
        return list(map(float, scheduler.get_last_lr())) == self._saved

    def _set(self, rates: list[float]) -> None:
        for group, rate in zip(self._groups, rates, strict=True):
            if hasattr(group.get("lr"), "fill_"):
                group["lr"].fill_(rate)
            elif "lr" in group:
                group["lr"] = rate
