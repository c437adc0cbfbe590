"""What servers capture in a snapshot, and when the coordinator takes one."""

import numpy as np
import pytest
from support.jobs import add_one, counters, run_workers
from support.storage_cluster import FAILOVER, PATIENT, StorageCluster
from support.waiting import wait_until

import paramo

KEYS = np.arange(10_000)
ROW_BYTES = 32 + 4


@pytest.fixture
def servers(request, tmp_path, monkeypatch):
    """The optional parameter is the failure timeout."""
    timeout = getattr(request, "param", PATIENT)
    monkeypatch.setenv("PARAMO_REPLICAS", "1")
    with StorageCluster(tmp_path / "cluster", servers=2,
                        failure_timeout=timeout) as servers:
        servers.start()
        yield servers


@pytest.fixture
def cluster(servers):
    with paramo.connect(servers.address) as cluster:
        yield cluster


@pytest.fixture
def store(tmp_path):
    return tmp_path / "store"


@pytest.fixture
def table(cluster):
    table = counters(cluster, "t")
    add_one(table, KEYS)
    return table


def assert_restores_table(cluster, store, name):
    cluster.restore(name, store, rename={"t": "copy"})
    np.testing.assert_array_equal(cluster.table("copy").pull(KEYS),
                                  cluster.table("t").pull(KEYS))
    cluster.drop("copy")


def test_a_later_snapshot_writes_only_the_changes(cluster, table, store):
    assert cluster.snapshot("a", store).bytes_written == len(KEYS) * ROW_BYTES
    assert cluster.snapshot("b", store).bytes_written == 0
    table.delete(KEYS[90:110])
    add_one(table, KEYS[:100])
    assert cluster.snapshot("c", store).bytes_written == 100 * ROW_BYTES + 160
    assert_restores_table(cluster, store, "c")


@pytest.mark.parametrize("cause", ["restart", "many deletions"])
def test_untracked_deletions_force_a_full_copy(servers, cluster, table, store,
                                               cause):
    cluster.snapshot("a", store)
    table.delete(KEYS[:10] if cause == "restart" else KEYS[:9000])
    if cause == "restart":
        servers.kill("server-2")
        servers.start()
    taken = cluster.snapshot("b", store)
    assert taken.bytes_written == taken.rows * ROW_BYTES
    assert_restores_table(cluster, store, "b")


def test_a_chain_ends_when_half_of_it_is_obsolete(cluster, table, store):
    written = []
    for name in "abcde":
        add_one(table, KEYS[:6000])
        written.append(cluster.snapshot(name, store).bytes_written // ROW_BYTES)
    assert written == [10_000, 6000, 6000, 10_000, 6000]
    assert_restores_table(cluster, store, "e")


def test_a_client_that_died_in_a_push_does_not_block(servers, cluster, table,
                                                     store):
    with paramo.connect(servers.address) as doomed:
        rows = doomed.table("t")
        servers.kill("server-2")
        with pytest.raises(paramo.ParamoError):
            rows.push(KEYS, np.ones((len(KEYS), 1), np.float32), deadline=2)
    servers.start()
    assert set(table.pull(KEYS).flat) == {0, 1}

    [warning] = cluster.snapshot("a", store).warnings
    assert "stopped in the middle of a push" in warning
    assert_restores_table(cluster, store, "a")


@pytest.mark.parametrize("sync", [paramo.BSP(), paramo.SSP(1), paramo.Async()],
                         ids=["bsp", "ssp", "async"])
def test_a_restored_job_reads_the_rest_of_its_data(servers, cluster, store,
                                                   sync):
    def train(worker, snapshot_at):
        seen = counters(worker, "seen")
        with worker.job("job", sync=sync, workers=2) as job:
            shards = job.shards(dataset=56, batch=2)
            first = job.step
            job.barrier("start")
            for shard in shards:
                seen.pull(shard.indices)
                add_one(seen, shard.indices)
                if shard.number == snapshot_at:  # in the middle of a step
                    cluster.snapshot("a", store)
                job.clock()
        return first

    run_workers(servers.address, 2, lambda worker, _: train(worker, 12))
    undisturbed = cluster.table("seen").pull(KEYS[:56])
    clock = cluster.restore("a", store, overwrite=True).jobs["job"]
    firsts = run_workers(servers.address, 2, lambda w, _: train(w, None))
    assert firsts == [clock, clock]
    repeated = cluster.table("seen").pull(KEYS[:56]) - undisturbed
    if sync == paramo.BSP():
        assert clock == 6
        assert not repeated.any()
    else:
        assert repeated.min() == 0 and repeated.max() == 1


def test_a_schedule_survives_a_restart_and_retains(servers, cluster, table,
                                                   store):
    def wait_for_snapshot():
        last = cluster.snapshot_schedules()[0].last_snapshot
        wait_until(
            lambda: cluster.snapshot_schedules()[0].last_snapshot != last)

    cluster.snapshot("manual", store)
    cluster.set_snapshot_schedule("auto", store, every=1, keep=2)
    for keys in (KEYS[:10], KEYS[10:20]):
        add_one(table, keys)
        wait_for_snapshot()
    servers.kill("coordinator")
    servers.start()
    wait_for_snapshot()
    wait_for_snapshot()
    cluster.delete_snapshot_schedule("auto")
    cluster.snapshot("last", store)  # waits for a scheduled one in progress

    names = [info.name for info in paramo.SnapshotStore(store).list()]
    kinds = [name.split("-")[0] for name in names]
    assert kinds == ["manual", "auto", "auto", "last"]
    assert_restores_table(cluster, store, names[2])


@pytest.mark.parametrize("servers", [FAILOVER], indirect=True)
def test_a_server_failure_lowers_the_estimated_mtbf(servers, cluster, table,
                                                    store):
    cluster.set_snapshot_schedule("auto", store, every=1)
    assert cluster.snapshot_schedules()[0].mtbf_seconds >= 86_400
    servers.kill("server-2")
    wait_until(lambda: "is down" in servers.output("coordinator"))
    servers.start()
    wait_until(lambda: cluster.snapshot_schedules()[0].mtbf_seconds < 44_000)


def test_a_schedule_reports_its_error_and_recovers(cluster, store):
    cluster.set_snapshot_schedule("auto", store, every=1)
    wait_until(lambda: cluster.snapshot_schedules()[0].last_error)
    assert "no tables" in cluster.snapshot_schedules()[0].last_error
    counters(cluster, "t")
    wait_until(lambda: cluster.snapshot_schedules()[0].last_snapshot)
    assert not cluster.snapshot_schedules()[0].last_error
