"""Row files are damaged under a running server."""

import functools

import numpy as np
import pytest
from storage_faults import (
    DIM,
    EVICTED,
    KEYS,
    add_one,
    counter,
    counts,
    counts_on,
    damage_rows,
    flip_bits,
    row_files,
    status,
    wait_until_healthy,
)
from support.background import Background
from support.storage_cluster import CLI_PERIOD, StorageCluster, copy_sparse
from support.waiting import TIMEOUT, wait_until

import paramo

SHARDS = 2


@functools.cache
def stopped_cluster(base, servers, **options):
    root = base / f"stored-{servers}-{'-'.join(options)}"
    with cluster_in(root, servers=servers) as cluster:
        cluster.start()
        with counter(cluster, **options) as table:
            add_one(table)
        cluster.stop()
    return root


def cluster_in(root, **options):
    return StorageCluster(root, shards=SHARDS, **options)


def start_with_stored_rows(cluster, **options):
    """The rows are in the store, and no flush is due."""
    base, servers = cluster.root.parent, len(cluster.servers)
    copy_sparse(stopped_cluster(base, servers, **options), cluster.root)
    cluster.start()
    wait_until_healthy(cluster)
    Background(cluster).finish("merges")  # they replace files


def expect_repair(cluster, files):
    Background(cluster).finish("repair")
    assert cluster.metric("server-1", "paramo_damaged_shards") == 0
    wait_until(lambda: "rows have been replaced" in cluster.output("server-1"))
    wait_until_healthy(cluster)
    output = cluster.output("server-1")
    assert max(output.count(f"{x.name} is damaged") for x in files) == 1


def pull(client, table, tmp_path):
    assert counts(table) == {1}


def push(client, table, tmp_path):
    add_one(table)
    assert counts(table) == {2}


def scan(client, table, tmp_path):
    keys = np.concatenate([batch.keys for batch in table.scan()])
    assert sorted(keys) == list(KEYS)


def topk(client, table, tmp_path):
    assert table.topk(np.ones((1, DIM), np.float32), 3).scores.min() == DIM


def snapshot(client, table, tmp_path):
    client.snapshot("s", str(tmp_path / "store"))


def bsp_round(client, table, tmp_path):
    with client.job("job", sync=paramo.BSP()) as job:
        add_one(table)
        job.clock()
    assert counts(table) == {2}


@pytest.mark.parametrize("use", [pull, push, scan, topk, snapshot, bsp_round])
def test_clients_see_no_error_and_the_replica_is_repaired(tmp_path, use):
    with cluster_in(tmp_path, servers=2) as cluster:
        start_with_stored_rows(cluster, **EVICTED)
        files = damage_rows(cluster)
        with paramo.connect(cluster.address, deadline=TIMEOUT) as client:
            use(client, client.table("counts"), tmp_path)
        expect_repair(cluster, files)


@pytest.mark.parametrize("fault", [flip_bits, lambda file: file.unlink()])
def test_the_scrub_repairs_unread_rows_before_they_are_needed(tmp_path, fault):
    flags = ["--direct-reads"]
    with cluster_in(tmp_path, servers=2, flags=flags) as cluster:
        start_with_stored_rows(cluster, **EVICTED)
        files = row_files(cluster)
        for file in files:
            fault(file)
        Background(cluster).finish("scrub")
        expect_repair(cluster, files)
        wait_until(lambda: not any(file.exists() for file in files))
        assert counts_on(cluster, "server-1") == {1}


def test_a_table_in_memory_is_written_again_without_another_replica(tmp_path):
    with cluster_in(tmp_path) as cluster:
        start_with_stored_rows(cluster)
        files = damage_rows(cluster)
        Background(cluster).finish("scrub")
        expect_repair(cluster, files)
        wait_until(lambda: not any(file.exists() for file in files))
        cluster.kill()
        cluster.start()
        assert "is incomplete" not in cluster.output("server-1")
        with counter(cluster) as table:
            assert counts(table) == {1}


def test_without_an_intact_replica_the_other_rows_are_still_served(tmp_path):
    with cluster_in(tmp_path) as cluster:
        start_with_stored_rows(cluster, **EVICTED)
        names = [file.name for file in damage_rows(cluster)]
        with counter(cluster, **EVICTED) as table:
            with pytest.raises(paramo.DataLoss, match="|".join(names)):
                table.pull(KEYS)
            wait_until(lambda: status(cluster)["health"] == "BAD", CLI_PERIOD)
        with counter(cluster, "other") as table:
            add_one(table)
            assert counts(table) == {1}
        cluster.cli("table", "drop", "counts", "--yes")
        wait_until(
            lambda: cluster.metric("server-1", "paramo_damaged_shards") == 0
        )


def test_damaged_shard_states_restart_the_server_in_place(tmp_path):
    flags = ["--scrub-interval=200ms"]
    # The server returns as another incarnation, so the cluster fails over.
    with cluster_in(
        tmp_path, servers=2, flags=flags, failure_timeout="3s"
    ) as cluster:
        start_with_stored_rows(cluster, **EVICTED)
        background, pushes = Background(cluster), 1
        folder = cluster.root / "server-1" / "rows"

        def push_until_restarted():
            nonlocal pushes
            add_one(table)
            pushes += 1
            return "is incomplete" in cluster.output("server-1")

        # A repair could delete the damaged replicas before the restart.
        with background.paused("repair"), counter(cluster, **EVICTED) as table:
            for file in set(folder.glob("*.sst")) - set(row_files(cluster)):
                with open(file, "r+b") as entries:
                    entries.write(b"damaged")
            wait_until(push_until_restarted, period=0.1)
        wait_until_healthy(cluster)
        assert "unusable shards" in cluster.output("server-1")
        assert counts_on(cluster, "server-1") == {pushes}
