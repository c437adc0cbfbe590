"""Keeps the moments of parameter groups that a new run has yet to add."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from torch.optim import Optimizer

from paramo.torch.step.table_set import hiding_tables

KEY = "dormant"  # in the training state of a save


def beyond(training: Any, groups: int) -> dict[int, Any]:
    """Returns a save's moments that are not in its first `groups` groups, by
    each parameter's position in the model."""
    found = dict(training.get(KEY, {}))
    saved = training["optimizer"]
    for positions, group in zip(
        training["groups"][groups:],
        saved["param_groups"][groups:],
        strict=True,
    ):
        for position, key in zip(positions, group["params"], strict=True):
            if key in saved["state"]:
                found.setdefault(position, saved["state"][key])
    return found


class DormantMoments:
    """A script may add a group after `distribute`, for example to unfreeze a
    layer. When the next run adds that group again, the group gets its moments.

    Attributes:
        moments: PyTorch's state of each parameter, by its position.
    """

    def __init__(
        self, optimizer: Optimizer, positions: Mapping[Any, int]
    ) -> None:
        self._optimizer = optimizer
        self._positions = positions
        self.moments: dict[int, Any] = {}

    def wake(self) -> None:
        """Loads the saved moments of parameters that were added to the
        optimizer after the start."""
        if not self.moments:
            return
        with hiding_tables(self._optimizer) as optimizer:
            held = [p for x in optimizer.param_groups for p in x["params"]]
            woken = {}
            for index, parameter in enumerate(held):
                position = self._positions.get(parameter, -1)
                found = self.moments.pop(position, None)
                own = optimizer.state.get(parameter)  # from a checkpoint
                if found and not (own and own.get("step", 1)):
                    woken[index] = found
            if woken:  # a load moves the moments to the parameter's device
                state = optimizer.state_dict()
                optimizer.load_state_dict(
                    state | {"state": state["state"] | woken}
                )
