"""A starting server notices missing, emptied and older parts of its files."""

import functools
import shutil

import pytest
from support.storage_cluster import (
    CLI_PERIOD,
    FAILOVER,
    StorageCluster,
    copy_sparse,
)
from storage_faults import (
    add_one,
    counter,
    counts,
    lead_all_shards,
    run,
    status,
    wait_until_healthy,
)
from support.waiting import wait_until

import paramo

pytestmark = pytest.mark.in_memory

FLAGS = ["--flush-interval=1h"]  # only a clean stop stores rows


def remove(path):
    shutil.rmtree(path) if path.is_dir() else path.unlink()


def delete(pattern):
    def fault(server, yesterday):
        for path in list(server.glob(pattern)):
            remove(path)

    return fault


def empty(pattern):
    def fault(server, yesterday):
        for path in server.glob(pattern):
            path.write_bytes(b"")

    return fault


def restore(*names):
    def fault(server, yesterday):
        for name in names:
            remove(server / name)
            copy_sparse(yesterday / name, server / name)

    return fault


def delete_newest_segment(server, yesterday):
    max(server.glob("log/*.log")).unlink()


# The fault, and what the message names.
FAULTS = {
    "all segments": (delete("log/*.log"), "log are missing"),
    "newest segment": (delete_newest_segment, "log"),
    "emptied segments": (empty("log/*.log"), "log"),
    "log": (delete("log*"), "log are missing"),
    "log and marks": (delete("[lm][oa][gr]*"), "log are missing"),
    "older log": (restore("log"), "log is an older copy"),
    "rows": (delete("rows*"), "rows is missing"),
    "emptied rows": (empty("rows/*"), "rows/CURRENT is missing"),
    "older rows": (restore("rows"), "rows"),
    "older log and marks": (restore("log", "marks"), "log is an older copy"),
    "older rows and marks": (restore("rows", "marks"), "is an older copy"),
    "meta": (delete("meta*"), "meta is missing"),
    "older meta": (restore("meta"), "meta"),
    "identity": (delete("PARAMO"), "PARAMO is missing"),
}


def cluster_in(root, servers):
    # A false alarm would drop the replica that a test relies on.
    timeout = "3s" if servers > 1 else FAILOVER
    return StorageCluster(
        root, servers=servers, shards=2, flags=FLAGS, failure_timeout=timeout
    )


def all_are_down(cluster):
    return all(one["status"] == "down" for one in cluster.cli("server", "list"))


def run_three_days(cluster, server):
    """Pushes three times, copies `server` after the first, and crashes."""
    yesterday = cluster.root / "yesterday"
    for day in range(3):
        cluster.start()
        wait_until_healthy(cluster)
        with counter(cluster, durability="synced") as table:
            add_one(table)
        if day < 2:
            cluster.stop()
        if day == 0:
            copy_sparse(cluster.root / server, yesterday)
    cluster.kill(*cluster.servers)
    # Otherwise every test would wait for the coordinator to notice the crash.
    wait_until(lambda: all_are_down(cluster), CLI_PERIOD)


@functools.cache  # pytest repeats a fixture whenever its parameter changes
def crash(servers, base):
    root = base / f"crashed-{servers}"
    with cluster_in(root, servers) as cluster:
        run_three_days(cluster, "server-1")
    return root


@pytest.fixture
def crashed(request, tmp_path_factory):
    """The parameter is the number of servers."""
    return crash(request.param, tmp_path_factory.getbasetemp()), request.param


@pytest.fixture
def cluster(crashed, tmp_path):
    root, servers = crashed
    copy_sparse(root, tmp_path)
    with cluster_in(tmp_path, servers) as cluster:
        yield cluster


def inflict(cluster, name):
    fault, named = FAULTS[name]
    fault(cluster.root / "server-1", cluster.root / "yesterday")
    return named


def start_only(cluster, server):
    servers, cluster.servers = cluster.servers, [server]
    cluster.start()
    cluster.servers = servers


