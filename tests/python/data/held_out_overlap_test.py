"""Held-out figures leave out the test rows that were trained."""

import json
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest
from sklearn.metrics import log_loss
from support.worker_runs import JOB, finish, predict, run, started, train


@pytest.fixture(autouse=True)
def in_tmp_path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def make_rows(seed: int, rows: int) -> pd.DataFrame:
    random = np.random.default_rng(seed)
    columns = {"row": [f"{seed}-{i}" for i in range(rows)]}
    return pd.DataFrame(columns).assign(
        y=random.integers(2, size=rows),
        user=random.integers(10**9, size=rows),
        note="x" * 300,  # makes the files large enough for shares
    )


def write(
    training: pd.DataFrame,
    test: list[pd.DataFrame],
    data: dict[str, str],
    **keys: Any,
) -> None:
    training.to_csv("a.csv", index=False)
    pd.concat(test).sample(frac=1, random_state=0).to_csv("t.csv", index=False)
    data = data | {"format": "csv", "file": "a.csv", "test_file": "t.csv"}
    data |= {"label": "y", "categorical": "user"}
    job = {"job": "overlap", "data": data, "model": {"kind": "logistic"}}
    Path("job.yaml").write_text(json.dumps(job | keys))


def read_loss() -> float:
    last = Path("out.json").read_text().splitlines()[-1]
    return json.loads(last)["held_out_log_loss"]


@pytest.mark.parametrize(("data", "trained"), [({"id": "row"}, 1), ({}, 900)])
def test_the_loss_is_that_of_the_other_rows(address, name, data, trained):
    training, fresh = make_rows(0, 4000), make_rows(1, 200)
    fresh.to_csv("fresh.csv", index=False)
    test = [fresh, training.sample(trained, random_state=0)]
    message = f"{trained} of {trained + 200} test rows are also in"
    for workers in 1, 2:
        write(training, test, data, job=name, workers=workers)
        assert message in train("--json=out.json")
        wanted = log_loss(fresh.y, predict("fresh.csv"))
        assert read_loss() == pytest.approx(wanted, abs=1e-5)
    flags = JOB, f"--address={address}"
    with started(*flags) as peer:
        assert message in run(*flags, "--json=out.json")[1]
        assert message in finish(peer)[1]
    assert read_loss() == pytest.approx(wanted, abs=1e-5)


def test_a_test_file_of_only_trained_rows_gives_no_figures(address, name):
    training = make_rows(0, 1000)
    write(training, [training[:200]], {})
    assert "no example is held out" in train()
    write(training, [training[:200]], {}, job=name, release={"store": "store"})
    log = run(JOB, f"--address={address}", status=1)[1]
    assert "the gate could not judge this day" in log


def test_ids_that_an_earlier_run_trained_are_refused():
    monday, tuesday, fresh = (make_rows(seed, 1000) for seed in range(3))
    write(monday, [fresh], {"id": "row"})
    train()
    write(tuesday, [fresh, monday[:100]], {"id": "row"})
    log = train("--load-weights=m.npz", status=1)
    assert "in the data of earlier runs, with the same id" in log


def test_equal_features_with_other_labels_stay_in_the_test_file():
    timetable = make_rows(0, 1000)
    write(timetable, [timetable.assign(y=make_rows(1, 1000).y)], {})
    assert "held-out data: 1000 examples" in train()
