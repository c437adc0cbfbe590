"""Copysets and removed members that releases since 0.7.0 stored."""

import json

import numpy as np
import pytest
import released_members as members
from archives import unpacked_cluster
from support.waiting import TIMEOUT, wait_until

import paramo

pytestmark = pytest.mark.in_memory

RELEASES = ["eea50de8", "5ddf7912", "57b2a58d", "1a8d40d2", "52d45c07"]


@pytest.mark.parametrize("release", RELEASES)
def test_copysets_stay_and_removed_members_are_refused(release, tmp_path):
    with (
        unpacked_cluster(release, "members", tmp_path),
        members.cluster_in(tmp_path) as nodes,
    ):
        stored = json.loads((tmp_path / "stored.json").read_text())
        first, *former, last = stored["members"]
        # Otherwise the replicas of a server that starts last are replaced.
        nodes.coordinator_flags.append("--restart-grace=5m")
        nodes.start()
        nodes.settle()
        with paramo.connect(nodes.address, timeout=TIMEOUT) as client:
            visits = client.table("visits")
            found = visits.pull(members.KEYS)[:, 0]
            np.testing.assert_array_equal(found, members.KEYS)
            assert former[0]["session"] not in members.listed_sessions(nodes)
            for member in former:
                refusal = members.add_one(nodes, member, seq=2)
                assert refusal == members.NOT_A_MEMBER
            assert members.add_one(nodes, first, seq=2) == 0
            members.leave(nodes, last)
            successor = members.join(nodes)
            assert successor["session"] > last["session"]
            wait_until(lambda: members.add_one(nodes, successor, seq=1) == 0)
            assert visits.pull([0]) == len(stored["members"]) + 2
        assert set(stored["placement"]["copysets"]) == {1, 2}
        assert members.read_placement(nodes) == stored["placement"]
        assert not nodes.cli("status")["moves"]["replicas"]
