"""What `settle` of the test kit waits for."""

import pytest
from support.recovery_cluster import RecoveryCluster
from support.settling import find_obstacle
from support.storage_cluster import StorageCluster
from support.waiting import wait_until

pytestmark = pytest.mark.in_memory


def column(nodes, name):
    return sorted(server[name] for server in nodes.cli("server", "list"))


def test_it_waits_for_a_failover_and_the_repair(tmp_path):
    with RecoveryCluster(tmp_path, servers=3) as nodes:
        nodes.create()
        nodes.settle()
        with nodes.faults.hold("coordinator.repair.step"):
            nodes.kill("server-1")
            assert find_obstacle(nodes.address)
            wait_until(
                lambda: "lacks a replica" in find_obstacle(nodes.address)
            )
        nodes.settle()
        assert column(nodes, "replicas") == [0, 4, 4]
        assert sum(column(nodes, "shards")) == 4


@pytest.mark.parametrize(
    ("flags", "replicas"),
    [([], [0, 0, 4, 4]), (["--balance-after=200ms"], [2, 2, 2, 2])],
)
def test_it_waits_for_the_balancer_if_that_is_on(tmp_path, flags, replicas):
    with StorageCluster(tmp_path, servers=2, coordinator_flags=flags) as nodes:
        nodes.start()
        nodes.servers += ["server-3", "server-4"]
        nodes.start()
        nodes.settle()
        assert column(nodes, "replicas") == replicas
        assert not any(nodes.cli("status")["moves"].values())
