"""`publish` for a run whose dense layers are on the servers."""

from __future__ import annotations

import functools
import json
import secrets
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from paramo._core import fault_point
from paramo.cluster import Cluster
from paramo.errors import FailedPrecondition
from paramo.records import Records
from paramo.torch import peers
from paramo.torch.model.bound import BoundModel
from paramo.torch.model.publisher import Publishing, left_to_peer
from paramo.torch.registry import registry
from paramo.versions import PublishRequest

if TYPE_CHECKING:
    from paramo.torch.servers.optimizer import DistributedOptimizer

_CLAIM = "publisher"
_CLOCKS_AHEAD_MAX = 17  # the largest staleness of `prefetch`, and one step


class StepPublisher:
    """The first worker to claim a step publishes it.

    There is no barrier, because a worker may sit out the step or not call at
    all. Under BSP the publisher holds back the next round until the cut.
    """

    def __init__(self, model: BoundModel) -> None:
        self._model, self._cluster = model, model.cluster
        self._records = Records(model.cluster, model.store.table)
        self._token = secrets.token_hex(8)
        # A claim from before this worker started may never be fulfilled.
        self._inherited = self._records.get([_CLAIM]).get(_CLAIM)
        model.store.check_run = functools.partial(
            _await_cut, model.cluster, model.store.table
        )

    def publish(self, request: PublishRequest, step: int) -> Publishing:
        cluster = self._cluster
        cluster._before_write()
        optimizers = registry(cluster).open_optimizers()
        optimizers = [x for x in optimizers if x._bound_model is self._model]
        for optimizer in optimizers:
            self._settle(optimizer)
        if peers.rank(cluster) is not None and not self._claim(step):
            return left_to_peer()
        fault_point("run.publish.claimed")
        if job := peers.shared_job(cluster):
            _await_round(cluster, self._model.store.table)
            self._model.store.write(run={"published": job.step})
        for optimizer in optimizers:
            optimizer._saves.save(is_forced=True)
        return self._model.publisher.start(request)

    def _settle(self, optimizer: DistributedOptimizer) -> None:
        optimizer._steps.drain()
        if peers.rank(self._cluster) is None:
            optimizer._startup.settle()
            optimizer._tables.bind()
            optimizer._dense.upload_changes(optimizer._steps)
        if not optimizer._matches_cluster():
            raise FailedPrecondition(
                "this worker's parameters are not the cluster's: they were "
                "changed after the last step, or the model was replaced",
                action=f"publish model {self._model.name}",
                hint="call publish() directly after step()",
            )
        optimizer._record_position()

    def _claim(self, step: int) -> bool:
        claim = json.dumps([step, self._token]).encode()
        while True:
            found = self._records.get([_CLAIM]).get(_CLAIM)
            if found and found != self._inherited:
                claimed, token = json.loads(found.value)
                if claimed >= step and token != self._token:
                    return False
            expect = {_CLAIM: found.version if found else 0}
            if self._records.commit({_CLAIM: claim}, expect):
                return True


def _await_round(cluster: Cluster, table: str) -> None:
    """A pull waits until the peers have ended the job's last step."""
    cluster.table(table).pull([0])


def _await_cut(cluster: Cluster, table: str, run: Mapping[str, Any]) -> None:
    """Delays the save of a worker that has run ahead of a publishing peer."""
    if "published" in run and (job := peers.shared_job(cluster)):
        if 0 < job.step - run["published"] <= _CLOCKS_AHEAD_MAX:
            _await_round(cluster, table)
