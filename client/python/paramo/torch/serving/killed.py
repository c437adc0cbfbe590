"""Refuses to attach a model whose workers took their dense layers with them."""

from __future__ import annotations

import contextlib

from paramo import _core
from paramo.cluster import Cluster
from paramo.errors import FailedPrecondition, NotFound, PermissionDenied
from paramo.internal import Link, Session
from paramo.torch.data.receipts import recorded_steps
from paramo.torch.model.store import ModelStore, Phase
from paramo.torch.names import table_name


def refuse_killed(cluster: Cluster, name: str) -> None:
    """Raises FailedPrecondition if the stored dense layers may be older than
    the tables, and no worker is left to save newer ones."""
    store = ModelStore(cluster, name)
    manifest = store.manifest()
    if manifest is None or manifest.dense == "servers":
        return
    entries = manifest.used().values()
    has_layers = any(x.kind == "parameter" and not x.table for x in entries)
    if not (has_layers and any(x.table for x in entries)):
        return
    with contextlib.suppress(PermissionDenied):  # a reader may not see jobs
        if _has_workers(cluster, name) or _is_whole(store, manifest.dense):
            return
        raise FailedPrecondition(
            f"the workers of {name!r} stopped without saving, so its tables "
            "may be ahead of its dense layers",
            action="attach a model",
            hint="attach a version or a checkpoint; or first finish the run, "
            "from a checkpoint or with keep_tables=True",
        )


def _is_whole(store: ModelStore, dense: str) -> bool:
    run = store.run()
    step = run.get("step")
    if dense == "external":
        return (step or 0) >= recorded_steps(store.cluster, store.name)[0]
    has_finished = store.phase() is not Phase.UNFINISHED
    differs = run.get("mixed") or run.get("unsaved_load")
    return (has_finished or run.get("left_at") == step) and not differs


def _has_workers(cluster: Cluster, name: str) -> bool:
    job = table_name(f"{name}-job")
    with contextlib.suppress(NotFound):
        _, rows = _core.job_sessions(Link(cluster).native, job, True)
        return any(Session(*row).is_live for row in rows)
    return False
