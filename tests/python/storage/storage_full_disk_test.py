"""On a full disk, servers refuse pushes, serve pulls, deletes and drops, and
resume. An exceeded quota is a full disk."""

import contextlib
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pytest
from support import processes
from support.background import Background
from support.processes import frozen
from support.storage_cluster import CLI_PERIOD, FAILOVER, StorageCluster
from support.waiting import TIMEOUT, wait_until

import paramo

DIM = 64
BLOCK_ROWS = 1024  # 256 KiB a push
DISK_MIB = 128  # the log's buffer takes half
DISK_IS_FULL = "the disk is full: data directory"


class Blocks:
    """A table in which each push adds 1 to a block of rows of its own.

    A lost push leaves its rows at 0, and one applied twice leaves them at 2.
    """

    def __init__(self, client: paramo.Cluster, name: str,
                 memory_budget: int = 0) -> None:
        self.name = name
        self.table = client.table(name, dim=DIM, rule=paramo.SGD(lr=1),
                                  memory_budget=memory_budget)
        self.acknowledged: list[np.ndarray] = []
        self.next_key = 0

    def push(self, deadline: float = 60) -> None:
        keys = np.arange(self.next_key, self.next_key + BLOCK_ROWS)
        self.next_key += BLOCK_ROWS
        self.table.push(keys, np.full((BLOCK_ROWS, DIM), -1, np.float32),
                        deadline=deadline)
        self.acknowledged.append(keys)

    def push_until_refused(self, deadline: float = 0.5,
                           cause: str = DISK_IS_FULL) -> None:
        def is_refused() -> bool:
            try:
                self.push(deadline)
            except paramo.DeadlineExceeded as error:
                # On a busy machine a push may also time out for other reasons.
                return cause in str(error)
            return False

        wait_until(is_refused, period=0)

    def check(self) -> None:
        rows = self.table.pull(np.concatenate(self.acknowledged))
        assert (rows.min(), rows.max()) == (1, 1)


@contextlib.contextmanager
def small_disks(root: Path, names: list[str], mib: int) -> Iterator[None]:
    """Makes each of `names` in `root` a tmpfs of its own."""
    disks = [root / f"{name}.disk" for name in names]
    for disk in disks:
        disk.mkdir()
    with processes.small_disks(disks, mib) as mounted:
        if mounted is None:
            pytest.skip("mounting a file system needs root")
        for name, disk in zip(names, mounted, strict=True):
            (root / name).symlink_to(disk)
        yield


@pytest.fixture(params=[1, 2], ids=["one_server", "two_replicas"])
def nodes(request: pytest.FixtureRequest,
          tmp_path: Path) -> Iterator[StorageCluster]:
    """A cluster in which each server has a tmpfs of its own."""
    cluster = StorageCluster(tmp_path, servers=request.param,
                             flags=["--flush-interval=200ms"],
                             failure_timeout=FAILOVER)
    with small_disks(tmp_path, cluster.servers, DISK_MIB), cluster:
        cluster.start()
        cluster.settle()
        yield cluster


@contextlib.contextmanager
def under_quota(root: Path, full: str,
                *defines: str) -> Iterator[StorageCluster]:
    """A cluster in which the process `full` has a quota of 256 MiB."""
    library = root.parent / f"quota{''.join(defines)}.so"  # of this session
    if not library.exists():
        source = Path(__file__).with_name("quota_preload.cc")
        subprocess.run(["c++", "-shared", "-fPIC", *defines, "-o", library,
                        source], check=True)
    cluster = StorageCluster(root, flags=["--flush-interval=200ms"])
    with small_disks(root, [full], 256), cluster:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("LD_PRELOAD", str(library))
            cluster.start()
        yield cluster


@pytest.fixture
def client(nodes: StorageCluster) -> Iterator[paramo.Cluster]:
    with paramo.connect(nodes.address, timeout=60, deadline=60) as client:
        yield client


def fill_disk(folder: Path) -> None:
    """Takes all the space that is free now."""
    with open(folder / "filler", "ab", buffering=0) as filler:
        with pytest.raises(OSError, match="No space left"):
            while True:
                filler.write(bytes(1 << 20))


def fill_disks(nodes: StorageCluster) -> None:
    for name in nodes.servers:
        fill_disk(nodes.root / name)


def delete_fillers(nodes: StorageCluster) -> None:
    for name in nodes.servers:
        (nodes.root / name / "filler").unlink()


def wait_for_gauges(nodes: StorageCluster, *, full: bool) -> None:
    wait_until(lambda: all(nodes.metric(name, "paramo_disk_full") == full
                           for name in nodes.servers), period=0.1)


def expect_recovery(nodes: StorageCluster, blocks: Blocks) -> None:
    """The same processes take pushes again, with every replica in sync."""
    blocks.push()
    blocks.check()
    wait_for_gauges(nodes, full=False)
    nodes.settle()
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


@pytest.mark.parametrize(("nodes", "cause"), [(2, "filler"), (1, "growth")],
                         indirect=["nodes"])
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
    if cause == "growth":
        kept.push_until_refused(deadline=1, cause="largest table is dropped")
        wait_until(lambda: "nearly full server: dropped"
                   in str(nodes.cli("status")["problems"]), CLI_PERIOD)
    client.drop("dropped")
    expect_recovery(nodes, kept)


@pytest.mark.parametrize(("nodes", "budget"), [(1, 4 << 20), (2, 0)],
                         ids=["evicted", "two_replicas"], indirect=["nodes"])
