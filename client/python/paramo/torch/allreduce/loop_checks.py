"""Detects training loops that a joiner or a restart could not continue."""

from __future__ import annotations

import threading

from torch.optim import Optimizer

from paramo.errors import InvalidArgument
from paramo.torch.messages import invalid, warn

_READ_AHEAD = (
    "the loop reads ahead of optimizer.batches, which then misplaces the run's "
    "position and the end of the epoch"
)
_ORDER = (
    "make batches the outermost wrapper, as in "
    "optimizer.batches(optimizer.prefetch(loader))"
)


def read_ahead_error() -> InvalidArgument:
    return invalid(_READ_AHEAD, _ORDER)


class LoopChecks:
    """Attributes:
    is_pushing: a hybrid step is under way, in which `prefetch` reads.
    is_in_epoch: a loop over `batches` is under way.
    """

    def __init__(self) -> None:
        self.is_pushing = self.is_in_epoch = False
        self.steps = 0  # of this worker
        self._skipped_first = False  # the epoch's first batch was not trained
        self._stepped: set[Optimizer] = set()

    def before_read(self, thread: int, skipped_first: bool) -> None:
        """`thread` has called `batches`."""
        if self.is_pushing or threading.get_ident() != thread:
            raise read_ahead_error()
        self._skipped_first = skipped_first

    def after_step(self) -> None:
        self.steps += 1
        if self._skipped_first and not self.is_in_epoch:
            self._skipped_first = False
            warn(f"{_READ_AHEAD}; {_ORDER}")

    def after_other_step(
        self, other: Optimizer, index: int, has_reduced: bool
    ) -> None:
        """Joiners and saves take a step's first backward pass for the loop's.

        Args:
            index: of `other` in `state=`.
            has_reduced: there was a backward pass since the wrapped step.
        """
        is_late = other not in self._stepped and self.steps and has_reduced
        self._stepped.add(other)
        if not is_late:
            return
        name = f"state[{index}] ({type(other).__name__})"
        problem = (
            f"{name} has its backward pass and step after those of the wrapped "
            "optimizer, so joiners and saves would get half an iteration"
        )
        hint = f"wrap {name}, or whichever steps last, and pass the others in "
        if self.steps == 1:
            raise invalid(problem, f"{hint}state=")
        # An optimizer that pauses at first may well come first in the loop.
        warn(f"unless it comes first in the loop, {problem}; {hint}state=")
