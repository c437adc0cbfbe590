"""What the commands and the dashboard say while servers are lost."""

import subprocess

from dashboard_support import overview
from support.forked_python import FORKED_PYTHON
from support.storage_cluster import CLI_PERIOD, FAILOVER, StorageCluster
from support.waiting import TIMEOUT, wait_until

import paramo
from paramo.local import binary

WORKER = """
import os, sys, paramo
with paramo.connect(sys.argv[1]) as cluster:
    with cluster.job("run", sync=paramo.Async(), workers=2, lease=60) as job:
        os._exit(job.rank)
"""


def start(nodes, zones="abc"):
    nodes.coordinator_flags = ["--replicas=2", "--dashboard-listen=127.0.0.1:0"]
    nodes.start_coordinator(*nodes.shape_flags)
    for name, zone in zip(nodes.servers, zones, strict=True):
        nodes.start_server(name, f"--zone={zone}")
    nodes.settle()


def text(address, *args):
    done = subprocess.run(
        [binary("paramo"), *args, f"--address={address}"],
        capture_output=True,
        text=True,
        check=False,
    )
    return done.stdout + done.stderr


def states(nodes, primary=None):
    return {
        shard["state"]
        for shard in nodes.cli("shard", "list")
        if primary in (None, shard["primary"])
    }


def test_a_critical_zone_is_named_and_its_loss_is_told_truly(tmp_path):
    with StorageCluster(
        tmp_path, servers=3, shards=8, failure_timeout=FAILOVER
    ) as nodes:
        start(nodes, zones="aab")
        assert nodes.problems()["zones"].startswith(
            "losing zone a would stop training: it has 2 of 3 servers"
        )
        gauge = "paramo_coordinator_zones_critical"
        assert nodes.metric("coordinator", gauge) == 1

        nodes.kill("server-1", "server-2")
        wait_until(
            lambda: states(nodes) == {"primary down", "pulls only"}, CLI_PERIOD
        )
        assert states(nodes, primary=3) == {"pulls only"}
        assert nodes.problems()["shards"].startswith("0 of 8 serving")
        status = text(nodes.address, "status")
        assert "more than half of the servers are down" in status
        assert "retire lost ones with `paramo server drain`" in status

        nodes.kill("server-3")
        wait_until(lambda: states(nodes) == {"offline"}, CLI_PERIOD)
        nodes.start_server("server-3", "--zone=b")
        assert not states(nodes) & {"serving", "pulls only"}


def test_a_dead_server_shows_without_a_leader_and_under_a_new_one(tmp_path):
    # No coordinator marks the server as down within the long failure timeout.
    with StorageCluster(tmp_path, servers=3, shards=8) as nodes:
        start(nodes)
        # The state shows a shard as served before its replicas have met.
        with paramo.connect(nodes.address, deadline=TIMEOUT) as client:
            client.table("t", dim=1).push(range(200), [[1.0]] * 200)
        survivor = nodes.cli("server", "list")[1]["address"]
        nodes.kill("coordinator", "server-1")
        for command in "status", "job list", "model list", "doctor":
            failed = subprocess.run(
                [binary("paramo"), *command.split(), "--timeout=1s"]
                + [f"--address={nodes.address}"],
                capture_output=True,
                text=True,
            )
            said = failed.stdout + failed.stderr
            assert "start the coordinator" in said and "UNKNOWN" not in said
        both = f"{nodes.address},{survivor}"
        for command in ("server", "list"), ("shard", "list"):
            shown = text(both, *command)
            assert "no answer" in shown and "no coordinator leads" in shown

        nodes.start_coordinator(*nodes.shape_flags)
        servers = nodes.cli("server", "list")
        assert [x["status"] for x in servers] == ["no answer", "up", "up"]
        expected = []
        for shard in nodes.cli("shard", "list"):
            state, health = (
                ("no answer", "NO_PRIMARY")
                if shard["primary"] == 1
                else ("pulls only", "READ_ONLY")
                if "1" in shard["in_sync"]
                else ("serving", "OK")
            )
            assert shard["state"] == state
            expected.append(f"SHARD_HEALTH_{health}")
        url = f"http://{nodes.address_of('coordinator', 'dashboard')}/"
        wait_until(lambda: overview(url)["shardHealth"] == expected)
        assert "a primary that does not answer" in nodes.problems()["shards"]


def test_a_worker_is_unconfirmed_until_the_new_leader_hears_it(tmp_path):
    def workers():
        job = nodes.cli("job", "describe", "run")
        return [x["state"] for x in job["workers"]]

    with StorageCluster(tmp_path) as nodes:
        nodes.start()
        subprocess.check_call([*FORKED_PYTHON, "-c", WORKER, nodes.address])
        with (
            paramo.connect(nodes.address, timeout=TIMEOUT) as cluster,
            cluster.job("run", sync=paramo.Async(), workers=2, lease=60) as job,
        ):
            assert job.rank == 1
            assert workers() == ["live", "live"]
            nodes.kill("coordinator")
            nodes.start()
            wait_until(lambda: workers() == ["unconfirmed", "live"], CLI_PERIOD)
            assert nodes.cli("job", "list")[0]["unconfirmed"] == 1
