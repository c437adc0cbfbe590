"""Chooses the worker of a job that publishes a step."""

from __future__ import annotations

import functools
import json
import secrets
from collections.abc import Mapping
from typing import Any

from paramo._core import fault_point
from paramo.cluster import Cluster
from paramo.internal import Link
from paramo.torch.model.bound import BoundModel
from paramo.torch.model.store import PUBLISHER
from paramo.torch.team import team_of

_CLOCKS_AHEAD_MAX = 17  # the largest staleness of `prefetch`, and one step


class StepClaim:
    """The first worker to claim a step publishes it.

    There is no barrier, because a worker may sit out the step or not call at
    all. Under BSP the publisher holds back the next round until the cut.
    """

    def __init__(self, model: BoundModel) -> None:
        self._model = model
        self._cluster = model.cluster
        self._records = model.store.records
        self._token = secrets.token_hex(8)
        # A claim from before this worker started may never be fulfilled.
        self._inherited = self._records.get([PUBLISHER]).get(PUBLISHER)
        model.store.check_run = functools.partial(
            _await_cut, model.cluster, model.store.table
        )

    def take(self, step: int) -> bool:
        """Returns whether this worker publishes the step."""
        cluster = self._cluster
        store = self._model.store
        if team_of(cluster).rank is not None and not self._claim(step):
            return False
        fault_point("run.publish.claimed")
        if member := Link(cluster).shared:
            _await_round(cluster, store.table)
            store.write(run={"published": member.job.step})
        return True

    def _claim(self, step: int) -> bool:
        claim = json.dumps([step, self._token]).encode()
        while True:
            found = self._records.get([PUBLISHER]).get(PUBLISHER)
            if found and found != self._inherited:
                claimed, token = json.loads(found.value)
                if claimed >= step and token != self._token:
                    return False
            expect = {PUBLISHER: found.version if found else 0}
            if self._records.commit({PUBLISHER: claim}, expect):
                return True


def _await_round(cluster: Cluster, table: str) -> None:
    """A pull waits until the peers have ended the job's last step."""
    cluster.table(table).pull([0])


def _await_cut(cluster: Cluster, table: str, run: Mapping[str, Any]) -> None:
    """Delays the save of a worker that has run ahead of a publishing peer."""
    if "published" in run and (member := Link(cluster).shared):
        if 0 < member.job.step - run["published"] <= _CLOCKS_AHEAD_MAX:
            _await_round(cluster, table)
