"""The bias correction of `torch.optim.SparseAdam`.

SparseAdam corrects all rows by one count: the steps in which the table had a
gradient. The servers apply Adam without a correction, and each push carries
the correction in its rate.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import torch

from paramo.cluster import Cluster
from paramo.internal import Link
from paramo.table import Table
from paramo.table_batch import Edits, count_updates
from paramo.torch.names import step_count_name

_KEY = [0]


class StepCount:
    """The step count of one table, kept in a table of its own.

    Every step pushes to that table's only row. The servers count a row's
    updates once per round, so its count is right whichever workers had a
    gradient, and it is replicated and saved in snapshots like any row.
    """

    def __init__(self, cluster: Cluster, table: Callable[[], str]) -> None:
        """`table` returns the name of the counted table, once it is needed."""
        self._cluster = cluster
        self._counted = table
        self._table: Table | None = None
        self._known: int | None = None
        self._known_at: int | None = None  # the step of a shared job

    @property
    def name(self) -> str:
        return step_count_name(self._counted())

    @property
    def request(self) -> tuple[str, int, Any]:
        return self.name, 1, {"seed": 1}

    def advance(self, table: Table) -> tuple[float, Any]:
        """Returns this step's factor on the rate of `table`, and the part of
        its push that counts the step."""
        job = (member := Link(self._cluster).shared) and member.job
        self.refresh([self])
        assert self._known is not None
        self._known += 1
        self._known_at = job.step + 1 if job else None
        factor = math.sqrt(1 - table.rule_params["beta2"] ** self._known) / (
            1 - table.rule_params["beta1"] ** self._known
        )
        return factor, self.open()._push_part(_KEY, [[0.0]])

    @staticmethod
    def refresh(counts: Sequence[StepCount]) -> None:
        """Reads those that may be outdated, which have one connection."""
        member = Link(counts[0]._cluster).shared if counts else None
        step = member.job.step if member else None
        # Peers may have had gradients in the steps that this worker skipped.
        old = [x for x in counts if x._known is None or x._known_at != step]
        found = count_updates([(x.open(), _KEY) for x in old])
        for count, (known,) in zip(old, found, strict=True):
            count._known = int(known)
            count._known_at = step

    def open(self) -> Table:
        if self._table is None:
            name, dim, options = self.request
            self._table = Link(self._cluster).create_table(name, dim, **options)
        return self._table

    def forget(self, table: Table | None = None) -> None:
        """Call this when the table may have been changed or replaced."""
        self._table = table
        self._known = None

    def read(self) -> int:
        return int(self.open().read(_KEY).state["count"][0])

    def load(self, state: Mapping[str, Any]) -> dict[str, Any]:
        """Takes the count from an optimizer's state, the highest if it has one
        per row. Returns the state for the rows, which do not count steps."""
        self.forget()
        self.start(state, edits := Edits(self._cluster))
        edits.send()
        steps = torch.as_tensor(state.get("step", 0))
        return {
            name: torch.zeros_like(steps) if name == "step" else value
            for name, value in state.items()
        }

    def start(self, state: Mapping[str, Any], edits: Edits) -> None:
        """Adds the change that `load` makes."""
        steps = torch.as_tensor(state.get("step", 0))
        self._known = None
        if count := int(steps.max()) if steps.numel() else 0:
            counters = {"step": 0, "count": count}
            edits.assign(self.open(), _KEY, [[0.0]], counters)
        else:
            edits.delete(self.open(), _KEY)

    def saved(self, state: dict[str, Any]) -> dict[str, Any]:
        """Returns an optimizer's state with the count as its "step"."""
        if "keys" in state:
            steps = torch.full_like(state["keys"], self.read())
            return {**state, "step": steps}
        return {**state, "step": self.read()} if state else state
