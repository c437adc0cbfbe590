"""A server with large pools flushes, rewrites, loads and lists every row."""

import numpy as np
from support.storage_cluster import StorageCluster
from support.waiting import wait_until

import paramo

SEED, ROWS, BATCH = 1, 600_000, 20_000  # over 65,536 rows on each shard
SPREAD = np.uint64(0x9E3779B97F4A7C15)
DIRTY = "paramo_dirty_rows"
FLAGS = [
    "--threads=16",
    "--memory-limit=16GiB",
    "--flush-log-bytes=1MiB",
    "--flush-interval=100ms",
]


def test_rows_survive_crashes_while_old_runs_are_replaced(tmp_path):
    print("seed", SEED)
    random = np.random.default_rng(SEED)
    keys = np.sort(np.arange(ROWS, dtype=np.uint64) * SPREAD)
    counts = np.zeros(ROWS, np.float32)
    with StorageCluster(tmp_path, shards=8, flags=FLAGS) as nodes:
        nodes.start()
        with paramo.connect(nodes.address) as client:
            table = client.table("t", dim=1, rule=paramo.SGD(lr=1))
            for step in range(45):
                chosen = random.permutation(ROWS)[: BATCH if step else ROWS]
                table.push(keys[chosen], -np.ones((len(chosen), 1), np.float32))
                counts[chosen] += 1
                if step % 5 == 1:
                    table.delete(keys[chosen[:1000]])
                    counts[chosen[:1000]] = 0
                if step in (10, 43):
                    nodes.kill("server-1")
                    nodes.start()
                elif step % 4 == 0:
                    wait_until(lambda: nodes.metric("server-1", DIRTY) == 0)
            listed = np.concatenate([batch.keys for batch in table.scan()])
            assert np.array_equal(np.sort(listed), keys[counts > 0])
            assert np.array_equal(table.pull(keys)[:, 0], counts)
