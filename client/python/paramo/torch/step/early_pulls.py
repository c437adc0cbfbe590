"""Decides which tables are pulled before the step that refreshes them."""

from __future__ import annotations

from paramo.cluster import Cluster
from paramo.torch.step.lookup import Lookups
from paramo.torch.table.rows import Rows

# An early pull is wasted if the step fetches this share of its rows again: it
# then moves at least five bytes for each one that it saves the step.
_WASTED_SHARE = 0.8
_WASTED_MAX = 3  # in a row, before a table is left to the step
_TRIAL_BATCHES = 32  # after so many, all tables are pulled early once


class EarlyPulls:
    """Watches the early pulls of one pass over a loader."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._batches = 0
        self._wasted: dict[Rows, int] = {}

    def start(self, lookups: Lookups) -> None:
        self._batches += 1
        skipped = {x for x, n in self._wasted.items() if n >= _WASTED_MAX}
        is_trial = self._batches % _TRIAL_BATCHES == 0
        lookups.pull_early(self._cluster, () if is_trial else skipped)

    def finish(self, lookups: Lookups) -> None:
        """Takes lookups that have arrived, or that are being discarded."""
        for rows, share in lookups.refetched.items():
            count = self._wasted.get(rows, 0) + 1
            self._wasted[rows] = count if share >= _WASTED_SHARE else 0
