"""Upgrades a running cluster in the orders of docs/upgrading.md.

PARAMO_RELEASED_BUILD names the build directory of a release, with its
coordinator, server and Python package.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from recovery_cluster import RecoveryCluster
from storage_cluster import TIMEOUT

RELEASED = os.environ.get("PARAMO_RELEASED_BUILD")
SERVERS = ["server-1", "server-2", "server-3"]
# Pushes until its input ends, and prints the number of pushes.
WORKER = """
import select, sys
import numpy as np
import paramo
with paramo.connect(sys.argv[1], timeout=60) as client:
    table = client.table("t", dim=2, rule=paramo.SGD(lr=1))
    keys, count = np.arange(64), 0
    print(paramo.__version__, flush=True)
    while not select.select([sys.stdin], [], [], 0)[0]:
        table.push(keys, np.ones((64, 2), np.float32))
        count += 1
    print(count)
"""


@pytest.mark.skipif(not RELEASED, reason="PARAMO_RELEASED_BUILD is not set")
@pytest.mark.parametrize(
    "order", [["coordinator", *SERVERS], [*SERVERS, "coordinator"]]
)
def test_a_rolling_upgrade_fails_and_loses_no_push(
    tmp_path, monkeypatch, order
):
    with RecoveryCluster(tmp_path, servers=len(SERVERS)) as nodes:
        with monkeypatch.context() as released:
            released.setenv("PARAMO_BIN", str(Path(RELEASED, "bin")))
            nodes.create("--replicas=2")
        nodes.wait_for_replicas(2)
        with subprocess.Popen(
            [sys.executable, "-c", WORKER, nodes.address],
            env={**os.environ, "PYTHONPATH": str(Path(RELEASED, "python"))},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        ) as worker:
            print("the worker runs release", worker.stdout.readline())
            for name in order:
                nodes.processes[name].terminate()
                assert nodes.processes.pop(name).wait(TIMEOUT) == 0
                nodes.start_coordinator()
                nodes.start_servers()
                nodes.wait_for_replicas(2)
            count = int(worker.communicate(timeout=TIMEOUT)[0])
        assert worker.returncode == 0 and count > 0
        nodes.push("t")
        assert nodes.counts() == {"t": {count + 1}}
