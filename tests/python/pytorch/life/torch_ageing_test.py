"""Ages a cluster through many tiny days, and compares early ones with the last.

A day is a labelled run of two workers with new connections, a publish that
keeps all versions, and a promotion that a serving process follows. Every fourth
day an experiment is trained and deleted. PARAMO_AGEING_DAYS sets the length of
the soak test.
"""

import collections
import contextlib
import os
import threading

import numpy as np
import pytest
from support.jobs import add_one, cli, counters, run_workers
from support.waiting import TIMEOUT

import paramo

torch = pytest.importorskip("torch")
from pytorch.life.aged_cluster import STORE, AgedCluster  # noqa: E402
from torch import nn  # noqa: E402

import paramo.torch  # noqa: E402

pytestmark = pytest.mark.filterwarnings("ignore:Sparse invariant")
DIM, WORKERS, STEPS, REGULARS, NEW = 4, 2, 2, 8, 8
PHASES = "start", "training", "publish", "promotion", "status"


class Ranker(nn.Module):
    def __init__(self, users):
        super().__init__()
        self.users, self.head = users, nn.Linear(DIM, 1)
        nn.init.constant_(self.head.weight, 0.3)
        nn.init.zeros_(self.head.bias)

    def forward(self, users):
        clicks = (users % 3 == 0).float()
        scores = self.head(self.users(users))[:, 0]
        return nn.functional.binary_cross_entropy_with_logits(scores, clicks)


def users_of(day):
    """Regular users come every day, and the others on one."""
    return torch.arange(REGULARS + NEW) + NEW * day * (
        torch.arange(REGULARS + NEW) >= REGULARS
    )


def train(model, optimizer, batches):
    for users in batches:
        optimizer.zero_grad()
        model(users).backward()
        optimizer.step()


class Days:
    def __init__(self, world, count):
        self._world = world
        rows = torch.zeros(REGULARS + NEW * (count + 1), DIM)
        self._plain = Ranker(
            nn.Embedding.from_pretrained(rows, False, sparse=True)
        )
        self._oracle = torch.optim.Adagrad(self._plain.parameters(), lr=0.05)
        self.used = None  # while measuring, by phase and counter

    def live(self, day):
        self._phases = iter(PHASES)
        self._counts = self.used is not None and self._world.traffic()
        barrier = threading.Barrier(WORKERS, self._end_phase, TIMEOUT)

        def work(cluster, rank):
            with contextlib.ExitStack() as stack:
                stack.callback(lambda: results[rank] or barrier.abort())
                results[rank] = self._run(cluster, rank, day, barrier)

        results = [None] * WORKERS
        run_workers(self._world.address, WORKERS, work)
        head, version = results[0]
        self._end_phase()
        paramo.Versions("ranker", STORE).promote(version)
        self._end_phase()
        if self.used is not None:
            assert cli(self._world.address, "status")["health"] != "BAD"
            self._end_phase()
        train(self._plain, self._oracle, [users_of(day)] * STEPS)
        torch.testing.assert_close(head, self._plain.head.weight.detach())
        if day % 4 == 0:
            self._experiment(f"trial-{day}")

    def check_served(self, day):
        self._world.serving.wait_for(day, TIMEOUT)
        users = users_of(day).numpy()
        with paramo.Replicas(self._world.serving) as replicas:
            served = replicas.lookup({"users.weight": users}).rows
        wanted = self._plain.users.weight.detach().numpy()[users]
        np.testing.assert_allclose(served["users.weight"], wanted, atol=1e-4)

    def _run(self, cluster, rank, day, barrier):
        users = paramo.torch.Embedding(
            None,
            DIM,
            name="ranker.users",
            max_rows=10 * NEW,
            init=paramo.Zeros(),
            cluster=cluster,
        )
        model = Ranker(users)
        with paramo.torch.distribute(
            model,
            torch.optim.Adagrad(model.parameters(), lr=0.05),
            cluster,
            name="ranker",
            run=f"day {day}",
            existing="resume",
            sync=paramo.BSP(),
            workers=WORKERS,
        ) as optimizer:
            barrier.wait()
            train(model, optimizer, [users_of(day)[rank::WORKERS]] * STEPS)
            head = model.head.weight.detach().clone()
            barrier.wait()
            version = rank == 0 and optimizer.publish(STORE).result()
        return head, version

    def _experiment(self, name):
        with paramo.connect(self._world.address) as cluster:
            table = counters(cluster, name)
            with cluster.job(name) as job:
                add_one(table, range(8))
                job.clock()
            cluster.drop(name)

    def _end_phase(self):
        phase = next(self._phases)
        if self.used is not None:
            before, self._counts = self._counts, self._world.traffic()
            for name, count in self._counts.items():
                self.used[f"{phase}: {name}"] += count - before[name]


