"""Four shards with 10^8 rows train through a snapshot and a new replica.

The servers have default settings. The run needs 16 GB of memory and 25 GB of
disk. Run pytest with -s to see the waits and the longest tasks.
"""

import concurrent.futures
import re
import shutil
import time

import numpy as np
from support.storage_cluster import StorageCluster

import paramo

ROWS, BATCH = 10**8, 20_000
SPREAD = np.uint64(0x9E3779B97F4A7C15)


def push(table, numbers):
    keys = numbers.astype(np.uint64) * SPREAD
    table.push(keys, np.full((len(keys), 1), -1, np.float32))


def await_replicas(nodes):
    lacking = "paramo_coordinator_shards_under_replicated"
    while nodes.metric("coordinator", lacking) > 0:
        time.sleep(1)


def test_training_continues_without_a_failover(tmp_path):
    nodes = StorageCluster(tmp_path, servers=2, failure_timeout=None)
    counts = np.ones(ROWS, np.uint8)
    random = np.random.default_rng(0)

    def report(event, began, wait):
        running = [x for x in nodes.servers if x in nodes.processes]
        task = max(
            nodes.metric(x, "paramo_longest_task_cpu_seconds") for x in running
        )
        peak = max(nodes.proc(x, "status", "VmHWM") for x in running) / 2**20
        print(
            f"{event}: {time.monotonic() - began:.0f} s; longest push "
            f"{wait:.2f} s; longest task {task:.3f} s; peak {peak:.1f} GiB",
            flush=True,
        )

    def train_during(event, work):
        began, wait = time.monotonic(), 0
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            working = pool.submit(work)
            while concurrent.futures.wait([working], 0.01).not_done:
                numbers = np.unique(random.integers(ROWS, size=2000))
                sent = time.monotonic()
                push(table, numbers)
                wait = max(wait, time.monotonic() - sent)
                counts[numbers] += 1
        working.result()
        report(event, began, wait)

    with nodes:
        nodes.start()
        with paramo.connect(nodes.address) as client:
            table = client.table("t", dim=1, rule=paramo.SGD(lr=1))
            nodes.kill("server-2")
            shutil.rmtree(tmp_path / "server-2")
            for first in range(0, ROWS, BATCH):
                push(table, np.arange(first, first + BATCH))

            store = str(tmp_path / "store")
            train_during("a snapshot", lambda: client.snapshot("s", store))
            train_during("a scan's first page", lambda: next(table.scan()))
            nodes.start()
            train_during("a new replica", lambda: await_replicas(nodes))
            assert nodes.output("server-2").count("installed a checkpoint") == 4
            output = nodes.output("coordinator")
            [lost] = re.findall(r"server (\d+) is down: ", output)

            nodes.cli("server", "drain", lost)
            nodes.kill("server-1")
            for numbers in np.split(np.arange(0, ROWS, 10), 500):
                rows = table.pull(numbers.astype(np.uint64) * SPREAD)
                assert (rows[:, 0] == counts[numbers]).all()
