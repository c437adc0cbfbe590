"""A server is killed at each point of a push, a round, a pull and a flush.

Every acknowledged push counts exactly once, and every pull sees all of them.
"""

import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from storage_faults import (
    EVICTED,
    KEYS,
    add_one,
    counter,
    counts,
    counts_on,
    in_sync_counts,
    wait_until_healthy,
)
from support.background import Background
from support.fault_points import point_names
from support.storage_cluster import FAILOVER, StorageCluster
from support.waiting import TIMEOUT, wait_until

import paramo

pytestmark = pytest.mark.in_memory

FLAGS = ["--flush-interval=20ms", "--log-segment-bytes=1MiB"]
STEP_PAUSE = 0.05  # seconds, so that waiting takes little processor time
FEW_KEYS = KEYS[:64]  # enough to reach every shard
ON_BACKUPS = "server.push.replicated"


def points(*activities):
    prefixes = tuple(f"server.{activity}." for activity in activities)
    return [
        name
        for name in point_names()
        if name.startswith(prefixes) and not name.endswith((".step", ".turn"))
    ]


class Trainer:
    """Adds 1 to all rows in each step, on a thread, and checks each pull."""

    def __init__(self, cluster, activities):
        self.cluster, self.steps, self.stop = cluster, 0, threading.Event()
        self.in_rounds = "round" in activities
        # Only the store has most rows of such a table.
        is_stored = "flush" in activities
        self.options = EVICTED if is_stored else {}
        self.keys = KEYS if is_stored else FEW_KEYS

    def run(self):
        address = self.cluster.address
        with contextlib.ExitStack() as stack:
            client = stack.enter_context(
                paramo.connect(address, timeout=TIMEOUT, deadline=TIMEOUT)
            )
            table = client.table("counts")
            if self.in_rounds:
                job = stack.enter_context(
                    client.job("job", sync=paramo.BSP(), lease=60)
                )
            while not self.stop.wait(STEP_PAUSE):
                add_one(table, self.keys)
                if self.in_rounds:
                    job.clock()
                assert counts(table, self.keys) == {self.steps + 1}
                self.steps += 1

    @contextlib.contextmanager
    def running(self):
        """Yields a wait for a condition, which a failed check ends too."""
        with counter(self.cluster, **self.options), ThreadPoolExecutor() as on:
            run = on.submit(self.run)
            try:
                yield lambda ready: wait_until(
                    lambda: ready() or (run.done() and run.result())
                )
            finally:
                self.stop.set()
        run.result()


def kill_at(cluster, point, wait):
    """Kills the server that is the second to arrive at `point`."""
    print(f"killing a server at {point}")
    with cluster.faults.hold(point, allowed=1) as hold:
        pid = wait(lambda: hold.held)[0]
        [name] = [x for x in cluster.servers if cluster.processes[x].pid == pid]
        cluster.kill(name)


def take_two_steps(trainer, wait):
    goal = trainer.steps + 2
    wait(lambda: trainer.steps >= goal)


@pytest.mark.parametrize(
    "activities",
    [("push", "pull"), ("round",), ("flush", "merge", "log_cut")],
    ids="-".join,
)
def test_the_only_server_recovers_from_its_log(tmp_path, activities):
    """Each recovery also has to survive the next kill."""
    with StorageCluster(tmp_path, shards=2, flags=FLAGS) as cluster:
        cluster.start()
        trainer = Trainer(cluster, activities)
        with trainer.running() as wait:
            take_two_steps(trainer, wait)
            for point in points(*activities):
                if point != ON_BACKUPS:
                    kill_at(cluster, point, wait)
                    cluster.start()
                    take_two_steps(trainer, wait)
                    assert "is incomplete" not in cluster.output("server-1")
        cluster.kill("server-1")
        cluster.start()
        with counter(cluster, **trainer.options) as table:
            assert counts(table, trainer.keys) == {trainer.steps}


@pytest.mark.parametrize("activity", ["push", "round"])
def test_the_other_replica_takes_over(tmp_path, activity):
    """The survivor leads all shards and is the next victim, so the pulls after
    each kill also check the replicas that the previous victim has recovered.
    """
    with StorageCluster(
        tmp_path, servers=2, shards=2, failure_timeout=FAILOVER
    ) as cluster:
        cluster.start()
        trainer = Trainer(cluster, [activity])
        with trainer.running() as wait:
            take_two_steps(trainer, wait)
            # Only at the start does each server have a backup and a primary.
            for point in sorted(points(activity), key=ON_BACKUPS.__ne__):
                cluster.settle()
                kill_at(cluster, point, wait)
                take_two_steps(trainer, wait)  # they need the failover
                cluster.start()
        expect_on_both(cluster, trainer.steps, trainer.keys)


@pytest.mark.parametrize("point", points("checkpoint"))
def test_an_interrupted_checkpoint_is_repeated(tmp_path, point):
    with StorageCluster(
        tmp_path, servers=2, shards=2, flags=FLAGS, failure_timeout=FAILOVER
    ) as cluster:
        cluster.start()
        background = Background(cluster)
        with counter(cluster, **EVICTED) as table:
            add_one(table)
            background.finish("flushes")
            cluster.kill("server-1")
            for _ in range(5):
                add_one(table)
            # The records that server-1 lacks are gone.
            background.finish("flushes")
            background.finish("log")
            with cluster.faults.hold(point) as hold:
                cluster.start()
                assert hold.wait() == cluster.processes["server-1"].pid
                cluster.kill("server-1")
            add_one(table)
            cluster.start()
        expect_on_both(cluster, 7)


def expect_on_both(cluster, count, keys=KEYS):
    wait_until_healthy(cluster)
    assert in_sync_counts(cluster) == {2}
    for server in cluster.servers:
        assert counts_on(cluster, server, keys) == {count}
