"""The data directories in RELEASE-tags.tar.xz.

A built-in model with l2 has trained one day, so its rows have tags. The third
server then stopped, and its shards wait for it. `m.npz` is the same model from
--reference. Committed archives depend on everything defined here.
"""

import contextlib

from archives import remove_scratch_files
from data import use_tags_test as use_tags
from support import worker_runs
from support.storage_cluster import CLI_PERIOD, StorageCluster
from support.waiting import TIMEOUT, wait_until

import paramo

ABSENT = "server-3"


def cluster_in(directory):
    return StorageCluster(
        directory,
        servers=3,
        flags=["--log-buffer-bytes=64MiB"],
        coordinator_flags=["--restart-grace=1h"],
    )


def is_awaited(nodes):
    problems = nodes.cli("status")["problems"]
    return any(" s more" in problem["found"] for problem in problems)


def train_day(nodes, day, *flags):
    use_tags.write_day("daily", day)
    worker_runs.run(worker_runs.JOB, f"--address={nodes.address}", *flags)


def write(directory):
    with contextlib.chdir(directory), cluster_in(directory) as nodes:
        nodes.start()
        nodes.settle()
        train_day(nodes, 0)
        worker_runs.train()
        with paramo.connect(nodes.address, timeout=TIMEOUT) as client:
            client.snapshot("day", directory / "store")
        nodes.servers.remove(ABSENT)
        nodes.terminate(ABSENT)
        wait_until(lambda: is_awaited(nodes), CLI_PERIOD)
        nodes.stop()
    for name in "day.csv", "job.yaml":
        (directory / name).unlink()
    remove_scratch_files(directory)
