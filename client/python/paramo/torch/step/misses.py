"""Counts the lookups that prefetch has not served, and tells the user."""

from __future__ import annotations

import weakref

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
        self._served: dict[Rows, bool] = {}  # in the current batch
        self._mispredicted: set[Rows] = set()  # in the current batch
        self._wrong: dict[Rows, int] = {}  # batches in a row
        self._waits: dict[Rows, int] = {}  # in a row, of those with the table

    def is_hopeless(self, rows: Rows) -> bool:
        return self._wrong.get(rows, 0) >= _MISSES_MAX

    def note_hits(self, tables: list[Rows]) -> None:
        self._served = dict.fromkeys(tables, True) | self._served

    def note_miss(self, rows: Rows, was_predicted: bool) -> None:
        self._served[rows] = False
        if was_predicted:
            self._mispredicted.add(rows)

    def end_batch(self, was_prefetched: bool) -> None:
        served = self._served
        self._served = {}
        mispredicted = self._mispredicted
        self._mispredicted = set()
        if was_prefetched:
            self._wrong = {
                rows: count
                for rows, count in self._wrong.items()
                if count >= _MISSES_MAX or rows in mispredicted
            }
        for rows in mispredicted:
            self._wrong[rows] = self._wrong.get(rows, 0) + 1
        if wrong := [x for x in mispredicted if self._wrong[x] == _MISSES_MAX]:
            warn(self._report(wrong))
        unpredicted = []
        for rows in served if was_prefetched else ():
            waits = 0 if served[rows] else self._waits.get(rows, 0) + 1
            self._waits[rows] = waits
            if waits > _MISSES_MAX and rows not in _reported:
                unpredicted.append(rows)
        if unpredicted:
            say(self._report(unpredicted))

    def _report(self, tables: list[Rows]) -> str:
        _reported.update(tables)
        names = ", ".join(sorted({rows.name for rows in tables}))
        return (
            f"prefetch cannot predict the keys of {names}, so each step "
            f"waits for them. {self._advice}"
        )
