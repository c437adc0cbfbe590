"""Coordination among the workers of a job or of torch.distributed."""

import io
import os
from collections.abc import Callable
from typing import Any

import torch
from torch import Tensor, distributed
from torch.utils._pytree import tree_map_only

from paramo.cluster import Cluster
from paramo.job import Job
from paramo.records import Mailbox
from paramo.torch.registry import registry


def join(job: Job) -> None:
    """Joins a job. Another `workers` or `lease` waits for old leases to end."""
    job._awaits_leases = True
    job._joined()


def shared_job(cluster: Cluster) -> Job | None:
    """Returns the current job if it has several workers."""
    job = cluster._job
    return job if job is not None and job._spec["workers"] > 1 else None


def is_rejoining(cluster: Cluster) -> bool:
    """Whether the peers may be training, and so never reach a setup barrier."""
    job = shared_job(cluster)
    return job is not None and 0 < job.step == job._core.first_clock


def may_have_started(cluster: Cluster) -> bool:
    """Whether a peer can be past its setup, when this worker begins its own."""
    if shared_job(cluster):
        return is_rejoining(cluster)
    return os.getenv("WORLD_SIZE", "1") != "1"


def await_setup(cluster: Cluster) -> bool:
    """Whether the peers, if there are any, write nothing during `once`."""
    return bool(registry(cluster).before_assign or uses_ddp(cluster)
                or not may_have_started(cluster))


def uses_ddp(cluster: Cluster) -> bool:
    return (cluster._job is None and distributed.is_available()
            and distributed.is_initialized()
            and distributed.get_world_size() > 1)


def rank(cluster: Cluster) -> int | None:
    """Returns this worker's rank, or None if it has no peers."""
    if job := shared_job(cluster):
        return job.rank
    return distributed.get_rank() if uses_ddp(cluster) else None


def is_first(cluster: Cluster) -> bool:
    """Whether this is rank 0 of the launcher, or else of the job.

    A job numbers its workers in order of arrival.
    """
    job = shared_job(cluster)
    if job and os.getenv("WORLD_SIZE") == str(job._spec["workers"]):
        return os.getenv("RANK", str(job.rank)) == "0"
    return not rank(cluster)


def once(cluster: Cluster, action: Callable[[], object]) -> None:
    """Runs `action` on rank 0 while the other workers wait."""
    if registry(cluster).before_assign:
        action()  # a hybrid run's leader comes first, and the others resume
    elif job := shared_job(cluster):
        job.barrier("torch-before")
        if is_first(cluster):
            action()
        job.barrier("torch-after")
    elif uses_ddp(cluster):
        distributed.barrier()
        if distributed.get_rank() == 0:
            action()
        distributed.barrier()
    else:
        action()


def gather(cluster: Cluster, value: Any) -> list[Any]:
    """Returns the live workers' values (containers of tensors) by rank."""
    if job := shared_job(cluster):
        return _gather_in_job(cluster, job, value)
    if not uses_ddp(cluster):
        return [value]
    values = [None] * distributed.get_world_size()
    # A pickled GPU tensor would be loaded onto the sender's GPU.
    distributed.all_gather_object(
        values, tree_map_only(Tensor, Tensor.cpu, value))
    return values


def _gather_in_job(cluster: Cluster, job: Job, value: Any) -> list[Any]:
    mailbox, stream = Mailbox(cluster, f"{job.name}.mail"), io.BytesIO()
    torch.save((job.step, value), stream)
    mailbox.write(job.rank, stream.getvalue())
    job.barrier("mail-written")
    messages = mailbox.read(range(job._spec["workers"]))
    job.barrier("mail-read")
    mailbox.delete(job.rank)
    loaded = (torch.load(io.BytesIO(messages[sender]), map_location="cpu",
                         weights_only=True) for sender in sorted(messages))
    # A crashed worker may have left a message of an earlier step.
    return [value for step, value in loaded if step == job.step]
