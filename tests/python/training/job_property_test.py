"""Every acknowledged contribution is applied once, or its sender is told.

A seed, shown in the test's id, chooses the workers, batches, policy, and how
and when each worker leaves. PARAMO_JOB_SEEDS sets the number of seeds.
"""

import collections
import contextlib
import os
import random

import pytest
from support.jobs import add_one, counters, run_workers, summary

import paramo

Step = collections.namedtuple("Step", "key clock dropped")


def seeds(*chosen):
    """The `chosen` seeds combine each policy with each way of leaving that
    occurs among the first 30. By default, the others are left to soak."""
    if count := os.environ.get("PARAMO_JOB_SEEDS"):
        return pytest.mark.parametrize("seed", range(int(count)))
    return pytest.mark.parametrize("seed", [
        pytest.param(seed, marks=() if seed in chosen else pytest.mark.soak)
        for seed in range(30)])


class Crash(Exception):
    pass


def choose_policy(seed, rng, workers):
    """Returns a policy and its kind: "direct", "bsp" or "lossy"."""
    return [
        (paramo.Async(), "direct"),
        (paramo.SSP(rng.randrange(3)), "direct"),
        (paramo.BSP(), "bsp"),
        (paramo.BSP(), "bsp"),
        (paramo.BSP(rng.randrange(workers)), "lossy"),
        (paramo.Round(rng.randint(1, workers)), "lossy"),
    ][seed % 6]


def check_applied(table, steps, kind):
    """Each step pushed 1 to its own row, so the row holds the step's weight."""
    round_size = collections.Counter(step.clock for step in steps)
    for step in steps:
        weight = table.pull([step.key]).item()
        if kind == "lossy":
            assert 0 < weight <= 1 or (weight == 0 and step.dropped), step
        else:
            expected = 1 / round_size[step.clock] if kind == "bsp" else 1
            assert weight == pytest.approx(expected), step
            assert not step.dropped


@seeds(0, 1, 2, 4, 6, 9, 11, 13, 15, 16, 22, 23)
def test_shared_data_is_trained_once(address, cluster, name, seed):
    rng = random.Random(seed)
    workers, batches = rng.randint(1, 4), rng.randint(1, 14)
    sync, kind = choose_policy(seed, rng, workers)
    pulls = rng.random() < 0.7
    # (how, at which of its batches); one worker stays to the end.
    exits = [(rng.choice(["stay", "break", "crash", "crash in step"]),
              rng.randrange(4)) for _ in range(workers)]
    exits[rng.randrange(workers)] = ("stay", 0)
    steps = []

    def work(connection, number):
        table = counters(connection, name)
        job = connection.job(name, sync=sync, workers=workers, timeout=30)
        with contextlib.suppress(Crash), job:
            for count, shard in enumerate(job.shards(batches)):
                if pulls:
                    table.pull(shard.indices)
                if exits[number] == ("crash in step", count):
                    if kind != "direct":  # rounds discard an unended step
                        add_one(table, shard.indices)
                    raise Crash
                add_one(table, shard.indices)
                steps.append(Step(int(shard.indices[0]), job.step,
                                  job.clock().dropped))
                if exits[number] == ("crash", count):
                    raise Crash
                if exits[number] == ("break", count):
                    break

    run_workers(address, workers, work)
    assert sorted(step.key for step in steps) == list(range(batches))
    check_applied(cluster.table(name), steps, kind)
    assert summary(address, name)["phase"] == "done"


@seeds(0, 1, 2, 4, 5, 6, 7, 10, 14, 16, 17, 19, 24, 27, 29)
def test_uneven_steps_are_applied(address, cluster, name, seed):
    rng = random.Random(seed)
    workers = rng.randint(1, 4)
    sync, kind = choose_policy(seed, rng, workers)
    plans = [(rng.randint(1, 5), rng.random() < 0.5,
              rng.choice(["clean", "crash", "no clock"]))
             for _ in range(workers)]
    steps = []

    def work(connection, number):
        count, pulls, ending = plans[number]
        table = counters(connection, name)
        job = connection.job(name, sync=sync, workers=workers, timeout=30)
        told = False
        try:
            with contextlib.suppress(Crash), job:
                job.barrier("start")
                for clock in range(count):
                    key = 10 * number + clock
                    if pulls:
                        table.pull([key])
                    add_one(table, [key])
                    steps.append(Step(key, clock, job.clock().dropped))
                if ending == "crash":
                    raise Crash
                if ending == "no clock":
                    add_one(table, [10 * number + count])
        except paramo.FailedPrecondition as error:
            assert "were dropped" in error.message
            told = True
        if ending == "no clock":
            steps.append(Step(10 * number + count, count, told))

    run_workers(address, workers, work)
    check_applied(cluster.table(name), steps, kind)
