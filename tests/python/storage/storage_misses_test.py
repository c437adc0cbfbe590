"""The misses of a table with evicted rows, against the fewest possible."""

import runpy

import numpy as np
import pytest
from support.background import Background
from support.manual_blocks import SOURCE
from support.storage_cluster import StorageCluster

import paramo

ZIPF = runpy.run_path(str(SOURCE / "tests/bench/python/zipf_stream.py"))
# About a quarter of one table of evicted_bench.py, with a tenth in memory.
ROWS, RESIDENT, BATCH, DIM = 100_000, 10_000, 512, 16
ROW_BYTES = 32 + 2 * 4 * DIM
WARM_UP, STEPS = 700, 300
# While a flush stalls, only stored rows can be evicted, even frequent ones.
UNFLUSHED_STEPS_MAX = 25


def draw(random, steps, exponent):
    uniform = random.random((steps, BATCH))
    return ZIPF["ranks_at"](uniform, ROWS, exponent).astype(np.uint64)


@pytest.mark.parametrize("exponent", [0.8, 1, 1.2])
def test_the_optimum_counts_the_keys_beyond_the_most_frequent(exponent):
    ranks = draw(np.random.default_rng(0), 1000, exponent)
    misses = [len(np.unique(step[step >= RESIDENT])) for step in ranks]
    optimum = ZIPF["optimal_misses"](ROWS, RESIDENT, BATCH, exponent)
    assert np.mean(misses) == pytest.approx(optimum, rel=0.02)


def test_warm_misses_are_near_the_optimum_at_one_read_each(tmp_path):
    random = np.random.default_rng(0)
    with StorageCluster(tmp_path, shards=1) as servers:
        servers.start()
        background = Background(servers)
        with paramo.connect(servers.address) as cluster:
            table = cluster.table(
                "t",
                DIM,
                rule=paramo.Adagrad(lr=0.1),
                memory_budget=RESIDENT * ROW_BYTES,
            )

            def step(ranks):
                keys = ranks * np.uint64(0x9E3779B97F4A7C15)
                table.pull(keys)
                table.push(keys, np.ones((len(keys), DIM), np.float32))

            def settle():
                background.finish("flushes")
                background.finish("eviction")

            def train(steps):
                for number, ranks in enumerate(draw(random, steps, 1), 1):
                    step(ranks)
                    if number % UNFLUSHED_STEPS_MAX == 0:
                        background.finish("flushes")
                settle()
                return np.array([
                    servers.metric("server-1", f"paramo_{name}")
                    for name in ("rows_fetched_total", "page_reads")
                ])

            # The rows are created in the order of their last use.
            ages = random.exponential(np.arange(1, ROWS + 1))
            for ranks in np.split(np.argsort(-ages).astype(np.uint64), 100):
                step(ranks)
            settle()
            before = train(WARM_UP)
            misses, reads = (train(STEPS) - before) / STEPS
            resident = servers.metric("server-1", "paramo_resident_rows")
    optimum = ZIPF["optimal_misses"](ROWS, RESIDENT, BATCH, 1)
    assert resident <= RESIDENT
    # Fewer misses would mean that the table has exceeded its budget.
    assert 0.9 * optimum <= misses <= 1.3 * optimum
    assert reads <= 1.1 * misses
