"""The data directories in RELEASE-run_ids.tar.xz.

The history has two unfinished runs with the label "monday". One is of the
PyTorch model MODEL, which stores its id. The other is of the job JOB, whose
program has given its id.
Committed archives depend on everything defined here.
"""

import contextlib
from pathlib import Path
from typing import Any

import released_runs as runs
from archives import remove_scratch_files
from support.storage_cluster import StorageCluster
from support.waiting import TIMEOUT

import paramo
from paramo.internal import Membership

MODEL, JOB = "bsp-unfinished", "named"
RUN_ID = 0xF00D_0000_0000_0001


def cluster_in(directory: Path) -> StorageCluster:
    return StorageCluster(
        directory, shards=1, flags=["--log-buffer-bytes=64MiB"]
    )


def opened(cluster: paramo.Cluster) -> contextlib.AbstractContextManager[Any]:
    return runs.opened(cluster, "bsp", "unfinished", "monday", 0)


def report(cluster: paramo.Cluster, label: str, fails: bool = False) -> None:
    """Reports a step of the run RUN_ID, in a job of its own."""
    with (
        contextlib.suppress(runs.Interrupted),
        cluster.job(JOB, sync=paramo.Async(), lease=TIMEOUT) as job,
    ):
        Membership(job).name_run("", label, run_id=RUN_ID)
        job.report(loss=1, examples=10)
        if fails:
            raise runs.Interrupted


def write(directory: Path) -> None:
    with cluster_in(directory) as nodes:
        nodes.start()
        with paramo.connect(nodes.address, timeout=TIMEOUT) as cluster:
            _interrupt_training(cluster)
            report(cluster, "monday", fails=True)
        nodes.stop()
    remove_scratch_files(directory)


def _interrupt_training(cluster: paramo.Cluster) -> None:
    def interrupt() -> None:
        if optimizer.run_steps == runs.STORED_STEPS:
            optimizer.checkpoint()
            raise runs.Interrupted

    with contextlib.suppress(runs.Interrupted), opened(cluster) as run:
        optimizer = run[1]
        runs.train(*run, interrupt)
