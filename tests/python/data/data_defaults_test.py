"""A job that names only its columns gets the right model, or a refusal."""

import csv
import json
import os
import subprocess
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest
from sklearn.linear_model import LogisticRegression
from sklearn.metrics import log_loss
from support.worker_runs import (
    JOB,
    finish,
    needs_parquet,
    predict,
    run,
    started,
    train,
    write_part,
)

from paramo.local import binary

LOAD = "--load-weights=m.npz"


@pytest.fixture(autouse=True)
def in_tmp_path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def write(data: dict[str, Any], **keys: Any) -> None:
    data = {"format": "csv", "file": "a.csv", "label": "y"} | data
    job = {"job": "plain", "data": data, "model": {"kind": "logistic"}}
    Path("job.yaml").write_text(json.dumps(job | keys))


def read_schema() -> dict[str, Any]:
    return json.loads(np.load("m.npz")["schema"].tobytes())


def make_clicks(rows: int, seed: int = 0) -> pd.DataFrame:
    """About one row in 50 is a click."""
    random = np.random.default_rng(seed)
    ad, price = random.integers(20, size=rows), random.uniform(1, 5000, rows)
    chance = 1 / (1 + np.exp(4 + price / 2000 - ad / 10))
    y = 1 * (random.random(rows) < chance)
    return pd.DataFrame({"y": y, "ad": ad, "price": price})


@pytest.mark.parametrize("kind", ["logistic", "deepfm"])
def test_one_pass_with_a_sentinel_is_as_good_as_scikit_learn(kind):
    frame, new = make_clicks(40_000), make_clicks(20_000, seed=1)

    def encode(rows: pd.DataFrame) -> np.ndarray:
        return np.c_[np.eye(20)[rows.ad], rows.price / 1000]

    oracle = LogisticRegression().fit(encode(frame), frame.y)
    frame.loc[7, "price"] = 2**31 - 1
    frame.to_csv("a.csv", index=False)
    new.to_csv("new.csv", index=False)
    write({"numeric": "price", "categorical": "ad"}, model={"kind": kind})
    train()
    scores = predict("new.csv")
    assert scores.mean() == pytest.approx(new.y.mean(), rel=0.2)
    best = log_loss(new.y, oracle.predict_proba(encode(new)))
    assert log_loss(new.y, scores) < 1.02 * best


@pytest.mark.parametrize(
    "kind", ["csv", pytest.param("parquet", marks=needs_parquet)]
)
def test_a_timestamp_is_not_extended_to_later_days(kind):
    def save(rows: pd.DataFrame, name: str = "a") -> str:
        getattr(rows, f"to_{kind}")(f"{name}.{kind}", index=False)
        return f"{name}.{kind}"

    columns = {"numeric": ["price", "time"], "categorical": "ad"}
    write(columns | {"format": kind, "file": f"a.{kind}"})
    for day in range(4):
        frame = make_clicks(20_000, seed=day)
        seconds = np.linspace(day, day + 1, len(frame)) * 86400 + 1.7e9
        frame["time"] = pd.to_datetime(seconds.round(), unit="s")
        file = save(frame)
        assert "moved far" not in train(*[LOAD] * (day > 0))
    timeless = save(frame.assign(time=np.nan), "timeless")
    assert list(predict(file)) == list(predict(timeless))
    save(frame.assign(time=seconds * 1000))
    assert "`time` has moved far" in train(LOAD)


def test_a_large_number_is_not_taken_for_a_timestamp():
    deviations = np.random.default_rng(0).normal(size=5000)
    frame = pd.DataFrame({"y": 1 * (deviations > 1), "z": deviations})
    frame = frame.assign(used=16e9 + 1e8 * frame.z).sort_values("z")
    frame.to_csv("a.csv", index=False)
    write({"numeric": "used"})
    train()
    assert (np.diff(predict("a.csv")) >= 0).all()


def test_a_torn_last_line_says_that_the_file_may_be_incomplete():
    Path("a.csv").write_text("y,ad,price\n" + "0,a,1\n1,b,2\n" * 20 + "1,b")
    write({"categorical": "ad"})
    assert "the file may be incomplete. If few rows" in train(status=1)


def test_a_stored_model_keeps_its_scaling():
    make_clicks(2000).to_csv("a.csv", index=False)
    write({"numeric": "price", "scaling": "log"})
    train()
    write({"numeric": "price"})
    train(LOAD)
    assert read_schema()["data.scaling"] == "log"
    assert list(predict("a.csv", LOAD, JOB)) == list(predict("a.csv"))


@pytest.mark.parametrize("rule", ["sgd", "ftrl"])
def test_the_bias_starts_at_the_weighted_log_odds(address, name, rule):
    rows = (f"{int(i % 5 == 0)},{1 + (i % 5 > 0)},{i}\n" for i in range(500))
    Path("a.csv").write_text("y,w,ad\n" + "".join(rows))
    Path("test.csv").write_text("y,ad\n0,new\n")
    data = {"categorical": "ad", "weight": "w", "test_file": "test.csv"}
    write(data, job=name, workers=2, optimizer={"rule": rule, "lr": 1e-6})
    train()
    assert predict("test.csv") == pytest.approx([1 / 9], abs=1e-4)
    with started(JOB, f"--address={address}") as peer:
        run(JOB, f"--address={address}")
        finish(peer)
    scores = predict("test.csv", f"--address={address}", f"--model={name}")
    assert scores == pytest.approx([1 / 9], abs=1e-4)