def test_deleting_rows_resumes_pushes(nodes: StorageCluster,
                                      client: paramo.Cluster,
                                      budget: int) -> None:
    blocks = Blocks(client, "shrunk", budget)
    blocks.push_until_refused(deadline=2)
    # Every file keeps some of its rows.
    keys = np.arange(blocks.next_key)
    blocks.table.delete(keys[keys % 4 != 0])
    blocks.acknowledged = [block[::4] for block in blocks.acknowledged]
    expect_recovery(nodes, blocks)
    assert not blocks.table.pull(keys[1::4]).any()


@pytest.mark.parametrize("deleted", ["stored", "unstored"])
def test_deletes_make_room_for_rows_that_do_not_fit(tmp_path: Path,
                                                    deleted: str) -> None:
    nodes = StorageCluster(tmp_path, flags=["--flush-interval=1h",
                                            "--flush-log-bytes=1GiB",
                                            "--log-segment-bytes=1MiB"])
    with small_disks(tmp_path, nodes.servers, DISK_MIB), nodes:
        blocks = {}
        for name, pushes in [("stored", 80), ("unstored", 48)]:
            if blocks:
                nodes.stop()
            nodes.start()
            with paramo.connect(nodes.address, timeout=60) as client:
                blocks[name] = Blocks(client, name)
                for _ in range(pushes):
                    blocks[name].push()
        # The reserve adds 8 MiB, of which 4 are for control records. The
        # 12 MiB of rows in the log do not fit.
        filler = tmp_path / "server-1" / "filler"
        Background(nodes).finish("log")  # its new segments take space
        # The server would use the space that it releases during the write.
        with frozen(nodes.processes["server-1"].pid):
            filler.write_bytes(bytes(shutil.disk_usage(filler.parent).free
                                     - (1 << 20)))
        wait_until(lambda: "could not be stored" in nodes.output("server-1"))
        with paramo.connect(nodes.address, timeout=60, deadline=60) as client:
            gone = blocks.pop(deleted)
            client.table(deleted).delete(np.arange(gone.next_key))
            kept, = blocks.values()
            kept.table = client.table(kept.name)
            expect_recovery(nodes, kept)


@pytest.mark.parametrize("nodes", [2], indirect=True)
def test_a_flood_of_deletes_leaves_room_for_a_drop(
        nodes: StorageCluster, client: paramo.Cluster) -> None:
    kept, dropped = Blocks(client, "kept"), Blocks(client, "dropped")
    kept.push()
    dropped.push_until_refused(deadline=2)
    for first in range(1, 41):  # 32 MB of keys, twice the free space
        with contextlib.suppress(paramo.DeadlineExceeded):
            kept.table.delete(np.arange(100_000) + (first << 32), deadline=0.1)
    client.drop("dropped")
    expect_recovery(nodes, kept)


@pytest.mark.parametrize("remedy", ["raise", "delete"])
def test_an_exceeded_quota_is_a_full_disk(tmp_path: Path, remedy: str) -> None:
    with (under_quota(tmp_path, "server-1") as nodes,
          paramo.connect(nodes.address, timeout=60, deadline=60) as client):
        blocks = Blocks(client, "kept")
        blocks.push()
        if remedy == "raise":
            fill_disks(nodes)
        blocks.push_until_refused(deadline=2)
        assert "quota exceeded" in nodes.output("server-1")
        assert "raise the quota" in nodes.output("server-1")
        blocks.check()
        if remedy == "raise":
            delete_fillers(nodes)
        else:
            blocks.table.delete(np.concatenate(blocks.acknowledged[1:]))
            del blocks.acknowledged[1:]
        expect_recovery(nodes, blocks)


def test_the_reserve_is_real_where_fallocate_reserves_nothing(
        tmp_path: Path) -> None:
    with under_quota(tmp_path, "server-1", "-DSPARSE_FALLOCATE") as nodes:
        files = Path(f"/proc/{nodes.processes['server-1'].pid}/fd")
        reserved = []
        for file in files.iterdir():
            with contextlib.suppress(FileNotFoundError):  # closed since
                if "/reserve-" in str(file.readlink()):
                    reserved.append(file.stat().st_blocks * 512)
        assert reserved == [64 << 20]


def test_a_coordinator_restarts_intact_after_an_exceeded_quota(
        tmp_path: Path) -> None:
    with (under_quota(tmp_path, "coordinator", "-DSPARSE_FALLOCATE") as nodes,
          paramo.connect(nodes.address, timeout=60, deadline=60) as client):
        blocks = Blocks(client, "kept")
        fill_disk(tmp_path / "coordinator")
        # Until the last page of its write-ahead log is full.
        with (paramo.connect(nodes.address, timeout=3, deadline=3) as hasty,
              pytest.raises(paramo.ParamoError)):
            for i in range(1000):
                hasty.table(f"t{i}", dim=1)
                hasty.drop(f"t{i}")
        assert nodes.processes.pop("coordinator").wait(TIMEOUT) != 0
        assert "No space left" in nodes.output("coordinator")
        (tmp_path / "coordinator" / "filler").unlink()
        nodes.start()
        Blocks(client, "later").push()
        expect_recovery(nodes, blocks)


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
    wait_until(lambda: in_sync_counts() == {1}, CLI_PERIOD)
    filler = nodes.root / "server-2" / "filler"
    free = shutil.disk_usage(filler.parent).free
    filler.write_bytes(bytes(free - (12 << 20)))
    nodes.start()
    wait_until(lambda: "replicas fit on no disk"
               in str(nodes.cli("status")["problems"]), CLI_PERIOD)
    assert in_sync_counts() == {1}
    filler.unlink()
    expect_recovery(nodes, blocks)
