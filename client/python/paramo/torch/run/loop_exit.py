"""Tells an exception from a `break` in the program's loop over batches.

Python closes the loop's generator in the same way for both, and hides a pending
exception from the generator. Only the exception's traceback shows the cause.
"""

from __future__ import annotations

import sys

from paramo.torch import callers


class LoopExit:
    """Create it when the loop begins."""

    def __init__(self) -> None:
        self._reported = _last_reported()

    def was_interrupted(self) -> bool:
        """Call this in the generator, while the generator is being closed."""
        if callers.is_unwinding():
            return True
        # A variable, such as a progress bar, has kept the generator since then.
        return _last_reported() != self._reported


def _last_reported() -> int:
    """Identifies the last exception that a notebook or a shell has shown. A
    reference would keep the frames of that exception alive."""
    return id(getattr(sys, "last_traceback", None))
