"""One process with a wrong date deletes nothing and stops no schedule."""

import time

import numpy as np
import pytest
from support.calendars import Calendar, compile_library
from support.storage_cluster import CLI_PERIOD, StorageCluster
from support.waiting import TIMEOUT, wait_until

import paramo

DAY = 86_400
KEYS = np.arange(200)
ONES = np.ones((len(KEYS), 1), np.float32)
RULE = paramo.SGD(lr=1)


@pytest.fixture(scope="module")
def library(tmp_path_factory):
    return compile_library(tmp_path_factory.mktemp("calendar"))


@pytest.fixture
def calendar(tmp_path, library):
    return Calendar(tmp_path / "offset", library)


def restart_with(nodes, name, calendar):
    process = nodes.processes.pop(name)
    process.terminate()
    assert process.wait(TIMEOUT) == 0
    with pytest.MonkeyPatch.context() as patch:
        for variable, value in calendar.environment.items():
            patch.setenv(variable, value)
        nodes.start()
    assert calendar.is_used_by(nodes.processes[name])
    nodes.settle()


def await_finding(nodes, text):
    """Waits until the health check `dates` has the text, or finds nothing."""

    def has_text():
        problems = nodes.cli("status")["problems"]
        found = "".join(x["found"] for x in problems if x["check"] == "dates")
        return text in found if text else not found

    wait_until(has_text, CLI_PERIOD)


def count_rows(table):
    return sum(len(batch.keys) for batch in table.scan())


def await_expiry(client):
    """Returns once every shard has deleted rows for their age."""
    table = client.table("brief", dim=1, rule=RULE, expire_after=1)
    table.push(KEYS, ONES)
    wait_until(lambda: count_rows(table) == 0, 0.1)


@pytest.mark.parametrize("name", ["server-1", "coordinator"])
def test_rows_follow_the_date_of_the_majority(name, calendar, tmp_path):
    one_replica = ["--replicas=1"]  # so that the wrong server leads shards
    with StorageCluster(
        tmp_path / "nodes", servers=2, coordinator_flags=one_replica
    ) as nodes:
        nodes.start()
        with paramo.connect(nodes.address, timeout=TIMEOUT) as client:
            table = client.table("t", dim=1, rule=RULE, expire_after=30 * DAY)
            table.push(KEYS, -ONES)
            calendar.set(40 * DAY)
            restart_with(nodes, name, calendar)
            steps = {40: "40 days ahead", -400: "400 days behind", 0: ""}
            for pushes, (days, finding) in enumerate(steps.items(), 2):
                calendar.set(days * DAY)
                await_finding(nodes, finding)
                await_expiry(client)
                before = time.time()
                table.push(KEYS, -ONES)
                rows = table.read(KEYS)
                np.testing.assert_array_equal(rows.values, pushes * ONES)
                stamps = rows.state["last_use"]
                assert before - 60 < stamps.min()
                assert stamps.max() < time.time() + 60


def test_only_expiry_waits_for_a_majority(calendar, tmp_path):
    with StorageCluster(tmp_path / "nodes", shards=1) as nodes:
        nodes.start()
        calendar.set(40 * DAY)
        restart_with(nodes, "server-1", calendar)
        await_finding(nodes, "no date has a majority")
        with paramo.connect(nodes.address, timeout=TIMEOUT) as client:
            brief = client.table("brief", dim=1, rule=RULE, expire_after=1)
            brief.push(KEYS, ONES)
            overdue = time.monotonic() + 3
            limited = client.table("limited", dim=1, rule=RULE, max_rows=100)

            def limit_applies_after_the_expiry_time():
                is_overdue = time.monotonic() > overdue
                limited.push(KEYS, ONES)
                wait_until(lambda: count_rows(limited) <= 100, 0.1)
                return is_overdue

            wait_until(limit_applies_after_the_expiry_time)
            assert count_rows(brief) == len(KEYS)
            calendar.set(0)
            await_finding(nodes, "")
            wait_until(lambda: count_rows(brief) == 0, 0.1)


def test_a_schedule_outlasts_the_coordinators_wrong_date(calendar, tmp_path):
    store = paramo.SnapshotStore(tmp_path / "store")

    def await_snapshot_of(value):
        def is_saved():
            schedules = nodes.cli("snapshot", "schedules")
            assert not schedules[0]["last_error"]
            seen.add(schedules[0]["last_snapshot"])
            return len(seen) > 2  # the second new one began after the assign

        seen = set()
        table.assign(KEYS, value * ONES)
        wait_until(is_saved, CLI_PERIOD)

    with StorageCluster(tmp_path / "nodes", servers=2) as nodes:
        nodes.start()
        restart_with(nodes, "coordinator", calendar)
        with paramo.connect(nodes.address, timeout=TIMEOUT) as client:
            table = client.table("t", dim=1, rule=RULE)
            nodes.cli(
                *("snapshot", "schedule", "auto", "--to", store.url),
                *("--every", "1s", "--keep", "2"),
            )
            steps = {400: "400 days ahead", -400: "400 days behind", 0: ""}
            for value, (days, finding) in enumerate(steps.items(), 1):
                calendar.set(days * DAY)
                await_finding(nodes, finding)
                await_snapshot_of(value)
            # A run in progress may still delete all but the newest snapshot.
            nodes.cli("snapshot", "unschedule", "auto")
            client.restore(store.list()[-1].name, store.url, prefix="old.")
            assert (client.table("old.t").pull(KEYS) == len(steps)).all()
