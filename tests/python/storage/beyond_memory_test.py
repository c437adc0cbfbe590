"""The counts that the speed of tables beyond memory rests on.

26 tables on 64 shards take more than the memory limit. The keys follow Zipf's
law, and are announced three steps ahead.
"""

import runpy
import shutil
import subprocess

import numpy as np
import pytest
from support.background import Background
from support.manual_blocks import SOURCE
from support.storage_cluster import StorageCluster
from support.waiting import TIMEOUT

import paramo
from paramo.local import binary

ZIPF = runpy.run_path(str(SOURCE / "tests/bench/python/zipf_stream.py"))
TABLES, SHARDS, ROWS, DIM, BATCH = 26, 64, 50_000, 32, 512
ROW_BYTES = 32 + 2 * 4 * DIM
LIMIT = 320 << 20
WARM_UP, STEPS, AHEAD = 100, 300, 3
SPREAD = np.uint64(0x9E3779B97F4A7C15)
COUNTERS = (
    "rows_fetched_total",
    "page_reads",
    "slow_page_reads",
    "flushed_rows",
    "merged_bytes",
    "announced_keys_ignored_total",
)


class Training:
    """Each gradient depends on the pulled row, so a wrong pull spreads."""

    def __init__(self, client, count):
        self.client = client
        rule = paramo.Adagrad(lr=0.1)
        self.tables = [
            client.table(f"t{i}", DIM, rule=rule) for i in range(count)
        ]
        uniform = np.random.default_rng(0).random(
            (
                WARM_UP + STEPS + AHEAD,
                BATCH,
            )
        )
        ranks = ZIPF["ranks_at"](uniform, ROWS, 1).astype(np.uint64)
        self.batches = [np.unique(step) * SPREAD for step in ranks]
        self.keys = np.arange(ROWS, dtype=np.uint64) * SPREAD

    def fill(self):
        for keys in np.split(self.keys[::-1], 50):
            ones = np.ones((len(keys), DIM), np.float32)
            self.client.push(dict.fromkeys(self.tables, (keys, ones)))

    def run(self, steps):
        for step in steps:
            keys, coming = self.batches[step], self.batches[step + AHEAD]
            self.client.announce(dict.fromkeys(self.tables, coming), keep=5)
            rows = self.client.pull(dict.fromkeys(self.tables, keys))
            self.client.push({x: (keys, rows[x] - step % 3) for x in rows})


@pytest.fixture(scope="module")
def trained(tmp_path_factory):
    """Yields the servers, the training, and the counters' increase per step."""
    root = tmp_path_factory.mktemp("beyond")
    # Sweeps by the clock would make the counts depend on the machine's speed.
    flags = [f"--memory-limit={LIMIT}", "--threads=2", "--flush-interval=1h"]
    with StorageCluster(root, shards=SHARDS, flags=flags) as servers:

        def read_counters():
            Background(servers).finish("eviction")
            return {
                x: servers.metric("server-1", f"paramo_{x}") for x in COUNTERS
            }

        servers.start()
        with paramo.connect(servers.address, deadline=TIMEOUT) as client:
            training = Training(client, TABLES)
            training.fill()
            training.run(range(WARM_UP))
            before = read_counters()
            training.run(range(WARM_UP, WARM_UP + STEPS))
            after = read_counters()
            counts = {x: (after[x] - before[x]) / STEPS for x in COUNTERS}
            print(counts)
            yield servers, training, counts
    shutil.rmtree(root)


def test_a_miss_reads_one_page_and_no_announced_key_is_ignored(trained):
    servers, _, counts = trained
    resident = int(servers.metric("server-1", "paramo_resident_rows"))
    fewest = TABLES * ZIPF["optimal_misses"](ROWS, resident // TABLES, BATCH, 1)
    misses = counts["rows_fetched_total"]
    print(f"{resident} rows in memory, at least {fewest:.0f} misses")
    assert 0.5 * fewest <= misses <= 1.5 * fewest
    assert counts["page_reads"] <= 1.05 * misses
    assert counts["slow_page_reads"] == 0
    assert counts["announced_keys_ignored_total"] == 0


def test_few_runs_and_bytes_are_written(trained):
    servers, _, counts = trained
    runs = servers.metric("server-1", "paramo_store_runs")
    print(f"{runs / TABLES / SHARDS:.1f} runs for each table and shard")
    assert runs <= 10 * TABLES * SHARDS
    misses = counts["rows_fetched_total"]
    written = ROW_BYTES * counts["flushed_rows"] + counts["merged_bytes"]
    assert written <= 5 * ROW_BYTES * misses
    assert counts["merged_bytes"] <= 3 * ROW_BYTES * counts["flushed_rows"]


def test_rows_get_more_than_the_plan_within_the_limit(trained):
    servers, _, _ = trained
    rows = servers.metric("server-1", "paramo_resident_row_bytes")
    peak = servers.proc("server-1", "status", "VmHWM") * 1024
    print(f"rows take {rows / LIMIT:.2f} and the peak {peak / LIMIT:.2f}")
    assert rows >= 0.2 * LIMIT  # the plan has an eighth, with the indexes
    assert peak < LIMIT


def test_the_advised_limit_holds_all_rows(trained):
    servers, _, _ = trained
    wanted = servers.metric("server-1", "paramo_memory_wanted_bytes")
    by_the_manual = 1.3 * TABLES * ROWS * (ROW_BYTES + 19) + (320 << 20)
    assert wanted == pytest.approx(by_the_manual, rel=0.05)
    doctor = subprocess.run(
        [binary("paramo"), "doctor", f"--address={servers.address}"],
        capture_output=True,
        text=True,
        check=False,
    )
    assert "set the pace" in " ".join(doctor.stdout.split())


def test_the_rows_are_those_of_training_in_memory(trained, tmp_path):
    _, evicted, _ = trained
    with StorageCluster(tmp_path, shards=1) as servers:
        servers.start()
        with paramo.connect(servers.address) as client:
            resident = Training(client, 1)
            resident.fill()
            resident.run(range(WARM_UP + STEPS))
            expected = resident.tables[0].pull(resident.keys)
        assert servers.metric("server-1", "paramo_rows_evicted_total") == 0
    for table in evicted.tables:
        assert table.pull(evicted.keys).tobytes() == expected.tobytes()