def write_tags(file: str, join: Any) -> None:
    random = np.random.default_rng(0)
    cells = [random.choice(30, 3, replace=False).tolist() for _ in range(600)]
    rows = {"y": [sum(x) % 2 for x in cells], "tags": list(map(join, cells))}
    if file.endswith(".csv"):
        pd.DataFrame(rows).to_csv(file, index=False)
    else:
        write_part(file, rows)


@pytest.mark.parametrize(
    "form", ["csv", pytest.param("parquet", marks=needs_parquet)]
)
def test_lists_give_the_model_of_joined_items(form):
    file = f"a.{form}"
    write({"format": form, "file": file, "multi_valued": "tags"})
    write_tags(file, lambda items: "|".join(map(str, items)))
    train()
    wanted = list(predict(file))
    for join in str, lambda items: "{" + ",".join(map(str, items)) + "}":
        write_tags(file, join)
        train()
        assert list(predict(file)) == wanted
    write_tags(file, lambda items: str([items]))
    assert "`tags` is not a flat and complete list" in train(status=1)
    write_tags(file, lambda items: "|".join(f"{x}:0.{x}" for x in items))
    assert "items with weights" in train(status=1)


def test_a_test_file_in_the_training_folder_is_left_out():
    Path("data").mkdir()
    make_clicks(1000).to_csv("data/a.csv", index=False)
    make_clicks(300, seed=1).to_csv("data/b.csv", index=False)
    os.symlink("data/b.csv", "test.csv")
    write({"file": "data", "test_file": "test.csv", "categorical": "ad"})
    log = train()
    assert "training data: 1000 " in log and "held-out data: 300 " in log
    write({"file": "data", "test_file": "data", "categorical": "ad"})
    assert "test files are never trained" in train(status=1)


def test_counts_that_equal_the_sums_above_them_are_trained():
    rows = "0,a,1,1\n" * 5 + "1,,5,5\n" + "1,a,1,1\n" * 9 + "0,,19,19\n"
    Path("a.csv").write_text("y,ad,week,month\n" + rows)
    write({"categorical": "ad", "numeric": ["week", "month"]})
    assert "totals" not in train()


def test_points_that_may_separate_thousands_need_a_decimal_mark():
    Path("a.csv").write_text("y;price\n" + "0;900\n1;1.400\n" * 20)
    write({"numeric": "price"})
    assert "a.csv:3: all points of a numeric column" in train(status=1)
    write({"numeric": "price", "decimal": "point"})
    train()
    assert len(predict("a.csv")) == 40


def test_a_stray_quote_is_one_bad_row_in_training_and_prediction():
    rows = [[i % 2, "tv", i % 2] for i in range(600)]
    rows[100][1], rows[400][1] = '"best tv', 'tv 55"'
    with Path("a.csv").open("w") as file:
        writer = csv.writer(file, delimiter="\t", quotechar=None)
        writer.writerows([["y", "query", "ad"], *rows])
    write({"categorical": ["query", "ad"]})
    assert "a.csv:102: a quote joins" in train(status=1)
    write({"categorical": ["query", "ad"], "max_bad_rows": "0.2%"})
    assert "skipped 1 bad row of 600" in train()
    assert list(np.flatnonzero(np.isnan(predict("a.csv")))) == [100]
    # In a file to predict, the share allows at least one row.
    Path("few.csv").write_text("query,ad\ntv,1\ntorn\n")
    assert len(predict("few.csv")) == 2


def test_a_new_model_refuses_weights_that_are_all_zero():
    make_clicks(500).assign(w=0).to_csv("a.csv", index=False)
    write({"categorical": "ad", "weight": "w"})
    assert "would learn nothing" in train(status=1)


@pytest.mark.parametrize("workers", [1, 2])
def test_a_bad_cell_stays_in_the_workers_log(address, name, workers):
    rows = "".join(f"{i % 2},{i},{'x' * 1200}\n" for i in range(1000))
    Path("a.csv").write_text(f"y,age,note\n{rows}1,me@mail.example,\n")
    write({"numeric": "age"}, job=name, workers=workers)
    flags = JOB, f"--address={address}"
    if workers == 1:
        log = run(*flags, status=1)[1]
    else:
        with started(*flags) as peer:
            log = run(*flags, status=1)[1] + finish(peer, 1)[1]
    assert "me@mail.example" in log
    command = binary("paramo"), "history", name, f"--address={address}"
    history = subprocess.check_output([*command, "--output=json"], text=True)
    assert "a.csv:1002: `...` in column `age`" in history
    assert "mail.example" not in history
