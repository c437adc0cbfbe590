"""The wheel and the distribution's build share data, and run in one cluster.

The two have different releases of RocksDB, gRPC and protobuf.
deploy/dev/check_wheel runs this outside its sandbox, and sets PARAMO_OTHER_BIN.
"""

import os
from pathlib import Path

import numpy as np
import pytest
from compat.archives import unpacked_cluster
from storage_faults import EVICTED, add_one, counter, counts, counts_on, formats
from support.storage_cluster import FAILOVER, StorageCluster

import paramo

PACKAGES = {
    "wheel": str(Path(paramo.__file__).parent / "bin"),
    "other": os.environ["PARAMO_OTHER_BIN"],
}
both_orders = pytest.mark.parametrize(
    ("first", "second"), [("wheel", "other"), ("other", "wheel")]
)


@pytest.fixture
def use(monkeypatch):
    """Returns a function that chooses the package of the next processes."""

    def choose(package):
        assert Path(PACKAGES[package], "paramo-server").exists()
        monkeypatch.setenv("PARAMO_BIN", PACKAGES[package])

    return choose


@both_orders
@pytest.mark.parametrize("ending", ["stop", "kill"])
@pytest.mark.parametrize("flags", [[], ["--direct-reads"]])
def test_each_opens_the_directories_of_the_other(
    tmp_path, use, first, second, ending, flags
):
    keys = np.arange(20_000)
    with StorageCluster(tmp_path, flags=flags) as nodes:
        # Ten starts leave enough files for a compaction in each database.
        for starts, package in enumerate([first, second] * 5):
            use(package)
            nodes.start()
            with counter(nodes, **EVICTED) as table:
                add_one(table, keys)
                assert counts(table, keys) == {starts + 1}
            getattr(nodes, ending)()
        nodes.start()
        nodes.stop()
    assert formats(tmp_path) == {5}
    assert not list(tmp_path.rglob("*.damaged*"))


def test_the_directories_of_a_released_wheel_are_converted(tmp_path, use):
    with (
        unpacked_cluster("eea50de8", "format6", tmp_path),
        StorageCluster(tmp_path, servers=2) as nodes,
    ):
        assert 6 in formats(tmp_path)
        for count, package in enumerate(["wheel", "other"], start=3):
            use(package)
            nodes.start()
            with counter(nodes) as table:
                assert counts(table) == {count}
                add_one(table)
            nodes.stop()
            assert formats(tmp_path) == {5}


@both_orders
def test_a_mixed_cluster_fails_over_and_its_snapshot_is_restored(
    tmp_path, use, first, second
):
    store = tmp_path / "store"
    use(first)
    with StorageCluster(
        tmp_path / "mixed", servers=2, shards=16, failure_timeout=FAILOVER
    ) as nodes:
        nodes.start()
        nodes.settle()
        with counter(nodes) as table:
            for victim, package in ("server-2", second), ("server-1", first):
                add_one(table)
                nodes.kill(victim)
                add_one(table)
                use(package)
                nodes.start()
                nodes.settle()
        for server in nodes.servers:
            assert counts_on(nodes, server) == {4}
        nodes.cli("snapshot", "create", "s", f"--to={store}")
    use(second)
    with StorageCluster(tmp_path / "restored") as nodes:
        nodes.start()
        nodes.cli("snapshot", "restore", "s", f"--from={store}")
        with counter(nodes) as table:
            assert counts(table) == {4}
