"""The data directories in RELEASE-curves.tar.xz.

The coordinator has the history of two runs, with held-out values, and the
events of a failover. `stored.json` has what the release printed for them.
Committed archives depend on everything defined here.
"""

import json

from archives import remove_scratch_files
from support.storage_cluster import CLI_PERIOD, FAILOVER, StorageCluster
from support.versions import make_model
from support.waiting import TIMEOUT, wait_until

import paramo
from paramo.internal import Membership

MODEL, JOB = "shop", "shop-job"


def cluster_in(directory):
    return StorageCluster(
        directory, servers=2, flags=["--log-buffer-bytes=64MiB"]
    )


def read_history(nodes):
    return {
        "runs": nodes.cli("history", MODEL),
        "curves": nodes.cli("history", MODEL, "--run=all"),
        "events": nodes.cli("cluster", "events"),
    }


def train(client, label, steps):
    with client.job(JOB, sync=paramo.Async(), lease=TIMEOUT) as job:
        Membership(job).name_run(MODEL, label)
        for step in range(1, steps + 1):
            job.report(loss=1 / step, examples=10)
        job.report_metrics({"auc": steps / 10})


def write(directory):
    with cluster_in(directory) as nodes:
        nodes.failure_timeout = FAILOVER
        nodes.start()
        nodes.settle()
        with paramo.connect(nodes.address, timeout=TIMEOUT) as client:
            make_model(client, MODEL)
            train(client, "monday", 3)
            train(client, "tuesday", 5)
        nodes.kill("server-2")
        wait_until(
            lambda: "Failover" in str(nodes.cli("cluster", "events")),
            CLI_PERIOD,
        )
        nodes.start()
        nodes.settle()
        (directory / "stored.json").write_text(json.dumps(read_history(nodes)))
        nodes.stop()
    remove_scratch_files(directory)