def report(figures):
    print(f"{'':44}", *(f"{f'day {x}':>10}" for x in figures))
    for name in figures[max(figures)]:
        if any(row := [x[name] for x in figures.values()]):
            print(f"{name:44}", *(f"{x:10.1f}" for x in row), flush=True)


def age(folder, ends, window):
    """Returns the figures at each of the days `ends`. Those of traffic are the
    daily means of the `window` days up to it."""
    figures = {}
    with AgedCluster(folder) as world:
        days = Days(world.start(), ends[-1])
        for day in range(1, ends[-1] + 1):
            if day + window - 1 in ends:
                days.used = collections.Counter()
            world.count_traffic(days.used is not None)
            days.live(day)
            if day == 1:
                world.serve("ranker")
            if day in ends:
                days.check_served(day)
                used, days.used = days.used, None
                figures[day] = world.holdings()
                figures[day] |= {k: x / window for k, x in used.items()}
                report(figures)
            if day % 100 == 50 and day + window < ends[-1]:
                world.restart("server-2")
        versions = paramo.Versions("ranker", STORE)
        assert [x.number for x in versions.list()] == list(range(1, day + 1))
        assert versions.get(1).run == "day 1"
        with paramo.connect(world.address) as cluster:
            assert len(cluster.models.show("ranker")["runs"]) == min(day, 1000)
    return figures


def assert_flat(early, late, pattern, factor, slack):
    names = [x for x in early if pattern in x]
    assert names
    grown = {
        name: (early[name], late[name])
        for name in names
        if late[name] > factor * early[name] + slack
    }
    assert not grown


def test_a_day_costs_no_more_after_earlier_days(tmp_path):
    early, late = age(tmp_path, [12, 44], window=4).values()
    assert_flat(early, late, "store requests", 1.5, 10)
    assert_flat(early, late, ": descriptors", 1, 20)


def soak_a_day_costs_the_same_after_years(tmp_path):
    days = int(os.environ.get("PARAMO_AGEING_DAYS", 1000))
    # Some lists that are bounded take until day 128 to fill.
    _, early, late = age(tmp_path, [34, 192, days], window=32).values()
    assert_flat(early, late, "publish: store requests", 1.1, 5)
    assert_flat(early, late, "publish: store bytes", 1.25, 20_000)
    # A promotion checks each file of its version. A table has up to 32
    # layers, and the record store approaches that number as it grows.
    assert_flat(early, late, "promotion: store requests", 1, 2 * 32)
    assert_flat(early, late, "promotion: store bytes", 1.1, 5000)
    for phase in ("start", "publish"):
        assert_flat(early, late, f"{phase}: server", 1.1, 10)
        assert_flat(early, late, f"{phase}: coordinator", 1.1, 5)
    assert_flat(early, late, "status: coordinator bytes", 1.1, 5000)
    assert_flat(early, late, ": series", 1.1, 0)
    assert_flat(early, late, ": descriptors", 1, 20)
    assert_flat(early, late, "session bytes", 1, 50_000)
