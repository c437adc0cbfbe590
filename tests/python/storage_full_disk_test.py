"""On a full disk, servers refuse pushes, serve pulls and drops, and resume."""

import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pytest
from storage_cluster import StorageCluster, wait_until

import paramo

DIM = 64
BLOCK_ROWS = 1024  # 256 KiB a push
DISK_MIB = 128  # the log's buffer takes half


class Blocks:
    """A table in which each push adds 1 to a block of rows of its own.

    A lost push leaves its rows at 0, and one applied twice leaves them at 2.
    """

    def __init__(self, client: paramo.Cluster, name: str) -> None:
        self.name = name
        self.table = client.table(name, dim=DIM, rule=paramo.SGD(lr=1))
        self.acknowledged: list[np.ndarray] = []
        self.next_key = 0

    def push(self, deadline: float = 60) -> None:
        keys = np.arange(self.next_key, self.next_key + BLOCK_ROWS)
        self.next_key += BLOCK_ROWS
        self.table.push(keys, np.full((BLOCK_ROWS, DIM), -1, np.float32),
                        deadline=deadline)
        self.acknowledged.append(keys)

    def push_until_refused(self, deadline: float = 0.5) -> None:
        def is_refused() -> bool:
            try:
                self.push(deadline)
            except paramo.DeadlineExceeded as error:
                # On a busy machine a push may also time out for other reasons.
                return "the disk is full: data directory" in str(error)
            return False

        wait_until(is_refused, period=0)

    def check(self) -> None:
        rows = self.table.pull(np.concatenate(self.acknowledged))
        np.testing.assert_array_equal(np.unique(rows), [1])


@pytest.fixture(params=[1, 2], ids=["one_server", "two_replicas"])
def nodes(request: pytest.FixtureRequest,
          tmp_path: Path) -> Iterator[StorageCluster]:
    """A cluster in which each server has a tmpfs of its own."""
    cluster = StorageCluster(tmp_path, servers=request.param,
                             flags=["--flush-interval=200ms"])
    disks = [tmp_path / f"{name}.disk" for name in cluster.servers]
    for disk in disks:
        disk.mkdir()
    script = (f'for disk; do mount -t tmpfs -o size={DISK_MIB}m none "$disk" '
              "|| exit; done; echo ready; exec cat")
    with subprocess.Popen(["unshare", "--mount", "sh", "-c", script, "sh",
                           *disks], stdin=subprocess.PIPE,
                          stdout=subprocess.PIPE) as holder:
        assert holder.stdout is not None
        if holder.stdout.readline() != b"ready\n":
            pytest.skip("mounting a file system needs root")
        for name, disk in zip(cluster.servers, disks, strict=True):
            (tmp_path / name).symlink_to(f"/proc/{holder.pid}/root{disk}")
        with cluster:
            cluster.start()
            wait_for_replicas(cluster)
            yield cluster


@pytest.fixture
def client(nodes: StorageCluster) -> Iterator[paramo.Cluster]:
    with paramo.connect(nodes.address, timeout=60, deadline=60) as client:
        yield client


def wait_for_replicas(nodes: StorageCluster) -> None:
    wait_until(lambda: all(
        shard["state"] == "serving"
        and len(shard["in_sync"].split()) == len(nodes.servers)
        for shard in nodes.cli("shard", "list")), period=0.1)


def fill_disks(nodes: StorageCluster) -> None:
    """Takes all the space that is free now."""
    for name in nodes.servers:
        with open(nodes.root / name / "filler", "ab", buffering=0) as filler:
            with pytest.raises(OSError, match="No space left"):
                while True:
                    filler.write(bytes(1 << 20))


def delete_fillers(nodes: StorageCluster) -> None:
    for name in nodes.servers:
        (nodes.root / name / "filler").unlink()


def wait_for_gauges(nodes: StorageCluster, *, full: bool) -> None:
    wait_until(lambda: all(nodes.metric(name, "paramo_disk_full") == full
                           for name in nodes.servers))


def expect_recovery(nodes: StorageCluster, blocks: Blocks) -> None:
    """The same processes take pushes again, with every replica in sync."""
    blocks.push()
    blocks.check()
    wait_for_gauges(nodes, full=False)
    wait_for_replicas(nodes)
    assert all(process.poll() is None for process in nodes.processes.values())


def test_deleting_a_filler_resumes_pushes(nodes: StorageCluster,
                                          client: paramo.Cluster) -> None:
    blocks = Blocks(client, "kept")
    blocks.push()
    fill_disks(nodes)
    blocks.push_until_refused()
    wait_for_gauges(nodes, full=True)
    for name in nodes.servers:
        assert nodes.metric(name, "paramo_disk_free_bytes") < 20 << 20
    with pytest.raises(subprocess.CalledProcessError) as doctor:
        nodes.cli("doctor")
    assert b"full, so pushes are refused" in doctor.value.stdout
    blocks.check()
    delete_fillers(nodes)
    expect_recovery(nodes, blocks)


@pytest.mark.parametrize("cause", ["filler", "growth"])
def test_dropping_a_table_resumes_pushes(nodes: StorageCluster,
                                         client: paramo.Cluster,
                                         cause: str) -> None:
    kept, dropped = Blocks(client, "kept"), Blocks(client, "dropped")
    kept.push()
    for _ in range(80):  # 20 MiB; pushes resume at 17.6 MiB free
        dropped.push()
    if cause == "filler":
        fill_disks(nodes)
    # Outlasts the short refusals that end when the server frees its log.
    dropped.push_until_refused(deadline=2)
    kept.check()
    dropped.check()
    client.drop("dropped")
    expect_recovery(nodes, kept)


def test_a_kill_on_a_full_disk_loses_no_acknowledged_push(
        nodes: StorageCluster, client: paramo.Cluster) -> None:
    blocks = Blocks(client, "kept")
    for _ in range(8):
        blocks.push()
    fill_disks(nodes)
    blocks.push_until_refused()
    nodes.kill()
    delete_fillers(nodes)
    nodes.start()
    with paramo.connect(nodes.address, timeout=60, deadline=60) as again:
        blocks.table = again.table(blocks.name)
        blocks.check()
        expect_recovery(nodes, blocks)


@pytest.mark.parametrize("nodes", [2], indirect=True)
def test_a_server_with_a_full_disk_takes_on_no_shard(
        nodes: StorageCluster, client: paramo.Cluster) -> None:
    def in_sync_counts() -> set[int]:
        return {len(str(shard["in_sync"]).split())
                for shard in nodes.cli("shard", "list")}

    blocks = Blocks(client, "kept")
    blocks.push()
    nodes.kill("server-2")
    wait_until(lambda: in_sync_counts() == {1}, period=0.1)
    filler = nodes.root / "server-2" / "filler"
    free = shutil.disk_usage(filler.parent).free
    filler.write_bytes(bytes(free - (12 << 20)))
    nodes.start()
    # The server lacks no rows, so it would join after one message per shard.
    ignored = 'paramo_peer_refused_total{reason="gap"}'
    wait_until(lambda: nodes.metric("server-2", ignored) >= 4 * nodes.shards)
    assert in_sync_counts() == {1}
    filler.unlink()
    expect_recovery(nodes, blocks)
