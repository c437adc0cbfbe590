"""A server stays within its memory limit, whatever the size of its tables."""

import os
import shutil
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
from storage_faults import lead_all_shards
from support.background import Background
from support.storage_cluster import CLI_PERIOD, FAILOVER, StorageCluster
from support.waiting import TIMEOUT, wait_until

import paramo
from paramo.local import binary

LIMIT = 256 << 20
FLAGS = [f"--memory-limit={LIMIT}", "--threads=2"]
DIM = 1024
BATCH = 512
SGD = paramo.SGD(lr=1)
MOMENTUM = paramo.Momentum(lr=1, momentum=0.5)  # a row is twice its gradient


def connect(cluster):
    return paramo.connect(cluster.address, timeout=TIMEOUT, deadline=TIMEOUT)


def batches(total_bytes, stride=1):
    """Yields keys, and gradients of `total_bytes` for a stride of 1."""
    rows = np.arange(0, BATCH, stride)
    sums = (rows[:, None] + np.arange(DIM)).astype(np.float32)
    for first in range(0, total_bytes // (4 * DIM), BATCH):
        yield rows + first, sums + np.float32(first)


def fill(cluster, name, total_bytes, rule=SGD, **options):
    with connect(cluster) as client:
        table = client.table(name, dim=DIM, rule=rule, **options)
        for keys, gradients in batches(total_bytes):
            table.push(keys, gradients)


def check(cluster, name, total_bytes, factor=-1, stride=1):
    with connect(cluster) as client:
        table = client.table(name)
        for keys, gradients in batches(total_bytes, stride):
            gradients *= factor
            assert (table.pull(keys) == gradients).all()


def check_peak(cluster, *names, limit=LIMIT):
    for name in names:
        peak = cluster.proc(name, "status", "VmHWM") * 1024
        print(f"{name}: peak resident size {peak / 2**20:.0f} MiB")
        assert peak < limit


def evicted_rows(cluster):
    return {table["table"]: table["evicted_rows"]
            for table in cluster.cli("status")["table_memory"]}


@pytest.fixture
def root(tmp_path):
    yield tmp_path
    shutil.rmtree(tmp_path)  # gigabytes, which pytest would keep


def check_a_large_table(root, table_bytes):
    """It is written, recovered after a kill, and copied to a new replica."""
    early = {"rule": MOMENTUM, "memory_budget": 1 << 20}
    with StorageCluster(root, servers=2, shards=8, flags=FLAGS) as cluster:
        cluster.start()
        fill(cluster, "early", LIMIT // 128, **early)
        fill(cluster, "large", table_bytes)
        check_peak(cluster, *cluster.servers)
        cluster.kill()
        cluster.start()
        check(cluster, "large", table_bytes, stride=16)
        # The velocity of evicted rows makes the second step 1.5 gradients.
        wait_until(lambda: evicted_rows(cluster).get("early"), CLI_PERIOD)
        fill(cluster, "early", LIMIT // 128, **early)
        check(cluster, "early", LIMIT // 128, factor=-2.5)
        check_peak(cluster, *cluster.servers)

        cluster.settle()
        # A clean stop needs no failure timeout.
        leaving = cluster.processes.pop("server-2")
        leaving.terminate()
        assert leaving.wait(TIMEOUT) == 0
        wait_until(lambda: cluster.metric(
            "coordinator", "paramo_coordinator_shards_under_replicated"
        ) == cluster.shards)
        cluster.servers = ["server-1", "server-3"]
        cluster.start()
        cluster.settle()
        lead_all_shards(cluster, "server-3")
        check(cluster, "large", table_bytes)
        check_peak(cluster, *cluster.servers)


def test_a_table_above_the_limit_survives_kills_and_is_copied(root):
    check_a_large_table(root, LIMIT)


def soak_a_table_twice_the_limit_survives_kills_and_is_copied(root):
    check_a_large_table(root, 2 * LIMIT)


def check_narrow_rows(root, count):
    """A row or a pending key takes over 45 bytes of the rows' memory."""
    batch, spread = 50_000, np.uint64(0x9E3779B97F4A7C15)
    admit_after = {"rows": 1, "pending": 2}
    ones = np.ones((batch, 1), np.float32)
    sample = np.arange(0, count, count // batch, dtype=np.uint64) * spread

    def check_memory():
        check_peak(cluster, "server-1")
        # What cannot be evicted, against the keys of one table.
        overhead = cluster.metric("server-1", "paramo_row_overhead_bytes")
        print(f"overhead of {overhead / count:.1f} bytes for each key")
        assert overhead < 16 * count
        room = cluster.metric("server-1", "paramo_row_memory_limit_bytes")
        assert room < 45 * count

    with StorageCluster(root, flags=FLAGS) as cluster:
        cluster.start()
        with connect(cluster) as client:
            tables = [client.table(name, dim=1, rule=SGD, admit_after=pushes)
                      for name, pushes in admit_after.items()]
            keys = np.arange(count, dtype=np.uint64) * spread
            for part in keys.reshape(-1, batch):
                for table in tables:
                    table.push(part, ones)
        check_memory()
        cluster.kill()
        cluster.start()
        with connect(cluster) as client:
            for name, pushes in admit_after.items():
                table = client.table(name)
                table.push(sample, ones)
                assert (table.pull(sample) == pushes - 3).all()
                assert (table.read(sample + spread).state["count"] == 1).all()
                absent = table.read(sample + np.uint64(1))
                assert not absent.state["count"].any()
            assert client.snapshot("all", str(root / "snapshots"))
        check_memory()


def test_keys_that_do_not_fit_into_memory_train_and_restart(root):
    check_narrow_rows(root, 1_200_000)


def soak_millions_of_keys_train_and_restart(root):
    check_narrow_rows(root, 2_000_000)


def test_new_keys_are_refused_when_tables_alone_fill_the_memory(root):
    keys = np.arange(2000)
    ones = np.ones((len(keys), 1), np.float32)
    with StorageCluster(root, shards=256, flags=FLAGS) as cluster:
        cluster.start()
        with paramo.connect(cluster.address, timeout=60) as client:
            tables = [client.table(f"t{i}", dim=1, rule=paramo.SGD(lr=1))
                      for i in range(32)]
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
        fill(cluster, "large", LIMIT // 2, MOMENTUM)
        cluster.kill()
        cluster.start()
        check(cluster, "large", LIMIT // 8)


def test_defaults_follow_the_limit_and_the_cpus(root):
    one_cpu = ["taskset", "-c", str(min(os.sched_getaffinity(0)))]
    flags = ["--memory-limit=2GiB"]
    with StorageCluster(root, flags=flags, wrapper=one_cpu) as cluster:
        cluster.start()
        # 80% of 2048, less 256
        assert "1382 MiB for rows; 1 threads" in cluster.output("server-1")
        fill(cluster, "small", LIMIT // 32, MOMENTUM)
        check(cluster, "small", LIMIT // 32)
        assert cluster.metric("server-1", "paramo_rows_evicted_total") == 0


def test_status_shows_memory_and_hit_rates(root):
    keys, ones = np.arange(4000), np.ones((4000, 248), np.float32)  # 1 KiB rows
    with StorageCluster(root, flags=FLAGS) as cluster:
        cluster.start()
        with connect(cluster) as client:
            client.table("unused", dim=1)
            for name, budget in [("whole", 0), ("quarter", 1000 << 10)]:
                client.table(name, dim=248, rule=paramo.SGD(lr=1),
                             memory_budget=budget).push(keys, ones)
        cluster.stop()
        cluster.start()
        with connect(cluster) as client:
            client.table("whole").push(keys, ones)
            client.table("quarter").pull(keys)
        Background(cluster).finish("eviction")
        status = cluster.cli("status")
        text = subprocess.check_output(
            [binary("paramo"), "status", f"--address={cluster.address}"],
            text=True)
    print(text)
    assert "hit_rate" in text and "evicts_at" in text
    tables = {table["table"]: table for table in status["table_memory"]}
    assert {name: table["hit_rate"] for name, table in tables.items()} == {
        "unused": None, "whole": 1, "quarter": 0.25}
    assert tables["whole"]["resident_rows"] == 4000
    assert tables["whole"]["memory"] == pytest.approx(4000 << 10, rel=0.1)
    assert tables["quarter"]["evicted_rows"] >= 3000
    server, = status["memory"]
    assert server["memory_limit"] == LIMIT
    assert server["rows"] + server["overhead"] == pytest.approx(
        sum(table["memory"] for table in tables.values()), rel=0.1)


def check_small_tables(root, count, limit):
    keys, ones = np.arange(500), np.ones((500, 16), np.float32)
    names = [f"t{i}" for i in range(count)]
    flags = [f"--memory-limit={limit}", "--threads=2"]
    with (StorageCluster(root, shards=64, flags=flags) as cluster,
          ThreadPoolExecutor(16) as pool):
        for step in (1, 2):
            cluster.start()
            with connect(cluster) as client:
                tables = [pool.submit(client.table, name, dim=16,
                                      rule=paramo.SGD(lr=1)) for name in names]
                for table in tables:
                    table.result().push(keys, ones)
                    assert (table.result().pull(keys) == -step).all()
                assert client.snapshot(f"s{step}", str(root / "snapshots"))
            assert cluster.metric("server-1", "paramo_rows_evicted_total") == 0
            check_peak(cluster, "server-1", limit=limit)
            cluster.kill()


def test_small_tables_take_little_memory(root):
    check_small_tables(root, 64, LIMIT)


def soak_1000_small_tables_fit_into_1_gib(root):
    check_small_tables(root, 1000, 1 << 30)


@pytest.mark.parametrize("dim", [4, 16])
def soak_narrow_rows_of_60_percent_of_the_limit_stay_in_memory(root, dim):
    """A row in memory takes 14 bytes more, for its index."""
    limit, batch = 2 << 30, 1 << 15
    count = limit * 6 // 10 // (32 + 4 * dim + 14) // batch * batch
    keys = np.arange(count, dtype=np.uint64) * np.uint64(0x9E3779B97F4A7C15)
    ones = np.ones((batch, dim), np.float32)
    flags = [f"--memory-limit={limit}", "--threads=2"]
    with StorageCluster(root, shards=64, flags=flags) as cluster:
        for step in (1, 2):
            cluster.start()
            with connect(cluster) as client:
                table = client.table("t", dim=dim, rule=paramo.SGD(lr=1))
                for part in keys.reshape(-1, batch):
                    table.push(part, ones)
                assert client.snapshot(f"s{step}", str(root / "snapshots"))
                assert (table.pull(keys[::1000]) == -step).all()
            memory, = cluster.cli("status")["table_memory"]
            assert memory["resident_rows"] == count
            check_peak(cluster, "server-1", limit=limit)
            cluster.kill()


def soak_a_table_of_60_percent_of_the_limit(root):
    limit, dim, clients = 2 << 30, 248, 12  # 1 KiB rows
    parts = np.arange(limit * 6 // 10 >> 23 << 13).reshape(-1, 8192)  # 8 MiB
    ones = np.ones((parts.shape[1], dim), np.float32)
    done = threading.Event()

    def overload(seed):
        """Keeps 64 MiB in flight until `done`. Returns its pushes by part."""
        rng, pushes = np.random.default_rng(seed), np.zeros(len(parts))
        with connect(cluster) as own:
            rows = own.table("t")
            while not done.is_set():
                chosen = rng.choice(len(parts), 4, replace=False)
                calls = [rows.push_async(parts[i], ones) for i in chosen]
                calls += [rows.pull_async(parts[i]) for i in chosen]
                for call in calls:
                    call.result()
                pushes[chosen] += 1
        return pushes

    flags = [f"--memory-limit={limit}", "--threads=2"]
    with (StorageCluster(root, servers=2, shards=64, flags=flags,
                         failure_timeout=FAILOVER) as cluster,
          ThreadPoolExecutor(clients) as pool):
        cluster.start()
        with connect(cluster) as client:
            table = client.table("t", dim=dim, rule=paramo.SGD(lr=1))
            cluster.settle()
            cluster.kill("server-2")
            for keys in [*parts, *parts]:
                table.push(keys, ones)
            assert evicted_rows(cluster)["t"] == 0
            check_peak(cluster, "server-1", limit=limit)
            loads = pool.map(overload, range(clients))
            try:
                cluster.start()  # server-2 copies the table
                assert client.snapshot("s", str(root / "snapshots"))
                cluster.settle()
            finally:
                done.set()
            pushes = 2 + sum(loads)
        print(f"{pushes.sum():.0f} pushes, evicted: {evicted_rows(cluster)}")
        check_peak(cluster, *cluster.servers, limit=limit)
        cluster.kill()
        cluster.start()
        with connect(cluster) as client:
            values = client.table("t").pull(parts[:, ::64].ravel())
        assert (values.reshape(len(parts), -1).T == -pushes).all()
        assert evicted_rows(cluster)["t"] == 0
        check_peak(cluster, *cluster.servers, limit=limit)
