"""Quotas and session leases that releases since 0.6.0 stored."""

import json

import numpy as np
import pytest
import released_limits as limits
from archives import unpacked_cluster
from support.jobs import add_one
from support.quotas import is_refused
from support.waiting import TIMEOUT, wait_until

import paramo

RELEASES = [
    "236a64cd",
    "eea50de8",
    "5ddf7912",
    "57b2a58d",
    "1a8d40d2",
    "52d45c07",
]


@pytest.fixture(params=RELEASES)
def root(request, tmp_path):
    with unpacked_cluster(request.param, "limits", tmp_path):
        yield tmp_path


def test_stored_quotas_apply_and_can_be_changed(root):
    with limits.cluster_in(root) as nodes:
        nodes.start()
        listed = nodes.cli("quota", "list")
        assert limits.QUOTAS == {
            x["prefix"]: (x["stored_limit"], x["rate_limit"]) for x in listed
        }
        with paramo.connect(nodes.address, timeout=TIMEOUT) as client:
            rows = client.table("ads.rows")
            assert is_refused(rows, key=1000)
            add_one(rows, limits.KEYS)
            found = rows.pull(limits.KEYS)[:, 0]
            np.testing.assert_array_equal(found, limits.KEYS + 1)
            nodes.cli("quota", "set", "ads.", "--bytes=1MB")
            wait_until(lambda: not is_refused(rows, key=1000))


def test_stored_sessions_continue_until_their_leases_end(root):
    sessions = json.loads((root / "sessions.json").read_text())
    with limits.cluster_in(root) as nodes:
        nodes.start()
        nodes.settle()
        with paramo.connect(nodes.address, timeout=TIMEOUT) as client:
            visits = client.table("visits")
            assert visits.pull([0]) == len(sessions)
            refusal = limits.add_one(nodes, sessions["ended"], seq=1)
            assert refusal == limits.SESSION_EXPIRED
            assert limits.add_one(nodes, sessions["recent"], seq=1) == 0
            assert limits.add_one(nodes, sessions["renewed"], seq=2) == 0
            assert visits.pull([0]) == len(sessions) + 1
        assert limits.open_session(nodes) > max(sessions.values())
        nodes.kill("coordinator")
        nodes.coordinator_flags.append(limits.SHORT_LEASE)
        nodes.start()
        wait_until(lambda: limits.has_ended(nodes, sessions["recent"]))
