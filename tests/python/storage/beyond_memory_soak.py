"""10^8 narrow rows train for half an hour on two replicas of 1 GiB each.

A server is killed, a snapshot is taken, 10^7 further rows expire, 10,000 keys
are erased, and a third server is added. The run needs 55 GB of disk. Run pytest
with -s to see each part's figures. PARAMO_ROWS and PARAMO_MINUTES change the
size.
"""

import collections
import concurrent.futures
import os
import shutil
import time

import numpy as np
from support import settling
from support.storage_cluster import StorageCluster

import paramo

ROWS = int(float(os.environ.get("PARAMO_ROWS", "1e8")))
PART_SECONDS = float(os.environ.get("PARAMO_MINUTES", "30")) * 60 / 8
OLD_ROWS, USED_OLD_ROWS = ROWS // 10, 100
DIM, BATCH, FILL_BATCH, AHEAD = 4, 16_384, 100_000, 3
LIMIT = 1 << 30
ERASED = np.arange(ROWS, ROWS + 10_000)  # the ranks of keys that no step uses
SPREAD = np.uint64(0x9E3779B97F4A7C15)


def keys_of(ranks):
    return ranks.astype(np.uint64) * SPREAD


def count_up(count):
    """With SGD and a rate of 1, a row is then the number of its pushes."""
    return np.full((count, DIM), -1, np.float32)


class Trainer:
    """Pulls and pushes Zipf keys, and checks every pulled row."""

    def __init__(self, client):
        self.client = client
        rule = paramo.SGD(lr=1)
        self.table = client.table("t", DIM, rule=rule)
        self.old = client.table("old", DIM, rule=rule)
        self.counts = np.ones(ROWS, np.int32)
        self.random = np.random.default_rng(0)
        self.coming = collections.deque()
        self.steps = 0

    def fill(self):
        self.table.push(keys_of(ERASED), count_up(len(ERASED)))
        for table, rows in ((self.old, OLD_ROWS), (self.table, ROWS)):
            for first in reversed(range(0, rows, FILL_BATCH)):
                ranks = np.arange(first, min(first + FILL_BATCH, rows))
                table.push(keys_of(ranks), count_up(len(ranks)))

    def step(self):
        while len(self.coming) <= AHEAD:
            drawn = ROWS ** self.random.random(BATCH) - 1
            self.coming.append(np.unique(drawn.astype(np.int64)))
            self.client.announce({self.table: keys_of(self.coming[-1])})
        ranks = self.coming.popleft()
        self.check(ranks)
        used = keys_of(np.arange(USED_OLD_ROWS))
        self.client.push(
            {
                self.table: (keys_of(ranks), count_up(len(ranks))),
                self.old: (used, count_up(USED_OLD_ROWS)),
            }
        )
        self.counts[ranks] += 1
        self.steps += 1

    def check(self, ranks):
        pulled = self.table.pull(keys_of(ranks))
        assert (pulled == self.counts[ranks, None]).all()

    def train(self, event):
        """Returns the steps' seconds, for one part or until `event` ends."""
        ends = [time.monotonic()]
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            running = pool.submit(event)
            while not running.done() or ends[-1] - ends[0] < PART_SECONDS:
                self.step()
                ends.append(time.monotonic())
        running.result()
        return np.diff(ends)


def cpu_seconds(nodes, name):
    with open(f"/proc/{nodes.processes[name].pid}/stat") as stat:
        ticks = stat.read().rsplit(")")[-1].split()[11:13]
    return sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")


def describe_servers(nodes):
    def most(metric):
        return max(nodes.metric(x, f"paramo_{metric}") for x in nodes.servers)

    peak = max(nodes.proc(x, "status", "VmHWM") for x in nodes.servers)
    assert peak * 1024 < LIMIT
    return (
        f"peak {peak / 1024:.0f} MiB, rows "
        f"{most('resident_row_bytes') / 2**20:.0f} MiB, indexes "
        f"{most('store_index_bytes') / 2**20:.0f} MiB, "
        f"{most('store_runs'):.0f} runs, files "
        f"{most('store_bytes') / 1e9:.1f} GB, log "
        f"{most('log_bytes') / 1e9:.1f} GB"
    )


def wait_for(condition):
    while not condition():
        time.sleep(1)


def list_events(nodes, client, snapshots):
    def kill():
        nodes.kill("server-2")
        lacking = "paramo_coordinator_shards_under_replicated"
        wait_for(lambda: nodes.metric("coordinator", lacking) > 0)
        nodes.start_servers()
        wait_for(lambda: nodes.metric("coordinator", lacking) == 0)

    def snapshot():
        assert client.snapshot("all", str(snapshots))
        shutil.rmtree(snapshots)

    def count_old_rows():
        tables = nodes.cli("status")["table_memory"]
        (old,) = [x for x in tables if x["table"] == "old"]
        return old["resident_rows"] + old["evicted_rows"]

    def expire():
        age = f"--expire-after={2 * PART_SECONDS:.0f}s"
        nodes.cli("table", "alter", "old", age, "--yes")
        wait_for(lambda: count_old_rows() == USED_OLD_ROWS)

    def erase():
        erased = client.erase("t", keys_of(ERASED), forget_stores=snapshots)
        assert erased.found == len(ERASED)

    def is_balanced():
        count = len(nodes.servers)
        return not settling.find_obstacle(nodes.address, count, balances=True)

    def add_server():
        nodes.start_server("server-3")
        nodes.servers.append("server-3")
        wait_for(is_balanced)

    return [
        ("training", None),
        ("killed server", kill),
        ("snapshot", snapshot),
        ("expiry", expire),
        ("erasure", erase),
        ("training", None),
        ("added server", add_server),
        ("training", None),
    ]


def test_rows_beyond_memory_train_steadily_and_exactly(tmp_path):
    flags = [f"--memory-limit={LIMIT}"]
    nodes = StorageCluster(
        tmp_path, servers=2, shards=64, flags=flags, failure_timeout=None
    )
    nodes.faults.environment = {}  # fault points cost time
    with nodes:
        nodes.start()
        with paramo.connect(nodes.address, timeout=600, deadline=600) as client:
            trainer, began = Trainer(client), time.monotonic()
            trainer.fill()
            seconds = time.monotonic() - began
            print(f"\nfill: {seconds:.0f} s; {describe_servers(nodes)}")
            for name, event in list_events(nodes, client, tmp_path / "saved"):
                cpu = cpu_seconds(nodes, "server-1")
                steps = trainer.train(event or (lambda: None))
                cpu = cpu_seconds(nodes, "server-1") - cpu
                print(
                    f"{name}: {steps.sum():.0f} s, "
                    f"{len(steps) / steps.sum():.1f} steps/s, "
                    f"{1e3 * cpu / len(steps):.0f} CPU ms a step on server 1, "
                    f"longest step {steps.max():.2f} s; "
                    f"{describe_servers(nodes)}",
                    flush=True,
                )
            rows = [
                nodes.metric(x, "paramo_resident_row_bytes")
                for x in nodes.servers[:2]  # the third holds only used rows
            ]
            assert min(rows) > LIMIT / 5  # the expired rows have left
            trainer.check(np.arange(0, ROWS, ROWS // 200_000))
            assert not trainer.table.pull(keys_of(ERASED)).any()
            old = trainer.old.pull(keys_of(np.arange(2 * USED_OLD_ROWS)))
            assert (old[:USED_OLD_ROWS] == trainer.steps + 1).all()
            assert not old[USED_OLD_ROWS:].any()
    shutil.rmtree(tmp_path)
