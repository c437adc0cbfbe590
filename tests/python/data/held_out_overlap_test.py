"""Held-out figures leave out the rows that were trained."""

import json
import re
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest
from sklearn.metrics import log_loss
from support.worker_runs import JOB, finish, predict, run, started, train

import paramo

LOAD = "--load-weights=m.npz"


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
    write_job(data | {"file": "a.csv", "test_file": "t.csv"}, **keys)


def write_job(data: dict[str, Any], **keys: Any) -> None:
    data = data | {"format": "csv", "label": "y", "categorical": "user"}
    job = {"job": "overlap", "data": data, "model": {"kind": "logistic"}}
    Path("job.yaml").write_text(json.dumps(job | keys))


def read_loss() -> float:
    last = Path("out.json").read_text().splitlines()[-1]
    return json.loads(last)["held_out_log_loss"]


def count_held_out(log: str) -> int:
    return int(re.findall(r"held-out data: (\d+)", log)[0])


def train_on_cluster(address: str, workers: int) -> str:
    """Also saves m.npz and out.json."""
    flags = JOB, f"--address={address}"
    outputs = "--json=out.json", "--save-weights=m.npz"
    if workers == 1:
        return run(*flags, *outputs)[1]
    with started(*flags) as peer:
        log = run(*flags, *outputs)[1]
        finish(peer)
    assert "in shares" in log
    return log


def check_figures(log: str, rows: pd.DataFrame) -> None:
    """The figures must be those of the `rows` whose user has no weight."""
    trained = set(np.load("m.npz")["weight_keys"].tolist())
    keys = [paramo.feature_key("user", str(user)) for user in rows.user]
    untrained = rows[[key not in trained for key in keys]]
    assert count_held_out(log) == len(untrained) > 100
    untrained.to_csv("untrained.csv", index=False)
    wanted = log_loss(untrained.y, predict("untrained.csv"))
    assert read_loss() == pytest.approx(wanted, abs=1e-5)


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
    log = train(LOAD, status=1)
    assert "in the data of earlier runs, with the same id" in log


@pytest.mark.parametrize(("data", "workers"), [({"id": "row"}, 1), ({}, 2)])
def test_later_runs_leave_out_the_same_test_rows(address, name, data, workers):
    fresh, *days = (make_rows(seed, 4000) for seed in range(4))
    test = [fresh[:200], days[0][: 2 if data else 100]]
    for day in days:
        write(day, test, data, job=name, workers=workers)
        log = train_on_cluster(address, workers)
        assert count_held_out(log) == 200
        check_figures(log, pd.concat(test))


@pytest.mark.parametrize(("data", "trained"), [({"id": "row"}, 1), ({}, 100)])
def test_a_day_with_rows_of_the_reference_is_refused(
    address, name, data, trained
):
    day, fresh = make_rows(0, 4000), make_rows(1, 200)
    day.to_csv("a.csv", index=False)
    pd.concat([fresh, day[:trained]]).to_csv("checked.csv", index=False)
    release = {"store": "store", "gate": {"reference": "checked.csv"}}
    write_job(data | {"file": "a.csv"}, job=name, release=release)
    log = run(JOB, f"--address={address}", status=1)[1]
    assert "data.file includes rows of release.gate.reference" in log
    fresh.to_csv("checked.csv", index=False)
    run(JOB, f"--address={address}")
    make_rows(2, 4000).to_csv("a.csv", index=False)
    pd.concat([fresh, day[:300]]).to_csv("checked.csv", index=False)
    log = run(JOB, f"--address={address}", status=1)[1]
    assert "earlier days have included rows of release.gate.reference" in log


def test_equal_features_with_other_labels_stay_in_the_test_file():
    timetable = make_rows(0, 1000)
    write(timetable, [timetable.assign(y=make_rows(1, 1000).y)], {})
    assert "held-out data: 1000 examples" in train()


def test_an_id_marks_a_trained_row_whose_label_was_corrected():
    training, fresh = make_rows(0, 1000), make_rows(1, 200)
    corrected = training[:100].assign(y=lambda rows: 1 - rows.y)
    write(training, [fresh, corrected], {"id": "row"})
    assert count_held_out(train()) == len(fresh)


@pytest.mark.parametrize("workers", [1, 2])
def test_test_rows_of_an_earlier_run_give_no_figures(address, name, workers):
    """The run's own rows in the test file must not hide the earlier ones."""
    monday, tuesday, fresh = (make_rows(seed, 4000) for seed in range(3))
    keys = {"job": name, "workers": workers}
    write(monday, [fresh], {}, **keys)
    train_on_cluster(address, workers)
    write(tuesday, [fresh, monday[:1000], tuesday[:1000]], {}, **keys)
    log = train_on_cluster(address, workers)
    assert "in the data of earlier runs, so no test row is evaluated" in log
    assert json.loads(Path("out.json").read_text())["metric"] is None
    write(tuesday, [fresh, tuesday[:1000]], {}, **keys)
    check_figures(train_on_cluster(address, workers), fresh)


def test_the_timetable_of_an_earlier_run_stays_in_the_test_file():
    timetable = make_rows(0, 1000)
    test = [timetable.assign(y=make_rows(1, 1000).y)]
    write(timetable, test, {})
    train()
    write(make_rows(2, 1000), test, {})
    assert count_held_out(train(LOAD)) == 1000


@pytest.mark.parametrize("workers", [1, 2])
def test_copies_without_an_id_are_not_evaluated(address, name, workers):
    rows = pd.concat([make_rows(0, 2000)] * 2).sample(frac=1, random_state=0)
    rows.to_csv("a.csv", index=False)
    write_job({"file": "a.csv"}, job=name, workers=workers)
    check_figures(train_on_cluster(address, workers), rows)


@pytest.mark.parametrize(("data", "workers"), [({"id": "row"}, 1), ({}, 2)])
def test_files_of_a_run_with_a_test_file_are_never_evaluated(
    address, name, data, workers
):
    days = [make_rows(seed, 4000) for seed in range(3)]
    keys = {"job": name, "workers": workers}
    write(days[0], [make_rows(9, 200)], data, **keys)
    train_on_cluster(address, workers)
    for day in 1, 2:
        days[day].to_csv(f"{day}.csv", index=False)
        write_job(data | {"file": ["a.csv", f"{day}.csv"]}, **keys)
        log = train_on_cluster(address, workers)
        check_figures(log, pd.concat([days[0], days[day]]))
    pd.concat([days[0], make_rows(3, 4000)]).to_csv("b.csv", index=False)
    write_job(data | {"file": "b.csv"}, **keys)
    assert count_held_out(train_on_cluster(address, workers)) == 0


@pytest.mark.parametrize(("l2", "workers"), [(0, 1), (3, 2)])
def test_a_reordered_file_of_equal_rows_is_not_evaluated(
    address, name, l2, workers
):
    def count(*files: str) -> int:
        model = {"kind": "logistic", "l2": l2}
        write_job({"file": files}, job=name, workers=workers, model=model)
        return count_held_out(train_on_cluster(address, workers))

    days = [make_rows(seed, 4000) for seed in range(2)]
    for number, rows in enumerate(days):
        rows["user"] %= 100
        rows.to_csv(f"{number}.csv", index=False)
    first = count("0.csv")
    second = count("0.csv", "1.csv") - first
    assert min(first, second) > 100
    days[0].iloc[[0, *range(3999, 0, -1)]].to_csv("other.csv", index=False)
    assert count("other.csv", "1.csv") == second
    assert count("0.csv", "1.csv") == second
