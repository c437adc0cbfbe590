"""Detects training loops that a joiner or a restart could not continue."""

from __future__ import annotations

from torch.optim import Optimizer

from paramo.torch.messages import invalid, read_ahead_error, warn


class LoopChecks:
    """Attributes:
    steps: of this worker.
    skipped_first: the epoch's first batch was not trained.
    """

    def __init__(self) -> None:
        self.steps = 0
        self.skipped_first = False
        self._stepped: set[Optimizer] = set()

    def after_step(self, is_in_loop: bool) -> None:
        self.steps += 1
        if self.skipped_first and not is_in_loop:
            self.skipped_first = False
            raise read_ahead_error()

    def after_other_step(
        self, other: Optimizer, argument: str, has_reduced: bool
    ) -> None:
        """Joiners and saves take a step's first backward pass for the loop's.

        Args:
            argument: the name of `other`, such as "state[0]".
            has_reduced: there was a backward pass since the wrapped step.
        """
        is_late = other not in self._stepped and self.steps and has_reduced
        self._stepped.add(other)
        if not is_late:
            return
        name = f"{argument} ({type(other).__name__})"
        problem = (
            f"{name} has its backward pass and step after those of the wrapped "
            "optimizer, so joiners and saves would get half an iteration"
        )
        hint = f"wrap {name}, or whichever steps last, and pass the others in "
        if self.steps == 1:
            raise invalid(problem, f"{hint}state=")
        # An optimizer that pauses at first may well come first in the loop.
        warn(f"unless it comes first in the loop, {problem}; {hint}state=")
