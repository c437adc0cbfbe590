"""Tells an exception from a `break` in the program's loop over batches.

Python closes the loop's generator in the same way for both, and hides a pending
exception from the generator. Only the exception's traceback shows the cause.
"""

from __future__ import annotations

import dis
import gc
import inspect
import sys
from types import FrameType, TracebackType

_POPS = "POP_TOP", "POP_ITER"  # with which `break` drops the loop's iterator


class LoopExit:
    """Create it when the loop begins."""

    def __init__(self) -> None:
        self._reported = _last_reported()

    def was_interrupted(self) -> bool:
        """Call this in the generator, while the generator is being closed."""
        frame = _program_frame()
        if frame is not None:
            if dis.opname[frame.f_code.co_code[frame.f_lasti]] in _POPS:
                return False  # which spares the search through all objects
            if _is_unwinding(frame):
                return True
        # A variable, such as a progress bar, has kept the generator since then.
        return _last_reported() != self._reported


def _last_reported() -> int:
    """Identifies the last exception that a notebook or a shell has shown. A
    reference would keep the frames of that exception alive."""
    return id(getattr(sys, "last_traceback", None))


def _program_frame() -> FrameType | None:
    """Skips the generators that are being closed, such as that of tqdm."""
    frame: FrameType | None = sys._getframe(2)
    while frame and frame.f_code.co_flags & inspect.CO_GENERATOR:
        frame = frame.f_back
    return frame


def _is_unwinding(frame: FrameType) -> bool:
    """Python adds a frame to the traceback before it ends its loops."""
    return any(
        isinstance(x, TracebackType) and x.tb_lasti == frame.f_lasti
        for x in gc.get_referrers(frame)
    )
