"""A server stays within its memory limit, whatever the size of its tables."""

import os
import shutil

import numpy as np
import pytest
from storage_cluster import StorageCluster, wait_until

import paramo

LIMIT = 256 << 20
FLAGS = [f"--memory-limit={LIMIT}", "--threads=2"]
DIM = 1024
BATCH = 512


def batches(table_bytes):
    """Yields keys and gradients. A momentum row is twice its gradient."""
    for first in range(0, table_bytes // (8 * DIM), BATCH):
        keys = np.arange(first, first + BATCH)
        yield keys, (keys[:, None] + np.arange(DIM)).astype(np.float32)


def fill(cluster, name, table_bytes):
    with paramo.connect(cluster.address, timeout=60, deadline=60) as client:
        table = client.table(name, dim=DIM,
                             rule=paramo.Momentum(lr=1, momentum=0.5))
        for keys, gradients in batches(table_bytes):
            table.push(keys, gradients)


def check(cluster, name, table_bytes, factor=-1):
    with paramo.connect(cluster.address, timeout=60, deadline=60) as client:
        table = client.table(name)
        for keys, gradients in batches(table_bytes):
            assert (table.pull(keys) == factor * gradients).all()


def check_peak(cluster, *names):
    for name in names:
        peak = cluster.proc(name, "status", "VmHWM") * 1024
        print(f"{name}: peak resident size {peak / 2**20:.0f} MiB")
        assert peak < LIMIT


@pytest.fixture
def root(tmp_path):
    yield tmp_path
    shutil.rmtree(tmp_path)  # gigabytes, which pytest would keep


def test_a_table_three_times_the_limit_survives_kills(root):
    with StorageCluster(root, servers=2, shards=8, flags=FLAGS) as cluster:
        cluster.start()
        fill(cluster, "early", LIMIT // 8)
        fill(cluster, "large", 3 * LIMIT)
        check_peak(cluster, *cluster.servers)
        cluster.kill()
        cluster.start()
        check(cluster, "large", 3 * LIMIT)
        # The velocity of evicted rows makes the second step 1.5 gradients.
        fill(cluster, "early", LIMIT // 8)
        check(cluster, "early", LIMIT // 8, factor=-2.5)
        check_peak(cluster, *cluster.servers)


def test_a_new_replica_copies_more_than_the_limit(root):
    with StorageCluster(root, servers=2, shards=8, flags=FLAGS) as cluster:
        def all_in_sync():
            shards = cluster.cli("shard", "list")
            return all(len(one["in_sync"].split()) == 2 for one in shards)

        cluster.start()
        fill(cluster, "early", LIMIT // 64)
        wait_until(all_in_sync, period=0.2)
        cluster.kill("server-2")
        fill(cluster, "large", LIMIT)
        cluster.start()
        wait_until(all_in_sync, period=0.2)
        check_peak(cluster, *cluster.servers)
        cluster.kill("server-1")
        check(cluster, "large", LIMIT)


@pytest.mark.parametrize("admit_after", [1, 2])
def test_keys_that_do_not_fit_into_memory_train_and_restart(root, admit_after):
    """Rows get 32 MiB, which is 8 bytes for each of these keys."""
    count, batch = 4_000_000, 50_000
    spread = np.uint64(0x9E3779B97F4A7C15)
    ones = np.ones((batch, 1), np.float32)
    sample = np.arange(0, count, count // batch, dtype=np.uint64) * spread
    with StorageCluster(root, flags=FLAGS) as cluster:
        cluster.start()
        with paramo.connect(cluster.address, timeout=60, deadline=60) as client:
            table = client.table("narrow", dim=1, rule=paramo.SGD(lr=1),
                                 admit_after=admit_after)
            for first in range(0, count, batch):
                table.push(np.arange(first, first + batch, dtype=np.uint64)
                           * spread, ones)
        check_peak(cluster, "server-1")
        cluster.kill()
        cluster.start()
        with paramo.connect(cluster.address, timeout=60, deadline=60) as client:
            table = client.table("narrow")
            table.push(sample, ones)
            assert (table.pull(sample) == admit_after - 3).all()
            assert (table.read(sample + spread).state["count"] == 1).all()
            assert not table.read(sample + np.uint64(1)).state["count"].any()
            assert client.snapshot("all", str(root / "snapshots"))
        check_peak(cluster, "server-1")


def test_new_keys_are_refused_when_tables_alone_fill_the_memory(root):
    keys = np.arange(2000)
    ones = np.ones((len(keys), 1), np.float32)
    with StorageCluster(root, shards=64, flags=FLAGS) as cluster:
        cluster.start()
        with paramo.connect(cluster.address, timeout=60) as client:
            tables = [client.table(f"t{i}", dim=1, rule=paramo.SGD(lr=1))
                      for i in range(16)]
            with pytest.raises(paramo.ResourceExhausted, match="memory-limit"):
                for table in tables:
                    table.push(keys, ones)
            tables[0].push(keys, ones)
            assert (tables[0].pull(keys) == -2).all()
            for i in range(8):
                client.drop(f"t{i}")
            client.table("next", dim=1).push(keys, ones)
        check_peak(cluster, "server-1")


def test_the_default_limit_follows_the_address_space_limit(root):
    with StorageCluster(root, flags=["--threads=2"],
                        wrapper=["prlimit", f"--as={4 * LIMIT}"]) as cluster:
        cluster.start()
        limit = cluster.metric("server-1", "paramo_memory_limit_bytes")
        assert limit == 2 * LIMIT
        fill(cluster, "large", 2 * LIMIT)
        cluster.kill()
        cluster.start()
        check(cluster, "large", LIMIT // 4)


def test_defaults_follow_the_limit_and_the_cpus(root):
    one_cpu = ["taskset", "-c", str(min(os.sched_getaffinity(0)))]
    flags = ["--memory-limit=2GiB", "--reply-bytes=188MiB"]
    with StorageCluster(root, flags=flags, wrapper=one_cpu) as cluster:
        cluster.start()
        # 2/3 of 2048 - 128 base - 512 received - 188 - 128 buffer - 192 store
        assert "600 MiB for rows; 1 threads" in cluster.output("server-1")
        fill(cluster, "small", LIMIT // 16)
        check(cluster, "small", LIMIT // 16)
        assert cluster.metric("server-1", "paramo_rows_evicted_total") == 0
