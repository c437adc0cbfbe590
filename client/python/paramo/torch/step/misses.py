"""Counts the lookups that prefetch has not served, and tells the user."""

from __future__ import annotations

import weakref
from collections.abc import Sequence

from paramo.torch.batch.call import Call
from paramo.torch.messages import say, warn
from paramo.torch.table.rows import Rows

_MISSES_MAX = 4  # batches in a row

_reported: weakref.WeakSet[Rows] = weakref.WeakSet()  # in any pass


class Misses:
    """Watches one pass over a loader. `advice` ends each report.

    Wrong predictions give a warning. Missing ones only give a line on stderr,
    because they are harmless and a program may turn warnings into errors.
    """

    def __init__(self, advice: str) -> None:
        self._advice = advice
        # The current batch's tables with a miss, and whether it was predicted.
        self._missed: dict[Rows, bool] = {}
        self._hit: set[Rows] = set()  # in the current batch, if any has waited
        self._wrong: dict[Rows, int] = {}  # batches in a row
        self._waits: dict[Rows, int] = {}  # in a row, of those with the table

    def is_hopeless(self, rows: Rows) -> bool:
        return self._wrong.get(rows, 0) >= _MISSES_MAX

    def note_hits(self, calls: Sequence[Call]) -> None:
        """Takes calls of which some may still lack their rows."""
        if self._waits:
            self._hit.update([x.rows for x in calls if x.batch])

    def note_miss(self, rows: Rows, was_predicted: bool) -> None:
        self._missed[rows] = was_predicted or self._missed.get(rows, False)

    def end_batch(self, was_prefetched: bool) -> None:
        if not (self._missed or self._hit or self._wrong):
            return
        missed, self._missed = self._missed, {}
        hit, self._hit = self._hit, set()
        mispredicted = [rows for rows in missed if missed[rows]]
        if was_prefetched:
            self._wrong = {
                rows: count
                for rows, count in self._wrong.items()
                if count >= _MISSES_MAX or missed.get(rows)
            }
        for rows in mispredicted:
            self._wrong[rows] = self._wrong.get(rows, 0) + 1
        if wrong := [x for x in mispredicted if self._wrong[x] == _MISSES_MAX]:
            warn(self._report(wrong))
        if not was_prefetched:
            return
        for rows in hit - missed.keys():
            self._waits.pop(rows, None)
        for rows in missed:
            self._waits[rows] = self._waits.get(rows, 0) + 1
        late = [x for x in missed if self._waits[x] > _MISSES_MAX]
        if unpredicted := [x for x in late if x not in _reported]:
            say(self._report(unpredicted))

    def _report(self, tables: list[Rows]) -> str:
        _reported.update(tables)
        names = ", ".join(sorted({rows.name for rows in tables}))
        return (
            f"prefetch cannot predict the keys of {names}, so each step "
            f"waits for them. {self._advice}"
        )
