"""The default models learn from odd columns, and keep their level."""

import json
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest
from sklearn.metrics import log_loss
from support.worker_runs import JOB, predict, run, train

LOAD = "--load-weights=m.npz"


@pytest.fixture(autouse=True)
def in_tmp_path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def write(kind: str = "logistic", job: str = "days", **columns: Any) -> None:
    data = {"format": "csv", "file": "a.csv", "label": "y", "numeric": "x"}
    data |= {"categorical": ["ad", "site"]} | columns
    keys = {"job": job, "data": data, "model": {"kind": kind}}
    Path("job.yaml").write_text(json.dumps(keys))


def make_day(seed: int, rows: int, shift: float = 0) -> pd.DataFrame:
    """`chance` is the true probability of `y`, and about 0.1 on average."""
    random = np.random.default_rng(seed)
    ad, x = random.integers(20, size=rows), random.random(rows).round(4)
    chance = 1 / (1 + np.exp(5 - ad / 10 - 3 * x - shift))
    columns = {"ad": ad, "site": random.integers(3, size=rows), "x": x}
    y = 1 * (random.random(rows) < chance)
    return pd.DataFrame(columns).assign(chance=chance, y=y)


def add_items(frame: pd.DataFrame, count: int, choices: int) -> pd.DataFrame:
    random = np.random.default_rng(frame.y.sum())
    lists = random.integers(choices, size=(len(frame), count)).tolist()
    return frame.assign(items=["|".join(map(str, x)) for x in lists])


def learn(frame: pd.DataFrame, day: int = 0) -> None:
    frame.to_csv("a.csv", index=False)
    train(*[LOAD] * (day > 0))


def score(frame: pd.DataFrame, *model: str) -> np.ndarray:
    frame.to_csv("new.csv", index=False)
    return predict("new.csv", *model)


def test_a_column_that_is_constant_within_each_day_is_learned(address, name):
    write(job=name, numeric=["x", "weekend"])
    flags = JOB, f"--address={address}"
    for day, weekend in enumerate([0, 1, 0, 0, 1] * 2):
        frame = make_day(day, 3000, shift=weekend).assign(weekend=weekend)
        learn(frame, day)
        assert "moved far" not in run(*flags)[1]
    two = pd.DataFrame({"ad": 5, "site": 0, "x": 0.5, "weekend": [0, 1]})
    scores = score(two)
    weekday, weekend = np.log(scores / (1 - scores))
    assert weekend - weekday == pytest.approx(1, abs=0.3)
    assert score(two, *flags) == pytest.approx(scores, abs=1e-5)


@pytest.mark.parametrize("kind", ["logistic", "deepfm"])
@pytest.mark.parametrize("first_day", [0, 1, 2])
def test_a_sentinel_is_as_harmless_as_an_empty_cell(kind, first_day):
    """The sentinel appears on `first_day`. Day 2 is only scored."""
    write(kind)
    losses = []
    for unknown in np.nan, -999:
        days = [make_day(day, 5000) for day in range(3)]
        for frame in days[first_day:]:
            frame.loc[::10, "x"] = unknown
        for day in range(2):
            learn(days[day], day)
        losses.append(log_loss(days[2].y, score(days[2])))
    assert losses[1] < 1.002 * losses[0]


def test_three_values_on_the_first_day_do_not_spoil_the_column():
    write()
    first, new = make_day(0, 3000).assign(x=np.nan), make_day(2, 5000)
    first.loc[:2, "x"] = 0.1, 0.101, 0.102
    learn(first)
    learn(make_day(1, 10_000), day=1)
    assert log_loss(new.y, score(new)) < 1.02 * log_loss(new.y, new.chance)


@pytest.mark.parametrize("kind", ["logistic", "deepfm"])
def test_equal_days_keep_the_level_of_the_scores(kind):
    write(kind, multi_valued="items")
    new = add_items(make_day(99, 2000), 10, 50)
    for day in range(6):
        learn(add_items(make_day(day, 20_000), 10, 50), day)
        assert 0.9 < score(new).mean() / new.chance.mean() < 1.07


def test_a_long_list_of_useless_items_costs_deepfm_little():
    write("deepfm", multi_valued="items")
    first, new = (add_items(make_day(day, 5000), 200, 2000) for day in (0, 1))
    learn(first)
    assert log_loss(new.y, score(new)) < 1.03 * log_loss(new.y, new.chance)
