"""Row tags and graces that releases since 0.8.0 stored."""

import pytest
import released_tags as tags
from archives import unpack, unpacked_cluster
from data import use_tags_test as use_tags
from support import worker_runs
from support.storage_cluster import CLI_PERIOD, StorageCluster
from support.waiting import TIMEOUT, wait_until

import paramo

pytestmark = pytest.mark.in_memory

RELEASES = ["5ddf7912", "57b2a58d", "1a8d40d2", "52d45c07"]


def check_next_day(nodes):
    """The penalty of the second day depends on the tags of the first."""
    tags.train_day(nodes, 1, use_tags.SAVE)
    worker_runs.train(use_tags.LOAD)
    use_tags.assert_like_reference()


@pytest.mark.parametrize("release", RELEASES)
def test_a_grace_continues_and_rows_keep_their_tags(
    release, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    with (
        unpacked_cluster(release, "tags", tmp_path),
        tags.cluster_in(tmp_path) as nodes,
    ):
        nodes.servers.remove(tags.ABSENT)
        nodes.start()
        wait_until(lambda: tags.is_awaited(nodes), CLI_PERIOD)
        check_next_day(nodes)
        assert tags.is_awaited(nodes)
        nodes.servers.append(tags.ABSENT)
        nodes.start()
        nodes.settle()


@pytest.mark.parametrize("release", RELEASES)
def test_a_snapshot_restores_the_tags(release, tmp_path, monkeypatch):
    monkeypatch.chdir(unpack(release, "tags", tmp_path))
    with StorageCluster(tmp_path / "empty") as nodes:
        nodes.start()
        with paramo.connect(nodes.address, timeout=TIMEOUT) as client:
            client.restore("day", tmp_path / "store")
        check_next_day(nodes)
