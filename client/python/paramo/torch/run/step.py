"""Defines the arguments of a step, and the results of its phases."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from torch.optim import Optimizer

from paramo.errors import ParamoError
from paramo.torch.tensor import foreach


class Step(NamedTuple):
    """Holds the arguments of one call of `step`.

    Attributes:
        found_inf, grad_scale: what a `GradScaler` has left to the optimizer.
        counted: the examples for the job's figures, or 0 if they are unknown.
            Unlike `examples`, the number does not weight the gradients.
    """

    closure: Callable[[], Any] | None = None
    examples: int | None = None
    loss: Any = None
    found_inf: Any = None
    grad_scale: Any = None
    counted: int = 0

    def unscale(self, optimizer: Optimizer) -> bool:
        """Does GradScaler's part of a step; returns False to skip the step."""
        if self.found_inf is not None and bool(self.found_inf):
            return False
        if self.grad_scale is not None:
            own = (p.grad for x in optimizer.param_groups for p in x["params"])
            grads = [grad for grad in own if grad is not None]
            foreach.scale(grads, 1 / float(self.grad_scale))
        return True


class Verdict(NamedTuple):
    """Holds one phase's decision, which no later phase can reverse.

    Attributes:
        updates: the dense layers may take the step.
        counts: the step may count, even if it updates nothing.
        error, warning: `step` raises the error, or gives the warning, once the
            step has counted.
    """

    updates: bool = True
    counts: bool = True
    error: ParamoError | None = None
    warning: str | None = None


PROCEED = Verdict()
SKIP = Verdict(updates=False)


def rejection(error: ParamoError | None, is_refused: bool = False) -> Verdict:
    """Returns a verdict that skips the update if there is an error.

    A step that is refused for lack of room does not count either.
    """
    if error is None:
        return PROCEED
    return Verdict(updates=False, counts=not is_refused, error=error)
