"""Orders a change of weights among the workers that share them."""

from __future__ import annotations

import weakref
from collections.abc import Callable

import numpy as np

from paramo.cluster import Cluster
from paramo.job import Job
from paramo.rules import BSP
from paramo.torch import peers
from paramo.torch.messages import warn
from paramo.torch.registry import registry

# Release 0.3.0 chose these, for a table that also held messages.
_MARK_DIM, _MARK_KEY = 1024, (1 << 62) + 1

# The empty steps of each job, and the step at which it refused a change.
_empty_steps: weakref.WeakKeyDictionary[Job, int] = weakref.WeakKeyDictionary()
_refused_at: weakref.WeakKeyDictionary[Job, int] = weakref.WeakKeyDictionary()


def run(cluster: Cluster, assign: Callable[[], object]) -> None:
    """Assigns values that every worker has computed from the current ones."""
    if peers.uses_ddp(cluster):
        peers.once(cluster, assign)
    elif prepare(cluster):
        assign()


def prepare(cluster: Cluster) -> bool:
    """Ends an empty step, which the following assign waits for.

    Otherwise a slow peer could pull the assigned weights and modify them
    again. Unlike a barrier, this also works if only one worker assigns.

    Returns False if the assign must be left out, because this worker has just
    rejoined a job that its peers are training.
    """
    if before_assign := registry(cluster).before_assign:
        return before_assign()
    job = peers.shared_job(cluster)
    if job is None:
        return True
    if _refused_at.get(job) == job.step:
        return False
    empty = _empty_steps.get(job, 0)
    is_new = 0 < job._core.first_clock == job.step - empty
    _empty_steps[job] = empty + 1
    workers, count = job._spec["workers"], _end_empty_step(cluster, job)
    if count >= workers:
        return True
    if is_new and any(
        optimizer._dense.moved()
        for optimizer in registry(cluster).open_optimizers()
    ):
        _refused_at[job] = job.step
        warn(
            f"this worker rejoined job {job.name!r} while its peers train, so "
            "the weights that it loads or sets before its first step are "
            "ignored; load them before distribute instead"
        )
        return False
    if job.sync == BSP():
        warn(
            f"only {count} of {workers} workers load or change weights in "
            "this step. The change reaches all of them, and overwrites the "
            "steps that the others take meanwhile; make it on every worker, "
            "or on rank 0 before distribute"
        )
    return True


def _end_empty_step(cluster: Cluster, job: Job) -> int:
    """Returns the number of workers that have announced an empty step too."""
    table = cluster.table(f"{job.name}.exchange", _MARK_DIM, seed=1)
    keys = np.arange(job._spec["workers"]) + _MARK_KEY
    step = job.step + 1
    mark = np.zeros((1, table.dim), np.float32)
    mark[0, :2] = divmod(step, 1 << 16)
    table.assign([_MARK_KEY + job.rank], mark)
    job._skip_to(step)
    marks = table.pull(keys, codec="f32").astype(np.int64)
    return int(((marks[:, 0] << 16) + marks[:, 1] >= step).sum())
