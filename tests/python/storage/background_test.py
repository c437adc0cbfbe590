"""A test can pause and finish each kind of background work."""

import contextlib
import time

import numpy as np
import pytest
from storage_faults import (
    EVICTED,
    KEYS,
    add_one,
    counter,
    counts,
    damage_rows,
    in_sync_counts,
)
from support.background import Background
from support.storage_cluster import FAILOVER, PATIENT, StorageCluster
from support.waiting import wait_until


class Scene:
    """Each method makes work due, and returns how to measure what is left.

    That measure is a list, with one number for each server or shard.
    """

    def __init__(self, stack, cluster):
        self.stack, self.cluster = stack, cluster
        self.background = Background(cluster)

    def table(self, **options):
        return self.stack.enter_context(counter(self.cluster, **options))

    def above(self, metric, limit):
        return lambda: [max(x - limit, 0) for x in self.metric(metric)]

    def below(self, metric, goal):
        return lambda: [max(goal - x, 0) for x in self.metric(metric)]

    def metric(self, name):
        servers = self.cluster.servers
        return [self.cluster.metric(x, f"paramo_{name}") for x in servers]

    def too_many_rows(self):
        add_one(self.table(max_rows=len(KEYS) // 2))
        return self.below("rows_deleted_total", len(KEYS) // 2)

    def expired_rows(self, expire_after=16):
        """The primary scans every `expire_after` / 16 seconds."""
        self.table(expire_after=expire_after).assign(
            KEYS,
            np.ones((len(KEYS), 64), np.float32),
            {"step": 0, "last_use": int(time.time()) - 2 * expire_after},
        )
        return self.below("rows_deleted_total", len(KEYS))

    def rows_over_budget(self):
        add_one(self.table(**EVICTED))
        return self.above("resident_row_bytes", EVICTED["memory_budget"])

    def changed_rows(self):
        add_one(self.table())
        return self.above("dirty_rows", 0)

    def released_log(self):
        table = self.table(durability="synced")  # one batch for each push
        for _ in range(8):  # 4 MB
            add_one(table)
        self.background.finish("flushes")
        return self.above("log_bytes", 2 << 20)

    def outdated_runs(self):
        table = self.table(**EVICTED)
        for _ in range(2):
            add_one(table)
            self.background.finish("flushes")
        return self.above("store_runs", self.cluster.shards)

    def unchecked_damage(self):
        self.stack.enter_context(self.background.paused("repair"))
        self.store_and_damage(self.table())
        return lambda: self.below("damaged_shards", self.cluster.shards)()[:1]

    def damaged_rows_in_memory(self, **options):
        self.store_and_damage(self.table(**options))
        self.background.finish("scrub")
        return lambda: self.metric("damaged_shards")[:1]

    def damaged_evicted_rows(self):
        return self.damaged_rows_in_memory(**EVICTED)

    def missing_replicas(self):
        table = self.table()
        self.cluster.kill("server-2")
        add_one(table)  # returns once the replicas are dropped
        self.cluster.start()
        assert counts(table) == {1}
        return lambda: [2 - min(in_sync_counts(self.cluster))]

    def store_and_damage(self, table):
        add_one(table)
        self.background.finish("flushes")
        self.background.finish("merges")
        damage_rows(self.cluster)


CASES = [
    ("trimming", "too_many_rows"),
    ("trimming", "expired_rows"),
    ("eviction", "rows_over_budget"),
    ("flushes", "changed_rows"),
    ("log", "released_log"),
    ("merges", "outdated_runs"),
    ("scrub", "unchecked_damage"),
    ("repair", "damaged_rows_in_memory"),
    ("repair", "damaged_evicted_rows"),
    ("repair", "missing_replicas"),
]


@contextlib.contextmanager
def scene_in(root, cause, interval):
    cluster = StorageCluster(
        root,
        servers=2,
        shards=2,
        flags=[
            f"--flush-interval={interval}",
            f"--scrub-interval={interval}",
            "--log-segment-bytes=1MiB",
        ],
        failure_timeout=FAILOVER if cause == "missing_replicas" else PATIENT,
    )
    with cluster, contextlib.ExitStack() as stack:
        cluster.start()
        yield Scene(stack, cluster)


@pytest.mark.parametrize(("work", "cause"), CASES)
def test_paused_work_waits_and_then_resumes_by_itself(tmp_path, work, cause):
    with scene_in(tmp_path, cause, interval="50ms") as scene:
        with scene.background.paused(work):
            left = getattr(scene, cause)()
            scene.background.wait_for_backups()
            before = left()
            scene.background.wait_until_due(work)
            assert all(before)
            assert left() == before
        wait_until(lambda: not any(left()))


@pytest.mark.parametrize(("work", "cause"), CASES)
def test_finished_work_has_nothing_left(tmp_path, work, cause):
    """The intervals are so long that periodic work never becomes due."""
    options = {"expire_after": 9600} if cause == "expired_rows" else {}
    with scene_in(tmp_path, cause, interval="1h") as scene:
        with scene.background.paused(work):
            left = getattr(scene, cause)(**options)
            scene.background.wait_for_backups()
            assert all(left())
        scene.background.finish(work)
        assert not any(left())


def test_a_pause_begins_after_the_work_in_progress(tmp_path):
    with scene_in(tmp_path, "outdated_runs", interval="1h") as scene:
        faults, background = scene.cluster.faults, scene.background
        with faults.hold("server.merge.written") as merge:
            left = scene.outdated_runs()
            wait_until(lambda: len(set(merge.held)) == 2)
            with faults.hold("server.merge.turn") as turn:
                background.finish("flushes")  # takes several turns of its own
                assert not turn.held
            assert all(left())
        with background.paused("merges"):
            assert all(scene.metric("merged_bytes"))
