"""Lets a step's push say that a scheduler has left its predicted course, and
how many steps its optimizer has taken.

The save that says the same is written in the background. A peer that has sat
out the step, or a restarted worker, may read the extras before that.
"""

from __future__ import annotations

import zlib

import numpy as np

from paramo.cluster import Cluster
from paramo.torch.data.pushes import Notes
from paramo.torch.data.receipts import STEPS_KEY, Receipts, has_receipts
from paramo.torch.run.extras import Course

# For each row. They are below `STEPS_KEY`, and far above the keys of ranks.
_KEYS = 1 << 20


class ScheduleNote:
    """Two rows of the receipts, for the extras in the record of this name."""

    def __init__(self, cluster: Cluster, record: str) -> None:
        self._cluster = cluster
        self._key = STEPS_KEY - 1 - zlib.crc32(record.encode()) % _KEYS
        self._unsent: Notes = {}

    def set(self, course: Course | None) -> None:
        self._unsent = {}
        if course:
            value = 2 * course.epoch + course.rate
            self._unsent[self._key] = course.steps + 1, value

    def count(self, steps: int) -> None:
        self._unsent[self._key - _KEYS] = 0, steps

    def take(self) -> Notes:
        """Returns the rows for the next push, once."""
        notes = self._unsent
        self._unsent = {}
        return notes

    def read_count(self, model: str) -> int:
        """Returns the last count that a push has had, or 0."""
        if not has_receipts(self._cluster, model):
            return 0
        keys = np.array([self._key - _KEYS], np.uint64)
        _, counts = Receipts(self._cluster, model).read(keys, in_job=False)
        return int(counts[0])

    def read(self, model: str) -> Course | None:
        """The model must have receipts."""
        keys = np.array([self._key], np.uint64)
        tags, values = Receipts(self._cluster, model).read(keys, in_job=True)
        steps = int(tags[0]) - 1
        return Course(steps, *divmod(int(values[0]), 2)) if steps >= 0 else None
