"""Histories and evidence for recoveries that releases since 0.9.0 stored."""

import contextlib
import json

import pytest
import released_curves as curves
import released_recovery as recovery
from archives import unpacked_cluster
from support.storage_cluster import CLI_PERIOD
from support.waiting import TIMEOUT, wait_until

import paramo

RELEASES = ["57b2a58d", "1a8d40d2", "52d45c07"]

pytestmark = [
    pytest.mark.in_memory,
    pytest.mark.parametrize("release", RELEASES),
]


@contextlib.contextmanager
def opened(release, name, writer, root):
    with (
        unpacked_cluster(release, name, root),
        writer.cluster_in(root) as nodes,
    ):
        yield nodes


def read_stored(root):
    return json.loads((root / "stored.json").read_text())


def assert_has_rows(rows, stored):
    """A later release may add keys to a row."""
    assert stored
    for row in stored:
        assert any(row.items() <= other.items() for other in rows), (row, rows)


def test_a_history_opens_and_takes_further_runs(release, tmp_path):
    with opened(release, "curves", curves, tmp_path) as nodes:
        nodes.start()
        nodes.settle()
        with paramo.connect(nodes.address, timeout=TIMEOUT) as client:
            curves.train(client, "wednesday", 4)
        nodes.stop()
        nodes.start()
        history = curves.read_history(nodes)
        for part, stored in read_stored(tmp_path).items():
            assert_has_rows(history[part], stored)
        assert [(x["label"], x["steps"]) for x in history["runs"]] == [
            ("monday", 3),
            ("tuesday", 5),
            ("wednesday", 4),
        ]


def test_a_loss_is_reported_until_it_is_acknowledged(release, tmp_path):
    with opened(release, "recovery", recovery, tmp_path) as nodes:
        nodes.start()
        nodes.settle()
        assert nodes.counts() == {"users": {1}, "items": {3}}
        assert "erasures of: users" in nodes.problems()["losses"]
        losses = nodes.cli("cluster", "losses", "--acknowledge")
        stored = read_stored(tmp_path)["losses"]
        assert len(losses) == len(stored)
        assert_has_rows(losses, stored)
        assert "losses" not in nodes.problems()


def test_commit_positions_expose_older_directories(release, tmp_path):
    with opened(release, "recovery", recovery, tmp_path) as nodes:
        nodes.start_coordinator()
        committed = read_stored(tmp_path)["committed"]
        wait_until(
            lambda: nodes.metric("coordinator", recovery.COMMITTED) == committed
        )
        nodes.terminate("coordinator")
        recovery.start_older_copies(nodes)
        assert "returned with older data" in nodes.problems()["shards"]
        nodes.recover("--yes-lose-data")
        assert nodes.counts() == {"users": {1}, "items": {2}}


def test_conflicting_copies_stay_until_one_is_chosen(release, tmp_path):
    with opened(release, "conflict", recovery, tmp_path) as nodes:
        nodes.start()
        assert nodes.counts() == {"rows": {2}}
        found = wait_until(
            lambda: nodes.problems().get("conflicts"), CLI_PERIOD
        )
        assert "server 2" in found
        for shard in range(nodes.shards):
            choice = str(shard), "--server=2", "--yes-lose-data"
            nodes.cli("shard", "unsafe-promote", *choice)
        nodes.settle()
        assert nodes.counts() == {"rows": {4}}
