"""The memory limit holds after rows have grown into the unused memory."""

import shutil
import threading
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
from support.storage_cluster import StorageCluster
from support.waiting import TIMEOUT

import paramo

DIM, BATCH, CLIENTS = 248, 2048, 8  # rows of 1 KiB, and requests of 2 MiB
ROUNDS = 10
ONES = np.ones((BATCH, DIM), np.float32)


def connect(address):
    return paramo.connect(address, timeout=TIMEOUT, deadline=TIMEOUT)


def overload(address, parts, seed):
    """Keeps 16 MiB in flight. Returns its pushes by part."""
    random, pushes = np.random.default_rng(seed), np.zeros(len(parts))
    with connect(address) as client:
        table = client.table("t")
        for _ in range(ROUNDS):
            chosen = random.choice(len(parts), 4, replace=False)
            calls = [table.push_async(parts[i], ONES) for i in chosen]
            calls += [table.pull_async(parts[i]) for i in chosen]
            for call in calls:
                call.result()
            pushes[chosen] += 1
    return pushes


@pytest.mark.parametrize(
    "limit_mib",
    [
        384,
        pytest.param(256, marks=pytest.mark.soak),
        pytest.param(512, marks=pytest.mark.soak),
        pytest.param(1024, marks=pytest.mark.soak),
    ],
)
def test_overload_a_snapshot_and_a_copy_begin_at_once(tmp_path, limit_mib):
    limit = limit_mib << 20
    parts = np.arange(limit_mib << 10).reshape(-1, BATCH)
    flags = [f"--memory-limit={limit}", "--threads=2"]
    with (
        StorageCluster(tmp_path, servers=2, shards=64, flags=flags) as servers,
        ThreadPoolExecutor(CLIENTS) as pool,
    ):
        servers.start()
        with connect(servers.address) as client:
            table = client.table("t", dim=DIM, rule=paramo.SGD(lr=1))
            servers.settle()
            servers.terminate("server-2")
            for keys in parts:
                table.push(keys, ONES)
            planned = max(0.8 * limit - (256 << 20), limit / 8)
            rows = servers.metric("server-1", "paramo_row_memory_bytes")
            assert rows > planned
            loads = [
                pool.submit(overload, servers.address, parts, seed)
                for seed in range(CLIENTS)
            ]
            servers.start()  # server-2 copies the table
            assert client.snapshot("s", str(tmp_path / "snapshots"))
            pushes = 1 + sum(load.result() for load in loads)
            servers.settle()
            values = table.pull(parts[:, ::256].ravel())
        assert (values.reshape(len(parts), -1).T == -pushes).all()
        for name in servers.servers:
            peak = servers.proc(name, "status", "VmHWM") * 1024
            print(f"{name}: {peak / limit:.2f} of {limit_mib} MiB at the peak")
            assert peak < limit
    shutil.rmtree(tmp_path)


@pytest.mark.soak
def test_a_burst_of_local_pushes_on_32_threads(tmp_path):
    limit, workers, batch = 1 << 30, 24, 40_000
    keys = np.arange(limit >> 10)
    ones = np.ones((batch, DIM), np.float32)
    together = threading.Barrier(workers)

    def push_twice(address, first):
        with connect(address) as client:
            table = client.table("t")
            for _ in range(2):
                together.wait(TIMEOUT)
                table.push(keys[first : first + batch], ones)

    flags = [f"--memory-limit={limit}", "--threads=32"]
    with (
        StorageCluster(tmp_path, shards=64, flags=flags) as servers,
        ThreadPoolExecutor(workers) as pool,
    ):
        servers.start()
        with connect(servers.address) as client:
            table = client.table("t", dim=DIM, rule=paramo.SGD(lr=1))
            for part in keys.reshape(-1, BATCH):
                table.push(part, ONES)
            pushes = [
                pool.submit(push_twice, servers.address, worker * batch)
                for worker in range(workers)
            ]
            for push in pushes:
                push.result()
            assert (table.pull(keys[: workers * batch : 997]) == -3).all()
        assert servers.proc("server-1", "status", "VmHWM") * 1024 < limit
