"""A server deletes its copy of a shard that has moved to other servers."""

import contextlib
import subprocess
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
from support.fault_points import point_names
from support.storage_cluster import CLI_PERIOD, StorageCluster
from support.waiting import TIMEOUT, wait_until

import paramo

KEYS, DIM = np.arange(20_000, dtype=np.uint64), 16
WIPE_POINTS = [x for x in point_names() if x.startswith("server.wipe.")]


class Growing(StorageCluster):
    """Starts with one server for each replica, and counts the pushes."""

    def __init__(self, root, replicas):
        super().__init__(
            root,
            servers=replicas,
            shards=2 * replicas,
            flags=["--flush-interval=20ms", "--log-segment-bytes=1MiB"],
            coordinator_flags=[
                f"--replicas={replicas}",
                "--balance-after=100ms",
            ],
        )
        self.pushes = 0
        self.deletions = self.faults.hold("server.leftover.step")
        self.faults.hold("server.leftover.due")

    def connect(self):
        return paramo.connect(self.address, timeout=TIMEOUT, deadline=TIMEOUT)

    def push_and_check(self):
        with self.connect() as client:
            table = client.table("t", dim=DIM, rule=paramo.SGD(lr=1))
            table.push(KEYS, np.full((len(KEYS), DIM), -1, np.float32))
            self.pushes += 1
            assert (table.pull(KEYS) == self.pushes).all()

    def grow(self, transfers=False):
        """Adds a server, and waits until an old server has lost a replica.

        `transfers` hands a shard to it by command, which does not wait for a
        running snapshot as rebalancing does.
        """
        old = len(self.servers)
        self.servers.append(f"server-{old + 1}")
        self.start()
        if transfers:
            wait_until(self._try_transfer, CLI_PERIOD)
        self.settle()
        held = [x["replicas"] for x in self.cli("server", "list")]
        assert min(held) > 0 and sum(held) == 2 * old * old

    def _try_transfer(self):
        for shard in "0", "1":
            # It is refused until the shard's copy is complete.
            with contextlib.suppress(subprocess.CalledProcessError):
                self.cli("shard", "transfer", shard, "--to=2")
                return True
        return False

    def table_bytes(self):
        """Returns the tables' memory on all servers."""
        return sum(x["memory"] for x in self.cli("status")["table_memory"])


@contextlib.contextmanager
def trained(root, replicas):
    with Growing(root, replicas) as nodes:
        nodes.start()
        for _ in range(3):
            nodes.push_and_check()
        yield nodes


def test_a_move_frees_the_memory_and_the_shard_can_return(tmp_path):
    with trained(tmp_path, replicas=1) as nodes:
        before = nodes.table_bytes()
        nodes.grow()
        assert nodes.table_bytes() > 1.3 * before
        nodes.deletions.release()
        wait_until(lambda: nodes.table_bytes() < 1.1 * before, CLI_PERIOD)
        nodes.push_and_check()
        nodes.kill()
        with nodes.faults.hold("server.leftover.step"):
            nodes.start()
            nodes.push_and_check()
            assert nodes.table_bytes() < 1.1 * before  # the disk has no copy
        nodes.cli("server", "drain", "2")
        nodes.kill("server-2")
        nodes.push_and_check()


@pytest.mark.parametrize("point", WIPE_POINTS)
def test_a_crash_of_all_servers_meanwhile_needs_no_recovery(tmp_path, point):
    with trained(tmp_path, replicas=2) as nodes:
        nodes.grow()
        with nodes.faults.hold(point) as hold:
            nodes.deletions.release()
            hold.wait()
            nodes.kill()
        nodes.start()
        nodes.push_and_check()
        for name in nodes.servers:
            assert "another incarnation" not in nodes.output(name)
        nodes.cli("server", "drain", "3")
        nodes.push_and_check()


def test_a_snapshot_is_complete_although_its_copy_is_deleted(tmp_path):
    store = paramo.SnapshotStore(tmp_path / "store")
    with (
        ThreadPoolExecutor() as pool,
        trained(tmp_path / "cluster", replicas=1) as nodes,
        nodes.connect() as client,
    ):
        client.table("u", dim=1).assign(KEYS, np.ones((len(KEYS), 1), "f4"))
        with nodes.faults.hold("server.snapshot.writing") as hold:
            request = pool.submit(client.snapshot, "s", store)
            hold.wait()
            nodes.grow(transfers=True)
            before = nodes.table_bytes()
            nodes.deletions.release()
            wait_until(lambda: nodes.table_bytes() < 0.8 * before, CLI_PERIOD)
        request.result()
        client.restore("s", store, prefix="old.", tables=["t", "u"])
        assert (client.table("old.u").pull(KEYS) == 1).all()
        assert (client.table("old.t").pull(KEYS) == nodes.pushes).all()