def expect_offline(cluster, named):
    wait_until(lambda: "paramo cluster recover" in cluster.output("server-1"))
    line = next(
        line
        for line in cluster.output("server-1").splitlines()
        if "is incomplete:" in line
    )
    assert named in line.split("is incomplete:")[1]
    report = status(cluster)
    assert report["health"] == "BAD"
    assert named in run(cluster, "shard", "describe", "0").stdout
    assert cluster.metric("server-1", "paramo_damaged_shards") == cluster.shards


def refusal_of_a_pull(table):
    """On a busy machine, the deadline may pass before any answer."""
    with pytest.raises(paramo.DeadlineExceeded) as raised:
        table.pull([1], deadline=0.2)
    return str(raised.value)


@pytest.mark.parametrize("crashed", [2], indirect=True)
@pytest.mark.parametrize("fault", FAULTS)
def test_it_waits_for_the_intact_replica_and_heals(cluster, fault):
    named = inflict(cluster, fault)
    start_only(cluster, "server-1")
    expect_offline(cluster, named)
    cluster.start()
    wait_until_healthy(cluster)
    # The repaired copy is complete, and a restart finds nothing wrong with it.
    lead_all_shards(cluster, "server-1")
    with counter(cluster, durability="synced") as table:
        assert counts(table) == {3}
    cluster.kill("server-1")
    cluster.start()
    assert "is incomplete" not in cluster.output("server-1")


@pytest.mark.parametrize("crashed", [2], indirect=True)
@pytest.mark.parametrize("fault", ["log", "older rows", "meta"])
def test_it_heals_if_the_intact_replica_starts_first(cluster, fault):
    inflict(cluster, fault)
    start_only(cluster, "server-2")
    cluster.start()
    wait_until_healthy(cluster)
    with counter(cluster, durability="synced") as table:
        assert counts(table) == {3}


# What is left: the log of the last day, the rows of the days before, or both.
@pytest.mark.parametrize("crashed", [1], indirect=True)
@pytest.mark.parametrize(
    ("fault", "left"),
    [("log", {2}), ("older rows", {1, 3}), ("meta", {3}), ("rows", {0})],
)
def test_alone_it_stays_offline_until_the_loss_is_accepted(
    cluster, fault, left
):
    named = inflict(cluster, fault)
    for start in range(2):  # a second start does not forget the loss
        if start:
            cluster.stop()
        cluster.start()
        expect_offline(cluster, named)
        assert "cluster recover --yes-lose-data" in cluster.output("server-1")
    with counter(cluster, durability="synced") as table:
        wait_until(lambda: "has lost files" in refusal_of_a_pull(table))
    accepted = run(cluster, "cluster", "recover", "--yes-lose-data")
    if left == {0}:
        assert accepted.returncode == 1
        assert "--allow-empty" in accepted.stderr
        accepted = run(
            cluster, "cluster", "recover", "--yes-lose-data", "--allow-empty"
        )
    assert accepted.returncode == 0, accepted.stderr
    with counter(cluster, durability="synced") as table:
        (before,) = counts(table)
        assert before in left
        add_one(table)
    cluster.kill()
    cluster.start()
    with counter(cluster, durability="synced") as table:
        assert counts(table) == {before + 1}


@pytest.mark.parametrize(
    ("crashed", "name"),
    [
        (1, "rows"),
        (2, "log"),
        pytest.param(1, "log", marks=pytest.mark.soak),
        pytest.param(2, "rows", marks=pytest.mark.soak),
    ],
    indirect=["crashed"],
)
def test_folders_that_are_put_back_lose_nothing(cluster, name):
    folders = [cluster.root / server / name for server in cluster.servers]
    for folder in folders:
        folder.rename(f"{folder.parent}.away")
    cluster.start()
    cluster.stop()
    for folder in folders:
        remove(folder)
        shutil.move(f"{folder.parent}.away", folder)
    cluster.start()
    assert run(cluster, "cluster", "recover", "--yes-lose-data").returncode == 0
    with counter(cluster, durability="synced") as table:
        assert counts(table) == {3}
