"""Where replicas go, and how many there are, if no flag says so."""

import numpy as np
from support.recovery_cluster import KEYS, ONES, RecoveryCluster, open_table
from support.storage_cluster import CLI_PERIOD, PATIENT
from support.waiting import wait_until

import paramo


def list_holders(nodes):
    shards = nodes.cli("shard", "list")
    return [set(map(int, shard["in_sync"].split())) for shard in shards]


def test_a_server_on_a_new_host_gets_a_replica_of_every_shard(tmp_path):
    with RecoveryCluster(tmp_path) as nodes:
        nodes.failure_timeout = PATIENT
        nodes.create("--balance-after=1h")
        assert "hosts" not in nodes.problems()
        nodes.start_server("server-3", "--host-id=other")
        assert nodes.problems()["hosts"].startswith("4 of 4 shards")
        nodes.kill_coordinator()
        nodes.start_coordinator("--balance-after=10ms")
        uneven = "it has 2 of 3 servers"
        wait_until(lambda: uneven in nodes.problems()["hosts"], CLI_PERIOD)
        assert all(3 in holders for holders in list_holders(nodes))


def test_a_second_server_brings_the_second_replica(tmp_path):
    with RecoveryCluster(tmp_path, servers=1) as nodes:
        nodes.create("--balance-after=10ms")
        with paramo.connect(nodes.address) as client:
            open_table(client, "rows").push(KEYS, ONES)
        nodes.start_server("server-2")
        wait_until(lambda: list_holders(nodes) == [{1, 2}] * 4, CLI_PERIOD)
        nodes.kill("server-1")
        assert nodes.counts() == {"rows": {1}}
        nodes.kill_coordinator()
        nodes.start_coordinator()
        assert nodes.cli("status")["replicas"] == 2


def test_a_second_server_relieves_a_full_memory(tmp_path):
    """Each server has 32 MiB for rows, and the table takes 39 MiB."""
    keys, dim = np.arange(10_000), 1000
    with RecoveryCluster(tmp_path, servers=1) as nodes:
        nodes.failure_timeout = PATIENT
        nodes.flags = ["--memory-limit=256MiB"]
        nodes.create("--balance-after=10ms")
        with paramo.connect(nodes.address) as client:
            table = client.table("rows", dim=dim)
            for part in np.split(keys, 10):
                table.assign(part, np.ones((len(part), dim), np.float32))
            # After a restart, the coordinator waits for a fresh report.
            nodes.terminate("server-1")
            nodes.start_server("server-1")
            nodes.start_server("server-2")
            wait_until(lambda: list_holders(nodes).count({2}) == 2, CLI_PERIOD)
            cause = "a second replica does not fit into the memory of server 1"
            wait_until(
                lambda: cause in nodes.problems()["replicas"], CLI_PERIOD
            )
            client.drop("rows")
        wait_until(lambda: list_holders(nodes) == [{1, 2}] * 4, CLI_PERIOD)


def test_a_chosen_single_replica_stays_after_a_restart(tmp_path):
    with RecoveryCluster(tmp_path, servers=1) as nodes:
        nodes.failure_timeout = PATIENT
        nodes.create("--replicas=1")
        nodes.kill_coordinator()
        nodes.start_coordinator("--balance-after=10ms")
        nodes.start_server("server-2")
        wait_until(lambda: list_holders(nodes).count({2}) == 2, CLI_PERIOD)
        assert nodes.cli("status")["replicas"] == 1
        assert "replicas" not in nodes.problems()
