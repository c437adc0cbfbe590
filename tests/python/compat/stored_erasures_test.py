"""Records of erased keys that releases since 0.11.0 stored."""

from pathlib import Path

import pytest
import released_erasures as erasures
from archives import unpacked_cluster
from support.snapshots import contents
from support.waiting import TIMEOUT

import paramo

pytestmark = pytest.mark.in_memory

RELEASES = ["52d45c07"]


@pytest.mark.parametrize("release", RELEASES)
def test_an_erased_key_stays_out_of_earlier_states(
    release: str, tmp_path: Path
) -> None:
    with (
        unpacked_cluster(release, "erased", tmp_path),
        erasures.cluster_in(tmp_path) as nodes,
    ):
        nodes.start()
        with paramo.connect(nodes.address, timeout=TIMEOUT) as client:
            rows = contents(client.table("after.rows"))
            assert rows.keys() == set(erasures.KEYS) - {erasures.ERASED}
            client.models.branch(
                "before", 1, "probe", store=tmp_path / "versions"
            )
            assert contents(client.table("probe.rows")) == rows
            # Only the model's stored former name leads to the snapshot's table.
            erasures.erase(nodes, 0)
            del rows[0]
            client.restore("whole", tmp_path / "snapshots")
            assert contents(client.table("before.rows")) == rows
