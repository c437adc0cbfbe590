"""Older data directories that meet newer copies, or undo an erasure."""

import os
import shutil
import signal

import pytest
from support.processes import freeze
from support.recovery_cluster import KEYS, ONES, RecoveryCluster, open_table
from support.storage_cluster import CLI_PERIOD, FAILOVER, PATIENT, copy_sparse
from support.waiting import TIMEOUT, wait_until

import paramo

# A replica without proof waits ten failure timeouts for an absent one.
BRIEF = "500ms"


def find_problem(nodes, check):
    problems = nodes.cli("status")["problems"]
    return next((one for one in problems if one["check"] == check), None)


def put_back(nodes, name):
    shutil.rmtree(nodes.root / name)
    (nodes.root / f"{name}.copy").rename(nodes.root / name)


def create_conflict(nodes, *, crashes=False):
    """Server 1 serves 1 + 1 pushes, and server 2 has 1 + 3.

    If server 2 `crashes`, it no longer knows that its pushes are committed.
    With a weaker table, the copy of a running server would not serve at all.
    """
    nodes.failure_timeout = PATIENT
    nodes.create()
    with paramo.connect(nodes.address, deadline=60) as client:
        table = open_table(client, "rows", durability="synced")
        table.push(KEYS, ONES)
        nodes.kill_coordinator()  # so it never learns of the next pushes
        first = nodes.processes["server-1"]
        first.send_signal(signal.SIGSTOP)
        os.waitpid(first.pid, os.WUNTRACED)
        copy_sparse(nodes.root / "server-1", nodes.root / "server-1.copy")
        first.send_signal(signal.SIGCONT)
        for _ in range(3):
            table.push(KEYS, ONES)
        nodes.kill("server-1")
        if crashes:
            nodes.kill("server-2")
        else:
            nodes.processes["server-2"].send_signal(signal.SIGINT)
            assert nodes.processes.pop("server-2").wait(TIMEOUT) == 0
        put_back(nodes, "server-1")
        nodes.failure_timeout = BRIEF
        nodes.start_coordinator()
    nodes.start_servers("server-1")
    if crashes:  # the stamp of this exit must not pass for proof
        nodes.kill("server-1")
        nodes.start_servers("server-1")
    nodes.push("rows", durability="synced")
    nodes.kill_coordinator()
    nodes.failure_timeout = PATIENT
    nodes.start()
    wait_until(lambda: nodes.shards == nodes.metric(
        "coordinator", "paramo_coordinator_shards_conflicting"))


@pytest.mark.parametrize(("chosen", "pushes"), [(1, 2), (2, 4)])
def test_conflicting_copies_stay_until_one_is_chosen(tmp_path, chosen, pushes):
    with RecoveryCluster(tmp_path) as nodes:
        create_conflict(nodes)
        nodes.kill()
        nodes.start()
        assert nodes.counts() == {"rows": {2}}
        assert "server 2" in find_problem(nodes, "conflicts")["found"]
        assert "conflicting copy" in nodes.refused("table", "erase", "rows")[1]

        assert "conflicting copy" in nodes.refused("server", "drain", "2")[1]
        nodes.cli("server", "undrain", "2")

        for shard in range(nodes.shards):
            nodes.cli("shard", "unsafe-promote", str(shard),
                      f"--server={chosen}", "--yes-lose-data")
        nodes.settle()
        assert nodes.counts() == {"rows": {pushes}}
        assert find_problem(nodes, "conflicts") is None
        assert "table rows" in find_problem(nodes, "losses")["found"]


@pytest.mark.parametrize(("choice", "pushes"),
                         [("--primaries", 2), ("--server=2", 4)])
def test_a_crashed_better_copy_is_kept(tmp_path, choice, pushes):
    with RecoveryCluster(tmp_path) as nodes:
        nodes.flags = ["--flush-interval=1h"]
        create_conflict(nodes, crashes=True)
        nodes.kill()
        nodes.start()
        assert "cluster resolve" in find_problem(nodes, "conflicts")["advice"]
        assert "no server 9" in nodes.refused(
            "cluster", "resolve", "--server=9", "--yes-lose-data")[1]
        assert "no server is named s9" in nodes.refused(
            "cluster", "resolve", "--server=s9")[1]
        assert nodes.counts() == {"rows": {2}}
        report, error = nodes.refused("cluster", "resolve", choice)
        assert "--yes-lose-data" in error
        assert len(report["copies"]) == 2 * nodes.shards

        report = nodes.cli("cluster", "resolve", choice, "--yes-lose-data")
        assert report["resolved"] == nodes.shards
        nodes.settle()
        assert nodes.counts() == {"rows": {pushes}}
        assert find_problem(nodes, "conflicts") is None


def test_an_unacknowledged_push_is_no_conflict(tmp_path):
    """Both servers are killed, and the one with more records returns last."""
    with RecoveryCluster(tmp_path) as nodes:
        nodes.failure_timeout = PATIENT
        nodes.create()
        with paramo.connect(nodes.address, deadline=60) as client:
            table = open_table(client, "rows")
            table.push(KEYS, ONES)
            freeze(nodes.processes["server-1"].pid)
            with nodes.faults.hold("server.push.logged") as hold:
                push = table.push_async(KEYS, ONES)
                wait_until(lambda: hold.held)
                nodes.kill()
            nodes.failure_timeout = FAILOVER
            nodes.start_coordinator()
            nodes.start_servers("server-1")
            push.result()
        nodes.start_servers()
        nodes.settle()
        assert nodes.counts() == {"rows": {2}}
        assert find_problem(nodes, "conflicts") is None


@pytest.mark.parametrize("servers", [1, 2])
def test_no_recovery_undoes_an_erasure_unseen(tmp_path, servers):
    with RecoveryCluster(tmp_path, servers=servers) as nodes:
        nodes.failure_timeout = PATIENT
        nodes.coordinator_flags = ["--recover-after-power-loss"]
        nodes.start()
        nodes.push("users")
        nodes.push("items")
        nodes.stop()
        for name in nodes.servers:
            copy_sparse(nodes.root / name, nodes.root / f"{name}.copy")
        nodes.start()
        nodes.cli("table", "erase", "users", "--key=7")
        nodes.kill()
        for name in nodes.servers:
            put_back(nodes, name)
            (nodes.root / name / "RESTORED").touch()
        nodes.failure_timeout = FAILOVER
        nodes.start()
        wait_until(lambda: nodes.cli("status")["offline"] == nodes.shards,
                   CLI_PERIOD)
        assert "cluster recover" in find_problem(nodes, "shards")["advice"]

        report = nodes.recover("--yes-lose-data")
        assert [one["table"] for one in report["tables"]
                if one["erase_again"]] == ["users"]
        nodes.kill_coordinator()
        nodes.start()
        assert nodes.counts() == {"users": {1}, "items": {1}}
        assert "erasures of: users" in find_problem(nodes, "losses")["found"]
        losses = nodes.cli("cluster", "losses", "--acknowledge")
        assert losses[-1]["erase_again"] == ["users"]
        assert find_problem(nodes, "losses") is None
