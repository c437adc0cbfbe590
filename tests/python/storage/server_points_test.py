"""A server is killed at each point of a push, a round, a pull and a flush.

Every acknowledged push counts exactly once, and every pull sees all of them.
"""

import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from storage_faults import (
    EVICTED,
    add_one,
    counter,
    counts,
    counts_on,
    in_sync_counts,
    wait_until_healthy,
)
from support.background import Background
from support.fault_points import point_names
from support.storage_cluster import CLI_PERIOD, FAILOVER, StorageCluster
from support.waiting import TIMEOUT, wait_until

import paramo

pytestmark = pytest.mark.in_memory

FLAGS = ["--flush-interval=20ms", "--log-segment-bytes=1MiB"]
STEP_PAUSE = 0.03  # seconds, so that waiting takes little processor time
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

    def __init__(self, cluster, point):
        self.cluster, self.steps, self.stop = cluster, 0, threading.Event()
        self.in_rounds = point in points("round")
        # Only the store has most rows of such a table.
        is_stored = point in points("flush", "merge", "log_cut")
        self.options = EVICTED if is_stored else {}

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
                add_one(table)
                if self.in_rounds:
                    job.clock()
                assert counts(table) == {self.steps + 1}
                self.steps += 1

    @contextlib.contextmanager
    def running(self):
        """Yields a wait for a condition, which a failed check ends too."""
        with counter(self.cluster, **self.options), ThreadPoolExecutor() as on:
            run = on.submit(self.run)
            try:
                yield lambda ready, period=None: wait_until(
                    lambda: ready() or (run.done() and run.result()), period
                )
            finally:
                self.stop.set()
        run.result()


def train_through_a_kill(cluster, point, before_restart=lambda: True):
    """Returns the number of steps, of which some follow the kill."""
    trainer = Trainer(cluster, point)
    pid = cluster.processes["server-1"].pid
    with trainer.running() as wait:
        wait(lambda: trainer.steps > 0)
        with cluster.faults.hold(point, pid=pid, allowed=1) as hold:
            wait(lambda: hold.held)
            cluster.kill("server-1")
        wait(before_restart, CLI_PERIOD)
        cluster.start()
        goal = trainer.steps + 2
        wait(lambda: trainer.steps >= goal)
    return trainer.steps


@pytest.mark.parametrize(
    "point",
    [
        point
        for point in points(
            "push", "round", "pull", "flush", "merge", "log_cut"
        )
        if point != ON_BACKUPS
    ],
)
def test_the_only_server_recovers_from_its_log(tmp_path, point):
    with StorageCluster(tmp_path, shards=2, flags=FLAGS) as cluster:
        cluster.start()
        steps = train_through_a_kill(cluster, point)
        assert "is incomplete" not in cluster.output("server-1")
        cluster.kill("server-1")
        cluster.start()
        assert counts_on(cluster, "server-1") == {steps}


@pytest.mark.parametrize("point", points("push", "round"))
def test_the_other_replica_takes_over(tmp_path, point):
    def is_noticed():
        return any(x["status"] == "down" for x in cluster.cli("server", "list"))

    with StorageCluster(
        tmp_path, servers=2, shards=2, failure_timeout=FAILOVER
    ) as cluster:
        cluster.start()
        steps = train_through_a_kill(cluster, point, is_noticed)
        expect_on_both(cluster, steps)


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


def expect_on_both(cluster, count):
    wait_until_healthy(cluster)
    assert in_sync_counts(cluster) == {2}
    for server in cluster.servers:
        assert counts_on(cluster, server) == {count}
