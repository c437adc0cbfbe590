"""Row edits against a model while servers are killed and rebuilt.

ROWS_SEED chooses other operations and faults.
"""

import os
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
from numpy.testing import assert_array_equal
from support.background import Background
from support.storage_cluster import FAILOVER, StorageCluster
from support.waiting import wait_until

import paramo

KEYS, DIM, SHARDS = 1500, 8, 4
BUDGET = 10_000  # bytes


class ModelledTable:
    """A momentum table and its NumPy model. All factors are powers of two, so
    the server's fused operations round as NumPy's do."""

    def __init__(self, cluster, name, admit_after=1, **options):
        self.table = cluster.table(
            name, dim=DIM, rule=paramo.Momentum(lr=1, momentum=0.5),
            admit_after=admit_after, **options)
        self.cluster, self.admit_after = cluster, admit_after
        self.admitted = np.zeros(KEYS, bool)
        self.value, self.velocity = np.zeros((2, KEYS, DIM), np.float32)
        self.count = np.zeros(KEYS, int)

    def change(self, rng):
        keys = rng.choice(KEYS, rng.integers(1, 200), replace=False)
        rows, velocity = rng.standard_normal((2, len(keys), DIM), np.float32)
        choice = rng.integers(6)
        if rng.integers(20) == 0:
            self.admit_after = int(rng.integers(1, 6))
            self.cluster.alter(self.table.name, admit_after=self.admit_after)
        if choice == 0:
            self.admitted[keys] = False
            self.table.delete(keys)
            self.value[keys] = self.velocity[keys] = self.count[keys] = 0
        elif choice == 1:
            state = {"velocity": velocity} if rng.integers(2) else {}
            self.table.assign(keys, rows, state)
            self.value[keys] = rows
            self.velocity[keys] = state.get("velocity", self.velocity[keys])
            self.count[keys] = np.maximum(
                self.count[keys] * self.admitted[keys] + 1, self.admit_after)
            self.admitted[keys] = True
        else:
            scale = float(rng.choice([0.25, 1, 2]))
            self.table.push(keys, rows, lr_scale=scale)
            self.count[keys] += 1
            self.admitted[keys] |= self.count[keys] >= self.admit_after
            admitted = self.admitted[keys]
            keys = keys[admitted]
            self.velocity[keys] = self.velocity[keys] / 2 + rows[admitted]
            self.value[keys] -= scale * self.velocity[keys]

    def compare(self):
        seen = []
        for keys, values, state in self.table.scan(state=True, batch_rows=200):
            assert_array_equal(values, self.value[keys])
            assert_array_equal(state["velocity"], self.velocity[keys])
            seen += keys.tolist()
        assert_array_equal(sorted(seen), np.flatnonzero(self.admitted))
        assert_array_equal(
            self.table.read(range(KEYS)).state["count"],
            np.where(self.admitted, np.maximum(self.count, self.admit_after),
                     np.minimum(self.count, self.admit_after - 1)))


@pytest.fixture
def rng():
    seed = int(os.environ.get("ROWS_SEED", "1"))
    print(f"ROWS_SEED={seed}")
    return np.random.default_rng(seed)


@pytest.fixture
def servers(tmp_path):
    with StorageCluster(tmp_path, servers=2, shards=SHARDS,
                        failure_timeout=FAILOVER,
                        flags=["--flush-interval=100ms"]) as servers:
        servers.start()
        yield servers


def heal(servers):
    """Restarts what is down and waits until every replica is in sync."""
    servers.start()
    servers.settle()
    for name in servers.servers:
        assert "has stopped" not in servers.output(name)


def churn(models, rng, changes):
    for _ in range(changes):
        models[rng.integers(len(models))].change(rng)
    for model in models:
        model.compare()


def make_models(cluster, **options):
    return [ModelledTable(cluster, f"t{admit}-{budget}", admit,
                          memory_budget=budget, **options)
            for admit in (1, 3) for budget in (0, BUDGET)]


