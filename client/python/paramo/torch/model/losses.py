"""Keeps the losses by which the gate notices that a run has diverged.

Each save puts their summary into the run's record, where any publisher finds
it. See docs/formats/model_manifest.md.
"""

from __future__ import annotations

import math
import statistics
import sys
from collections import deque
from collections.abc import Iterable, Mapping
from typing import Any

from torch import Tensor

_FIELD = "loss"
_FIRST_STEPS = 20  # from then on, the gate is stricter
_LAST_STEPS = 5
_CHANGE_FACTOR = 1.5  # half of the rise that the gate refuses
_NO_RANGE = math.inf, -math.inf


class ReportedLosses:
    """The first and the last losses of a run, as this worker has seen them.

    Of several optimizers, the first that reports a loss counts. A tensor is
    read as late as possible, because that waits for its GPU.

    Attributes:
        label: of the run, if it has one.
    """

    def __init__(self) -> None:
        self.label: str | None = None
        self._first: list[Tensor | float] = []
        self._last: deque[Tensor | float] = deque(maxlen=_LAST_STEPS)
        self._steps = 0
        self._reporter: str | None = None
        self._has_changed_model = False  # otherwise the stored summary stays
        self._stored: Mapping[str, Any] = {}  # at the start or `note_stored`
        self._is_stored_foreign = False
        self._usual = _NO_RANGE  # of the losses that cannot outdate `_stored`

    def resume(self, run: Mapping[str, Any], continues: bool) -> None:
        """Takes the run's record at a start that keeps the stored model.

        Args:
            continues: this start is not the first of its run.
        """
        stored = run.get(_FIELD, {})
        if stored and continues and stored["label"] == self.label:
            self._stored = stored
            self._steps = stored["steps"]
            self._first = [stored["first"]] * min(self._steps, _FIRST_STEPS)
            self._last.extend([stored["last"]] * min(self._steps, _LAST_STEPS))
        else:
            self._is_stored_foreign = bool(stored)

    def add(self, optimizer: str, loss: object) -> None:
        """Ignores all but numbers; reading a DTensor would need all ranks."""
        self._has_changed_model = True
        kept: Tensor | float
        if type(loss) is Tensor and loss.numel() == 1:
            kept = loss.item() if loss.is_cpu else loss.detach()
        elif loss is not None and isinstance(loss, int | float):
            kept = loss
        else:
            return
        self._reporter = self._reporter or optimizer
        if optimizer == self._reporter:
            self._steps += 1
            self._last.append(kept)
            if len(self._first) < _FIRST_STEPS:
                self._first.append(kept)

    def note_load(self) -> None:
        """The last losses say nothing about weights that were loaded since."""
        self._has_changed_model = True
        self._last.clear()

    def fields(self) -> dict[str, Any]:
        """Returns the changes to the run's record for a save of this state."""
        return {_FIELD: self._summarize()} if self._has_changed_model else {}

    def find_update(self) -> dict[str, Any]:
        """Returns the changes to the run's record that cannot wait for a save,
        if the cluster gets the weights of each step. Call it before a step."""
        if self._is_stored_foreign:
            return {_FIELD: self._summarize()}
        if not self._last:
            return {}
        if self._stored.get("steps", 0) < _FIRST_STEPS <= self._steps:
            return self.fields()
        low, high = self._usual
        if low <= float(self._last[-1]) <= high:
            return {}
        if not (summary := self._summarize()) or summary["first"] <= 0:
            return {}
        level = max(summary["first"], self._stored.get("last", 0))
        low = level / _CHANGE_FACTOR
        high = level * _CHANGE_FACTOR
        self._usual = low if low > summary["first"] else -math.inf, high
        is_usual = self._usual[0] <= summary["last"] <= high
        return {} if is_usual else {_FIELD: summary}

    def note_stored(self, update: Mapping[str, Any]) -> None:
        """Takes the result of `find_update`."""
        self._stored = update[_FIELD] or {"steps": self._steps}
        self._is_stored_foreign = False
        self._usual = _NO_RANGE

    def _summarize(self) -> dict[str, Any] | None:
        half = self._steps // 2
        first = filter(math.isfinite, _read(self._first[:half]))
        if not (last := _read(list(self._last)[half - self._steps :])):
            return None
        return {
            "first": max(first, default=0.0),
            "last": min(statistics.median(last), sys.float_info.max),
            "steps": self._steps,
            "label": self.label,
        }


def _read(losses: Iterable[Tensor | float]) -> list[float]:
    """Leaves out NaNs, such as the mean loss of an empty batch."""
    return [x for x in map(float, losses) if x > -math.inf]
