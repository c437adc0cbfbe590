"""A million keys are erased beside training, and a log grows to 10^7 keys.

Run pytest with -s to see the figures. PARAMO_LISTS changes the number of lists.
"""

import concurrent.futures
import os
import resource
import shutil
import time

import numpy as np
from support.serving import release, serve
from support.snapshots import files
from support.storage_cluster import StorageCluster
from support.versions import describe

import paramo

LISTS, LIST_KEYS = int(os.environ.get("PARAMO_LISTS", "100")), 10_000
KEPT, DIM, BATCH = 100_000, 8, 1024
SPREAD = np.uint64(0x9E3779B97F4A7C15)


def keys_of(first, count):
    return np.arange(first, first + count, dtype=np.uint64) * SPREAD


def fill(client, rows):
    table = client.table("m.rows", DIM, rule=paramo.SGD(lr=1))
    describe(client, "m", "m.rows")
    for keys in np.array_split(keys_of(0, rows), 1 + rows // 100_000):
        table.assign(keys, np.ones((len(keys), DIM), np.float32))
    return table


def count_rows(table):
    return sum(len(batch.keys) for batch in table.scan())


def describe_memory(nodes):
    def mebibytes(name, field):
        return f"{nodes.proc(name, 'status', field) / 1024:.0f}"

    own = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024
    return (
        ", ".join(
            f"{name} {mebibytes(name, 'VmRSS')} ({mebibytes(name, 'VmHWM')})"
            for name in ("coordinator", "server-1")
        )
        + f", client ({own:.0f}) MiB"
    )


def timed(call, *arguments):
    began = time.monotonic()
    call(*arguments)
    return time.monotonic() - began


def push_until(table, future):
    """Returns the seconds of each push."""
    keys, random = keys_of(0, KEPT), np.random.default_rng(0)
    gradients, seconds = np.zeros((BATCH, DIM), np.float32), []
    while not future.done():
        seconds.append(timed(table.push, random.choice(keys, BATCH), gradients))
        time.sleep(0.01)  # a step's own work
    return seconds


def start_cluster(root):
    nodes = StorageCluster(root, servers=2, shards=4, failure_timeout=None)
    nodes.faults.environment = {}  # fault points cost time
    return nodes


def test_a_million_keys_are_erased_beside_training(tmp_path):
    def erase_lists(numbers):
        """The table keeps its size, so that only the log grows."""
        for number in numbers:
            keys = keys_of(KEPT + number * LIST_KEYS, LIST_KEYS)
            table.assign(keys, np.ones((LIST_KEYS, DIM), np.float32))
            yield timed(client.erase, "m.rows", keys)

    with (
        start_cluster(tmp_path) as nodes,
        concurrent.futures.ThreadPoolExecutor(1) as pool,
    ):
        nodes.start()
        with paramo.connect(nodes.address) as client:
            table = fill(client, KEPT + LIST_KEYS)
            client.snapshot("s", tmp_path / "store")
            idle = push_until(table, pool.submit(time.sleep, 3))
            print(f"\nwithout erasures: longest push {1e3 * max(idle):.0f} ms")
            for numbers in np.array_split(np.arange(LISTS), 5):
                erasing = pool.submit(list, erase_lists(numbers.tolist()))
                pushes = push_until(table, erasing)
                seconds = erasing.result()
                print(
                    f"up to {(numbers[-1] + 1) * LIST_KEYS} keys: a list takes "
                    f"{np.median(seconds):.2f} s, up to {max(seconds):.2f} s; "
                    f"longest push {1e3 * max(pushes):.0f} ms; "
                    f"{describe_memory(nodes)}",
                    flush=True,
                )
            client.restore("s", tmp_path / "store", overwrite=True)
            assert count_rows(client.table("m.rows")) == KEPT
    shutil.rmtree(tmp_path)


def test_a_log_of_ten_million_keys_is_restored_and_served(tmp_path):
    def restore(cluster):
        cluster.restore("s", store, overwrite=True)
        assert count_rows(cluster.table("m.rows")) == KEPT

    store, erased = tmp_path / "store", keys_of(KEPT, 1)
    with start_cluster(tmp_path) as nodes:
        nodes.start()
        with paramo.connect(nodes.address) as client:
            fill(client, 2 * KEPT)
            client.snapshot("s", store)
            release(client, "m", store)
            for million in range(10):
                keys = keys_of(KEPT + million * 10**6, 10**6)
                print(
                    f"\n10^6 keys: {timed(client.erase, 'm.rows', keys):.1f} s"
                )
            keys = keys_of(10**8, LIST_KEYS)
            size = sum(x.stat().st_size for x in files(store / "erased"))
            print(
                f"a further list: {timed(client.erase, 'm.rows', keys):.2f} s; "
                f"{size / 1e6:.0f} MB in a store; {describe_memory(nodes)}\n"
                f"restore: {timed(restore, client):.1f} s"
            )
    with paramo.connect(paramo.LocalCluster()) as new:
        print(f"restore into a new cluster: {timed(restore, new):.1f} s")
    with serve("m", store) as (_, served):
        assert not served.lookup({"m.rows": erased}).found["m.rows"].any()
        assert served.lookup({"m.rows": [0]}).found["m.rows"].all()
    shutil.rmtree(tmp_path)
