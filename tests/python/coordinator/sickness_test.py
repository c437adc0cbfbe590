"""A server that is up but makes no progress loses its shards to its backups."""

import contextlib
import os
import subprocess
import sys
from pathlib import Path

import pytest
from support.forked_python import FORKED_PYTHON
from support.processes import started
from support.storage_cluster import CLI_PERIOD, FAILOVER, StorageCluster
from support.waiting import wait_until

# For each line of input, it makes calls with the default deadline and prints
# how often each row has been pushed to.
CLIENT = """
import sys
import numpy as np
import paramo

with paramo.connect(sys.argv[1]) as cluster:
    keys = np.arange(200)
    table = cluster.table("rows", dim=1, rule=paramo.SGD(lr=1),
                          durability="synced")
    for number, _ in enumerate(sys.stdin):
        push = table.push_async(keys, np.full((200, 1), -1, np.float32))
        with cluster.job(f"job-{number}", sync=paramo.Async(), workers=1):
            push.result()
        print(*np.unique(table.pull(keys)), flush=True)
"""


@pytest.fixture(scope="module")
def library(tmp_path_factory):
    path = tmp_path_factory.mktemp("sickness") / "sickness.so"
    source = Path(__file__).with_name("sickness_preload.cc")
    subprocess.run(["c++", "-shared", "-fPIC", "-o", path, source], check=True)
    return path


class Patient:
    """Three servers and a client, which a test can make half-broken."""

    def __init__(self, nodes, client):
        self.nodes, self.client = nodes, client
        self.pushes = 0

    def pid(self, name):
        return self.nodes.processes[name].pid

    def server(self, name):
        return next(one for one in self.nodes.cli("server", "list")
                    if one["address"] == self.address(name))

    def address(self, name):
        return self.nodes.address_of(name)

    def cut(self, pid, name):
        """Loses what the process sends on its connections to the server."""
        port = self.address(name).rpartition(":")[2]
        (self.nodes.root / f"cut.{pid}.{port}").touch()

    def step(self):
        """Pushes once, and checks that every push has counted once."""
        self.pushes += 1
        print(file=self.client.stdin, flush=True)
        assert self.client.stdout.readline().split() == [f"{self.pushes}.0"]

    def wait_for_sets(self, is_right):
        """Waits until `is_right(primary, in_sync)` holds for every shard."""
        wait_until(lambda: all(
            is_right(str(shard["primary"]), shard["in_sync"].split())
            for shard in self.nodes.cli("shard", "list")), CLI_PERIOD)


@contextlib.contextmanager
def patient(root, library, replicas, python=FORKED_PYTHON):
    """Only a client in a new interpreter loads the library."""
    preload = os.environ.get("LD_PRELOAD", "")
    variables = {"LD_PRELOAD": f"{library} {preload}".strip(),
                 "SICKNESS_DIR": str(root), "PARAMO_SHM": "off",
                 "PARAMO_REPLICAS": str(replicas)}
    with (pytest.MonkeyPatch.context() as patch,
          StorageCluster(root, servers=3, shards=8,
                         failure_timeout=FAILOVER) as nodes):
        for name, value in variables.items():
            patch.setenv(name, value)
        nodes.start()
        with started([*python, "-c", CLIENT, nodes.address], text=True,
                     stdin=subprocess.PIPE, stdout=subprocess.PIPE) as client:
            cluster = Patient(nodes, client)
            cluster.step()
            yield cluster


def wait_for_replacement(cluster, victim):
    cluster.wait_for_sets(
        lambda _, in_sync: len(in_sync) == 2 and victim not in in_sync)


def test_a_server_with_a_hung_disk_is_replaced(tmp_path, library):
    with patient(tmp_path, library, replicas=2) as cluster:
        victim = str(cluster.server("server-1")["server"])
        (tmp_path / f"hung.{cluster.pid('server-1')}").touch()
        cluster.step()
        wait_for_replacement(cluster, victim)
        assert (f"server {victim} is sick: its "
                in cluster.nodes.output("coordinator"))


def test_a_primary_with_a_stuck_thread_is_replaced(tmp_path, library):
    with patient(tmp_path, library, replicas=2) as cluster:
        victim = str(cluster.server("server-1")["server"])
        with cluster.nodes.faults.hold("server.push.received",
                                       pid=cluster.pid("server-1")):
            cluster.step()
            cluster.wait_for_sets(lambda primary, _: primary != victim)
        cluster.step()


def test_an_isolated_server_does_not_drop_its_backups(tmp_path, library):
    with patient(tmp_path, library, replicas=3) as cluster:
        victim = str(cluster.server("server-1")["server"])
        for other in ("server-2", "server-3"):
            cluster.cut(cluster.pid("server-1"), other)
            cluster.cut(cluster.pid(other), "server-1")
        cluster.step()
        wait_for_replacement(cluster, victim)
        cluster.nodes.kill("server-1")
        cluster.step()


def test_a_server_that_a_client_misses_becomes_a_backup(tmp_path, library):
    with patient(tmp_path, library, replicas=3,
                 python=[sys.executable]) as cluster:
        victim = str(cluster.server("server-1")["server"])
        cluster.cut(cluster.client.pid, "server-1")
        cluster.step()
        cluster.wait_for_sets(
            lambda primary, in_sync: primary != victim and len(in_sync) == 3)
