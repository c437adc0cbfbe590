"""Models with one row for each key that releases since 0.9.0 stored."""

import numpy as np
import pytest
import released_key_rows as key_rows
from archives import unpacked_cluster
from data import use_tags_test as use_tags
from support import worker_runs
from support.waiting import TIMEOUT

import paramo

pytestmark = pytest.mark.in_memory

RELEASES = ["57b2a58d", "1a8d40d2", "52d45c07"]


@pytest.fixture(params=RELEASES)
def root(request, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with unpacked_cluster(request.param, "key_rows", tmp_path):
        yield tmp_path


def test_the_file_and_the_version_keep_their_scores(root):
    wanted = (root / "scores.txt").read_text().split()
    assert len(set(wanted)) > len(key_rows.USERS) / 2
    assert key_rows.score(use_tags.LOAD) == wanted
    version = f"--model={key_rows.MODEL}", "--store=store", "--model-version=1"
    assert key_rows.score(*version) == wanted


def test_the_rows_open_and_train_like_the_reference(root):
    saved = dict(np.load("m.npz"))
    rows = np.hstack([saved["embedding_values"], saved["weight_values"]])
    with key_rows.cluster_in(root) as nodes:
        nodes.start()
        with paramo.connect(nodes.address, timeout=TIMEOUT) as client:
            table = client.table(f"{key_rows.MODEL}.key_rows")
            np.testing.assert_equal(table.pull(saved["weight_keys"]), rows)
        key_rows.train_day(nodes, 1, use_tags.SAVE)
    worker_runs.train(use_tags.LOAD)
    use_tags.assert_like_reference()
    np.testing.assert_allclose(
        np.load("cluster.npz")["embedding_values"],
        np.load("m.npz")["embedding_values"],
        atol=1e-5,
    )
