"""Refuses to attach a model whose dense layers are older than its tables."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Mapping

from paramo.cluster import Cluster
from paramo.errors import FailedPrecondition, PermissionDenied
from paramo.internal import Link
from paramo.torch.data.receipts import recorded_steps
from paramo.torch.model.store import ModelStore, Phase
from paramo.torch.names import table_name


def refuse_killed(
    cluster: Cluster,
    name: str,
    clocks: Mapping[str, int] | None = None,
    follows: bool = False,
) -> None:
    """Raises FailedPrecondition if the stored dense layers may be older than
    the tables.

    Args:
        clocks: those of the jobs in the snapshot that the cluster holds.
        follows: the reader will refresh, so live workers may save later.
    """
    store = ModelStore(cluster, name)
    manifest = store.manifest()
    if manifest is None or manifest.dense == "servers":
        return
    entries = manifest.used().values()
    has_layers = any(x.kind == "parameter" and not x.table for x in entries)
    if not (has_layers and any(x.table for x in entries)):
        return
    job = table_name(f"{name}-job")
    clock = None if clocks is None else clocks.get(job, 0)
    with contextlib.suppress(PermissionDenied):  # a reader may not see jobs
        if _is_whole(store, manifest.dense, clock):
            return
        if follows and _has_workers(cluster, job):
            return
        store.records.forget()  # they may just have saved and left
        if not _is_whole(store, manifest.dense, clock):
            raise FailedPrecondition(
                f"the workers of {name!r} have not saved its last steps, so "
                "its tables may be ahead of its dense layers",
                action="attach a model",
                hint="attach a version or a checkpoint. In the trainer, first "
                "call optimizer.checkpoint(); to follow a trainer, pass "
                "refresh_every=. After a kill, first finish the run, from a "
                "checkpoint or with keep_tables=True",
            )


def _is_whole(store: ModelStore, dense: str, clock: int | None) -> bool:
    run = store.run()
    step = run.get("step") or 0
    if dense == "external":
        return step >= recorded_steps(store.cluster, store.name)[0]
    if run.get("mixed") or run.get("unsaved_load"):
        return False
    if store.phase() is not Phase.UNFINISHED:
        return True
    if clock is None:
        return run.get("left_at") == step
    return bool(clock <= run.get("clock", clock))


def _has_workers(cluster: Cluster, job: str) -> bool:
    """A killed worker counts as live until its lease expires."""
    link = Link(cluster)
    link.await_heartbeats(job, time.monotonic())
    return any(x.is_live for x in link.sessions(job))
