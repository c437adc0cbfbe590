"""Records of erased keys that releases since 0.11.0 stored."""

from pathlib import Path

import pytest
import released_erasures as erasures
from archives import unpacked_cluster
from support import plain_rpc
from support.snapshots import contents, train
from support.waiting import TIMEOUT

import paramo

pytestmark = pytest.mark.in_memory

RELEASES = ["52d45c07"]
# The archives' clusters remember stores below this folder, which are gone.
RECORDED_IN = "/tmp"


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
            forget = f"--forget-store={RECORDED_IN}"
            erasures.erase(nodes, 0, forget, "--no-other-stores")
            del rows[0]
            client.restore("whole", tmp_path / "snapshots")
            assert contents(client.table("before.rows")) == rows


def test_the_first_erasure_moves_the_record_of_0_11_0_to_logs(
    tmp_path: Path,
) -> None:
    snapshots, kept = tmp_path / "snapshots", {0, 1, 2, 3, 4, 5, 6, 8, 9}
    with (
        unpacked_cluster("52d45c07", "erased", tmp_path),
        erasures.cluster_in(tmp_path) as nodes,
    ):
        nodes.start()
        with paramo.connect(nodes.address, timeout=TIMEOUT) as client:
            train(client.table("after.rows"), [erasures.ERASED])
            client.snapshot("retrained", tmp_path / "later")
            # The cluster does not know the archive's stores at their new path.
            stores = {"stores": snapshots, "forget_stores": RECORDED_IN}
            with pytest.raises(paramo.Aborted, match="lost track"):
                client.erase("after.rows", [], **stores)
            client.erase("after.rows", [], no_other_stores=True, **stores)
        nodes.kill()
        nodes.start()
        # A request with `all_tables`; the response has old entries and logs.
        listed = plain_rpc.call(
            nodes.address, "Snapshots/ListErasedKeys", b"\x20\x01\x28\x01"
        )
        assert not listed.is_set(1)
        assert [log.text(1) for log in listed.messages(2)] == [
            "after.rows.erased-keys",
            "before.rows.erased-keys",
        ]
        with (
            paramo.connect(nodes.address, timeout=TIMEOUT) as client,
            paramo.connect(paramo.LocalCluster(shards=1)) as other,
        ):
            for cluster in client, other:
                cluster.restore("whole", snapshots)
                assert contents(cluster.table("before.rows")).keys() == kept
                cluster.restore("retrained", tmp_path / "later", overwrite=True)
                assert erasures.ERASED in contents(cluster.table("after.rows"))