def test_edits_apply_once_through_failovers_and_total_kills(servers, rng):
    faults = [["server-1"], ["server-2"], servers.servers]
    with (paramo.connect(servers.address, deadline=120) as cluster,
          ThreadPoolExecutor(1) as pool):
        models = make_models(cluster)
        for fault in rng.permutation(len(faults)):
            moment = cluster.stats["pushes"] + rng.integers(20, 50)
            load = pool.submit(churn, models, rng, 120)
            wait_until(lambda at=moment: cluster.stats["pushes"] >= at, 0.005)
            servers.kill(*faults[fault])
            heal(servers)
            load.result()
        churn(models, rng, 0)
        for model in models:  # half of the tables must have evicted rows
            assert model.admitted.sum() * 2 * 4 * DIM > 2 * BUDGET


def test_a_rebuilt_replica_forgets_rows_deleted_in_its_absence(servers, rng):
    with (paramo.connect(servers.address, deadline=120) as cluster,
          ThreadPoolExecutor(1) as pool):
        models = make_models(cluster)
        churn(models, rng, 60)
        servers.stop()  # stores every row on both servers
        heal(servers)
        servers.kill("server-2")
        churn(models, rng, 60)
        # The log lacks the rows of a `replicated` table. Once the primary has
        # restarted, a replica that missed such a push needs a checkpoint.
        gap = cluster.table("gap", dim=1, durability="replicated")
        gap.push(range(100), np.ones((100, 1), np.float32))
        with servers.processes.pop("server-1") as primary:
            primary.terminate()
        load = pool.submit(churn, models, rng, 100)
        heal(servers)
        load.result()
        assert "installed a checkpoint" in servers.output("server-2")
        servers.stop()  # the rebuilt replica reloads its store
        heal(servers)
        servers.kill("server-1")
        churn(models, rng, 0)


def test_rows_expire_on_every_replica(servers):
    [created] = servers.cli(
        "table", "create", "t", "--dim=1", "--admit-after=2",
        "--expire-after=1s", "--memory-budget=4KiB")
    assert (created["admit_after"], created["expire_after"]) == (2, "1s")
    with paramo.connect(servers.address) as cluster:
        table = cluster.table("t")
        table.assign(range(1000), np.ones((1000, 1), np.float32))
        table.push([1000], [[1]])
        wait_until(lambda: all(
            servers.metric(name, "paramo_rows_deleted_total") == 1000
            for name in servers.servers), period=0.2)
        servers.kill("server-1")
        assert list(table.scan()) == []
        wait_until(lambda: table.read([1000]).state["count"] == 0, period=0.2)


def test_replicas_drop_the_same_oldest_rows(servers, rng):
    def stored():
        return np.sort(np.concatenate([x.keys for x in table.scan()]))

    servers.cli("table", "create", "t", "--dim=1", "--max-rows=5",
                "--memory-budget=32KiB")
    keys = rng.permutation(36_000).reshape(3, 12, 1000)
    faults = [["server-1"], servers.servers, ["server-2"]]
    with paramo.connect(servers.address, deadline=120) as cluster:
        table = cluster.table("t")
        for limit, batches, fault in zip((6000, 9000, 4000), keys, faults,
                                         strict=True):
            [shown] = servers.cli("table", "alter", "t", f"--max-rows={limit}",
                                  "--yes")
            assert shown["max_rows"] == limit
            for batch in batches:
                table.push(batch, np.ones((len(batch), 1), np.float32))
            Background(servers).finish("trimming")
            wait_until(lambda most=limit: len(stored()) <= most, period=0.1)
            cluster.alter("t", max_rows=0)
            kept = stored()
            assert len(kept) >= limit * 7 // 8
            assert np.isin(batches.ravel()[-limit * 3 // 4:], kept).all()
            servers.kill(*fault)
            heal(servers)
            assert_array_equal(stored(), kept)
