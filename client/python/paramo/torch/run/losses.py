"""Keeps the losses by which the gate notices that a run has diverged."""

from __future__ import annotations

import math
import statistics
from collections import deque
from collections.abc import Iterable

from torch import Tensor

_FIRST_STEPS = 20
_LAST_STEPS = 5


class ReportedLosses:
    """The first and the last losses that this worker's steps have reported.

    A tensor is read only for a version, because that waits for its GPU.
    """

    def __init__(self) -> None:
        self._first: list[Tensor | float] = []
        self._last: deque[Tensor | float] = deque(maxlen=_LAST_STEPS)
        self._steps = 0

    def add(self, loss: object) -> None:
        """Ignores all but numbers; reading a DTensor would need all ranks."""
        kept: Tensor | float
        if type(loss) is Tensor and loss.numel() == 1:
            kept = loss.item() if loss.is_cpu else loss.detach()
        elif isinstance(loss, int | float):
            kept = loss
        else:
            return
        self._steps += 1
        self._last.append(kept)
        if len(self._first) < _FIRST_STEPS:
            self._first.append(kept)

    def summarize(self) -> tuple[float, float, int] | None:
        """Returns the fields of ReportedLoss in paramo/versions.h."""
        half = self._steps // 2
        first = _read_finite(self._first[:half])
        last = _read_finite(list(self._last)[half - self._steps :])
        if not last:
            return None
        return max(first, default=0.0), statistics.median(last), self._steps


def _read_finite(losses: Iterable[Tensor | float]) -> list[float]:
    """A gradient scaler skips the steps whose loss has overflowed."""
    return [x for x in map(float, losses) if math.isfinite(x)]
