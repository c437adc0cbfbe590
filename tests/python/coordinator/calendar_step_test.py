"""Leases and heartbeats survive when a machine's date is set."""

import os
import subprocess
import sys
import time

import pytest
from support.calendars import Calendar, compile_library
from support.forked_python import FORKED_PYTHON
from support.processes import Processes
from support.snapshots import train
from support.storage_cluster import CLI_PERIOD, StorageCluster
from support.versions import make_model
from support.waiting import wait_until

import paramo

HOUR = 3600
LEASE = 3  # seconds; its expiry is the subject
BEATS = 'paramo_coordinator_calls_total{method="Heartbeat",code="OK"}'
# Joins the job and prints its rank. For each line of input, it pushes a row,
# reports a step and prints its calendar time.
WORKER = f"""
import sys, time
import numpy as np
import paramo

with paramo.connect(sys.argv[1]) as cluster:
    table = cluster.table("rows", dim=1, rule=paramo.SGD(lr=1))
    job = cluster.job("job", sync=paramo.Async(), workers=3, lease={LEASE})
    with job:
        print(job.rank, flush=True)
        for _ in sys.stdin:
            table.push(np.array([1]), np.ones((1, 1), np.float32))
            job.clock(examples=1, loss=1.0)
            print(time.time(), flush=True)
"""


@pytest.fixture(scope="module")
def library(tmp_path_factory):
    return compile_library(tmp_path_factory.mktemp("calendar"))


@pytest.fixture
def calendars(tmp_path, library):
    return [Calendar(tmp_path / x, library) for x in ("cluster", "worker")]


def start_worker(processes, cluster, calendar=None):
    """Returns a process whose `rank` is its rank in the job."""
    python = [sys.executable] if calendar else FORKED_PYTHON
    worker = processes.start(
        [*python, "-c", WORKER, cluster.address],
        env=os.environ | (calendar.environment if calendar else {}),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    worker.rank = int(worker.stdout.readline())
    return worker


def report_of(cluster, worker):
    reports = cluster.cli("job", "describe", "job")["workers"]
    return next(one for one in reports if one["worker"] == worker.rank)


def await_expiry(cluster, worker):
    """Kills the worker, and returns when the coordinator has noticed."""
    worker.kill()
    wait_until(
        lambda: report_of(cluster, worker)["state"] != "live", 2 * CLI_PERIOD
    )


def await_heartbeat(cluster, worker):
    """Has the worker take a step, which only a heartbeat can report.

    Returns the worker's calendar time.
    """
    before = report_of(cluster, worker)
    assert before["state"] == "live"
    print(file=worker.stdin, flush=True)

    def has_reported():
        report = report_of(cluster, worker)
        assert report["state"] == "live"
        return report["examples"] > before["examples"]

    wait_until(has_reported, CLI_PERIOD)
    return float(worker.stdout.readline())


def await_server_heartbeat(cluster):
    before = cluster.metric("coordinator", BEATS)
    wait_until(lambda: cluster.metric("coordinator", BEATS) > before)


def test_leases_and_heartbeats_survive_steps_of_the_date(tmp_path, calendars):
    cluster_calendar, worker_calendar = calendars
    cluster = StorageCluster(tmp_path / "data")
    with cluster, Processes() as processes:
        with pytest.MonkeyPatch.context() as patch:
            for name, value in cluster_calendar.environment.items():
                patch.setenv(name, value)
            cluster.start()
        assert all(map(cluster_calendar.is_used_by, cluster.processes.values()))
        worker = start_worker(processes, cluster, worker_calendar)
        victims = [start_worker(processes, cluster) for _ in range(2)]
        await_heartbeat(cluster, worker)

        # Each clock is set back once and forward once. A victim's expiry shows
        # that a lease has passed since, and that leases still expire.
        for offset, victim in zip((-HOUR, HOUR), victims, strict=True):
            worker_calendar.set(offset)
            cluster_calendar.set(-offset)
            await_expiry(cluster, victim)
            date = await_heartbeat(cluster, worker)
            assert round((date - time.time()) / HOUR) == offset // HOUR
            await_server_heartbeat(cluster)

        assert "is down" not in cluster.output("coordinator")
        assert "heartbeat:" not in cluster.output("server-1")  # a failed one


def test_a_deleted_row_leaves_the_store_after_a_week(
    calendars, tmp_path, monkeypatch
):
    def is_incremental():
        train(table, [1])
        version = client.models.publish("m", tmp_path / "store")
        return version.new_bytes < version.bytes / 2

    def advance_to(hours):  # Abseil notices a step of the clock only later
        calendars[0].set(start + hours * HOUR)
        age = "paramo_coordinator_snapshot_age_seconds"
        wait_until(
            lambda: cluster.metric("coordinator", age) >= hours * HOUR, 0.2
        )

    week, start = 7 * 24, -15 * 24 * HOUR
    calendars[0].set(start)
    with StorageCluster(tmp_path / "nodes") as cluster:
        with monkeypatch.context() as patch:
            for name, value in calendars[0].environment.items():
                patch.setenv(name, value)
            cluster.start()
        with paramo.connect(cluster.address) as client:
            table = make_model(client, "m", rows=1000)
            client.snapshot("start", tmp_path / "backups")
            assert not is_incremental()
            advance_to(week + 1)
            assert is_incremental()  # it is old, but has no deleted row
            table.delete([0])
            assert is_incremental()  # this one records the deletion
            assert not is_incremental()

            table.delete([2])
            advance_to(2 * week)
            assert is_incremental() and is_incremental()
            advance_to(2 * week + 2)
            assert not is_incremental()
