"""What the cluster does and logs while a server restarts."""

from support.processes import frozen
from support.recovery_cluster import RecoveryCluster
from support.storage_cluster import CLI_PERIOD
from support.waiting import wait_until

TABLES = 16


def count_replicas(nodes, server):
    listed = nodes.cli("shard", "list")
    return sum(str(server) in str(x["in_sync"]).split() for x in listed)


def test_shards_wait_for_a_loading_server_until_it_hangs(tmp_path):
    with RecoveryCluster(tmp_path, servers=3) as nodes:
        nodes.flags = ["--threads=1", "--memory-limit=256MiB"]
        nodes.create("--replicas=2", "--restart-grace=3s")
        for number in range(TABLES):
            nodes.push(f"rows{number}")
        nodes.terminate("server-3")  # stores its rows
        with nodes.faults.hold("server.load.step") as hold:
            # The grace does not run while the coordinator is frozen.
            with frozen(nodes.processes["coordinator"].pid):
                nodes.launch("server-3")
                hold.wait()

            def is_awaited():
                hold.allow()
                return "server 3 is loading" in nodes.output("coordinator")

            wait_until(is_awaited, CLI_PERIOD)
            wait_until(
                lambda: (
                    count_replicas(nodes, 1) == count_replicas(nodes, 2) == 4
                ),
                CLI_PERIOD,
            )
        nodes.start_server("server-3")
        assert all(counts == {1} for counts in nodes.counts().values())


def test_the_log_names_the_case_of_a_returning_copy(tmp_path):
    with RecoveryCluster(tmp_path) as nodes:
        nodes.create()
        nodes.push("rows")
        nodes.terminate("server-2")
        nodes.push("rows")
        nodes.start_server("server-2")
        nodes.wait_for_log("server-2", "may be overwritten (case superseded)")
