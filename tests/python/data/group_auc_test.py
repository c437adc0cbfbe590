"""The held-out AUC by groups, against scikit-learn (docs/train/data.md)."""

import json
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from sklearn.metrics import roc_auc_score
from support.worker_runs import (
    JOB,
    finish,
    needs_parquet,
    predict,
    run,
    started,
    train,
    write_job,
)

FORMATS = ["csv", pytest.param("parquet", marks=needs_parquet)]
DATA = {"file": "train", "categorical": "item", "auc_group": "user"}


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def make_clicks(rows, seed=1):
    """Has tied scores, groups of all sizes, and rows without a group."""
    random = np.random.default_rng(seed)
    user, item = random.zipf(1.4, rows) % 150, random.integers(20, size=rows)
    y = random.logistic(size=rows) < item / 5 - user % 5
    frame = pd.DataFrame({"y": 1 * y, "user": user, "item": item})
    frame["w"] = random.integers(4, size=rows)
    return frame.assign(user=frame.user.mask(user == 3).astype("Int64"))


def save(frame, file, kind):
    if kind == "csv":
        frame.to_csv(file, index=False)
    else:
        frame.to_parquet(file, row_group_size=1000)


def read_auc(file="result.json"):
    result = json.loads(Path(file).read_text().splitlines()[-1])
    return result["held_out_group_auc"]


def compute_auc(frame, scores):
    aucs, weights = [], []
    for _, rows in frame.assign(score=scores).groupby("user"):
        if rows.y[rows.w > 0].nunique() == 2:
            aucs.append(roc_auc_score(rows.y, rows.score, sample_weight=rows.w))
            weights.append(rows.w.sum())
    assert 0 < len(aucs) < frame.user.nunique()
    return np.average(aucs, weights=weights)


@pytest.mark.parametrize("kind", FORMATS)
@pytest.mark.parametrize("is_feature", [False, True])
def test_the_figure_matches_scikit_learn(kind, is_feature):
    clicks, test = make_clicks(2000), make_clicks(2000, seed=2)
    save(clicks if is_feature else clicks.drop(columns="user"), "train", kind)
    save(test, "test", kind)
    data = {"format": kind, "test_file": "test", "categorical": "*"}
    write_job(DATA | data | {"weight": "w"})
    log = train("--json=result.json")

    expected = compute_auc(test, predict("test"))
    assert read_auc() == pytest.approx(expected)
    assert f"held_out_group_auc {expected:.4f}" in log
    assert f"of the {test.user.nunique()} held-out groups in column" in log


@pytest.mark.parametrize("kind", FORMATS)
def test_workers_with_shares_give_the_figure_to_the_version(
    kind, cluster, name, tmp_path
):
    """The long ids make the files large enough for shares."""
    clicks, test = make_clicks(6000), make_clicks(3000, seed=2)
    random = np.random.default_rng(3)
    for file, frame in ("train", clicks), ("test", test):
        frame["id"] = [random.bytes(100).hex() for _ in frame.index]
        save(frame, file, kind)
    data = {"format": kind, "test_file": "test", "weight": "w", "id": "id"}
    write_job(DATA | data, job=name, workers=2, epochs=1)
    flags = JOB, f"--address={cluster.address}"
    with started(*flags, "--json=peer.json") as peer:
        log = run(*flags, "--json=result.json")[1] + finish(peer)[1]

    assert "in shares" in log
    expected = compute_auc(test, predict("test", *flags))
    assert read_auc() == read_auc("peer.json") == pytest.approx(expected)
    assert f"held_out_group_auc {expected:.4f}" in log
    cluster.models.publish(name, store=str(tmp_path / "store"))
    published = cluster.models.versions(name).get(1).metrics
    assert published["held_out_group_auc"] == read_auc()


def test_grouping_changes_neither_the_split_nor_the_model():
    """The two spellings are one group, whose AUC is the overall one."""
    clicks = make_clicks(2000).assign(user=["7", "7.0"] * 1000)
    save(clicks, "train", "csv")
    write_job({"format": "csv", "file": "train", "categorical": "item"})
    train()
    expected = predict("train")
    write_job(DATA | {"format": "csv"})
    train("--json=result.json")

    result = json.loads(Path("result.json").read_text().splitlines()[-1])
    assert result["held_out_group_auc"] == pytest.approx(result["metric"])
    save(clicks[["item"]], "unlabelled", "csv")
    np.testing.assert_equal(predict("unlabelled"), expected)
    with_job = predict("unlabelled", JOB, "--load-weights=m.npz")
    np.testing.assert_equal(with_job, expected)


def test_groups_of_one_row_give_a_warning():
    save(make_clicks(500).assign(user=range(500)), "train", "csv")
    write_job(DATA | {"format": "csv"})
    assert "this run has no grouped AUC" in train("--json=result.json")
    assert read_auc() is None


@pytest.mark.parametrize("kind", FORMATS)
@pytest.mark.parametrize("data", [{"file": "test"}, {"test_file": "test"}])
def test_a_file_with_held_out_rows_needs_the_column(kind, data):
    save(make_clicks(100), "train", kind)
    save(make_clicks(100, seed=2).drop(columns="user"), "test", kind)
    write_job(DATA | {"format": kind} | data)
    assert "has no column `user`" in train(status=1)
