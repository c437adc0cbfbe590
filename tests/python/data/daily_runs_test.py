"""Twelve days of paramo-worker on a partitioned folder (docs/train/data.md)."""

import os
import re
from pathlib import Path

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.csv
import pytest
from support.worker_runs import (
    JOB,
    finish,
    needs_parquet,
    predict,
    run,
    started,
    train,
    write_job,
    write_part,
)

pytestmark = needs_parquet

SEED = int(os.environ.get("PARAMO_SEED", "58"))
NEW_COLUMN, QUIET, RERUN = 4, 6, 8
COLUMNS = {
    "categorical": ["user", "ad"],
    "numeric": "n_*",
    "scaling": "standard",
    "absent_columns": "missing",
}
CSV = {"format": "csv"}


@pytest.fixture(autouse=True)
def in_folder(tmp_path, monkeypatch):
    print(f"PARAMO_SEED={SEED}")
    monkeypatch.chdir(tmp_path)


def roc_auc_score(labels, scores):
    """The share of pairs of a positive and a negative that are in order."""
    ranks = pd.Series(scores).rank()[np.asarray(labels)]
    positives = len(ranks)
    return (ranks.mean() - (positives + 1) / 2) / (len(scores) - positives)


def write(path, frame):
    """A worker starts in half the time if it does not have to read Parquet."""
    if path.endswith(".parquet"):
        return write_part(path, frame)
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    table = pa.Table.from_pandas(frame, preserve_index=False)
    return pyarrow.csv.write_csv(table, path)


def make_day(day, rows=3000, signal=1):
    effect = np.random.default_rng(SEED).normal(size=2100)
    random = np.random.default_rng([SEED, day + 1])
    user, ad = random.integers([2000, 100], size=(rows, 2)).T
    age, price = random.normal(size=(2, rows))
    logit = effect[user] + 0.6 * effect[2000 + ad] + (age + price - 1) / 2
    y = random.logistic(size=rows) < signal * logit
    frame = pd.DataFrame({"y": y, "user": user, "ad": ad, "n_age": age})
    return frame.assign(n_price=price) if day >= NEW_COLUMN else frame


def twelve_days(signal, kind, **keys):
    """Writes each day's data and job file, and yields the day."""
    for day in range(12):
        frame = make_day(day, signal=signal)
        if day == QUIET:
            frame = frame[~frame.y][:60].reset_index(drop=True)
        write(f"lake/day={day:02}/0.{kind}", frame)
        first = day if day == QUIET else max(day - 2, 0)
        window = [f"lake/day={d:02}" for d in range(first, day + 1)]
        write_job(COLUMNS | {"format": kind, "file": window}, **keys)
        yield from [day] * (2 if day == RERUN else 1)


def last_auc(log):
    return float(re.findall(r"held_out_auc (\S+)", log)[-1])


@pytest.mark.leases_expire
def test_twelve_days_match_one_run_on_everything(address, name):
    """The model continues both in a file and on a cluster."""
    keys = {"job": name, "epochs": 4, "model": {"kind": "logistic", "l2": 3}}
    flags = (JOB, "--address", address)
    killed = np.random.default_rng(SEED).integers(1, QUIET)
    in_file, on_cluster = {}, {}
    for day in twelve_days(1, "parquet", **keys):
        in_file[day] = train(*["--load-weights=m.npz"] * (day > 0))
        if day == killed:
            with started(*flags, "--slow-factor=1000") as victim:
                next(line for line in victim.stderr if "after epoch" in line)
        on_cluster[day] = run(*flags, "--save-weights=cluster.npz")[1]
    for logs in (in_file, on_cluster):
        assert "gains the column `n_price`" in logs[NEW_COLUMN] or (
            logs is on_cluster and killed == NEW_COLUMN
        )
        assert "has no AUC" in logs[QUIET]
        assert "learns nothing" in logs[RERUN]
        assert not re.search("^W", logs[11], re.MULTILINE)

    later = make_day(12, rows=20_000)
    write("later.parquet", later)
    results = [
        predict("later.parquet", f"--load-weights={file}")
        for file in ("m.npz", "cluster.npz")
    ]
    write_job(COLUMNS | {"file": "lake"}, **keys)
    train()
    once = predict("later.parquet")
    for daily in results:
        aucs = [roc_auc_score(later.y, scores) for scores in (daily, once)]
        print("AUC of daily runs and of one run:", aucs)
        assert aucs[0] == pytest.approx(aucs[1], abs=0.005)
        assert daily.std() == pytest.approx(once.std(), rel=0.1)


@pytest.mark.parametrize("l2", [0, 3])
def test_coin_flips_stay_near_one_half(l2):
    aucs = []
    keys = {"model": {"kind": "logistic", "l2": l2}}
    if l2 == 0:  # a higher rate overfits so much that the run fails
        keys["optimizer"] = {"rule": "adagrad", "lr": 0.03}
    for day in twelve_days(0, "csv", **keys):
        log = train(*["--load-weights=m.npz"] * (day > 0))
        if day != QUIET:
            rows = int(re.search(r"held-out data: (\d+)", log)[1])
            aucs.append(last_auc(log))
            assert abs(aucs[-1] - 0.5) < 3.5 / np.sqrt(3 * rows)  # 3.5 sigma
    print("AUC by day:", aucs)
    assert np.mean(aucs) == pytest.approx(0.5, abs=0.04)


def test_a_row_keeps_its_side_in_any_file_order_and_share(address, name):
    """Each row has a key of its own, which exists once it is trained."""
    frame = pd.DataFrame({"user": range(6000), "y": [0, 1] * 3000})
    write_part("a.parquet", frame)
    write_job({"file": "a.parquet"})
    train()
    trained = set(np.load("m.npz")["weight_keys"])
    assert 5600 < len(trained) < 5800

    frame = frame.assign(y=1 - frame.y, new=7, note="x" * 250)
    write("b.csv", frame.sample(5000, random_state=SEED))
    data = {"format": "csv", "file": "b.csv", "numeric": "new"}
    write_job(data | {"absent_columns": "missing"}, job=name, workers=2)
    flags = (JOB, "--address", address, "--load-weights=m.npz")
    with started(*flags) as peer:
        assert "in shares" in run(*flags, "--save-weights=n.npz")[1]
        finish(peer)
    assert len(set(np.load("n.npz")["weight_keys"]) ^ trained) == 1  # `new`


@pytest.mark.parametrize("keys", [{}, {"id": "event"}], ids=str)
def test_equal_rows_are_split_evenly_and_alike_in_every_window(keys):
    def held_out(*days):
        write_job({"file": [f"{day}.parquet" for day in days]} | keys)
        counts = re.search(r"held-out data: (\d+) examples, (\d+)", train())
        assert len(np.load("m.npz")["weight_keys"]) == 100
        return np.array(counts.groups(), int)

    for day in range(2):
        frame = make_day(day)
        event = frame.index + 3000 * day
        write_part(f"{day}.parquet", frame.assign(user=frame.ad, event=event))
    assert list(held_out(0, 1)) == list(held_out(0) + held_out(1))
    write_job({"file": "0.parquet"} | keys)
    assert ("by their place" in train("--load-weights=m.npz")) == (not keys)


def test_a_growing_file_is_not_counted_twice():
    write_job(
        COLUMNS | {"file": "all.parquet"}, model={"kind": "logistic", "l2": 3}
    )
    for rows in (2000, 3000):
        write_part("all.parquet", make_day(0)[:rows])
        log = train(*["--load-weights=m.npz"] * Path("m.npz").exists())
    examples = np.load("m.npz")["history"][:8].view(np.float64)[0]
    assert f"training data: {examples:.0f} examples" in log


def test_workers_in_shares_train_only_the_new_file(address, name):
    for day in range(3):
        write(f"{day}.csv", make_day(day).assign(note="x" * 200))
    keys = {"job": name, "workers": 2, "model": {"kind": "logistic", "l2": 3}}
    flags = (JOB, "--address", address)
    for window, start in (("[01]", []), ("[12]", ["--load-weights=m.npz"])):
        write_job(COLUMNS | {"format": "csv", "file": f"{window}.csv"}, **keys)
        train(*start)
        with started(*flags) as peer:
            log = run(*flags)[1] + finish(peer)[1]
    assert "in shares" in log
    assert 2800 < int(re.search(r"training data: (\d+)", log)[1]) < 2900
    np.testing.assert_allclose(
        predict("0.csv", *flags), predict("0.csv"), atol=1e-5
    )


def test_a_day_does_not_overwrite_what_deepfm_has_learned():
    keys = {
        "epochs": 4,
        "model": {"kind": "deepfm", "l2": 3, "hidden": [16]},
        "optimizer": {"rule": "adagrad", "lr": 0.2},
    }
    later = make_day(12, rows=20_000)
    write("later.csv", later)
    columns = COLUMNS | CSV | {"numeric": "n_age"}
    for day in range(12):
        write(f"lake/{day}.csv", make_day(day))
        write_job(columns | {"file": f"lake/{day}.csv"}, **keys)
        train(*["--load-weights=m.npz"] * (day > 0))
    daily = roc_auc_score(later.y, predict("later.csv"))
    write_job(columns | {"file": "lake"}, **keys)
    train()
    once = roc_auc_score(later.y, predict("later.csv"))
    print("AUC of daily runs and of one run:", daily, once)
    assert daily > once - 0.015


def write_days_with_interactions():
    """Writes twelve days, and returns the labels of later.csv."""
    random = np.random.default_rng(SEED)
    users, ads = random.normal(size=(400, 4)), random.normal(size=(50, 4))
    user, ad = random.integers([400, 50], size=(46_000, 2)).T
    logit = 0.6 * (users[user, 0] + ads[ad, 0])
    logit += (users[user, 1:] * ads[ad, 1:]).sum(axis=1)
    y = random.logistic(size=len(logit)) < logit
    frame = pd.DataFrame({"y": y, "user": user, "ad": ad})
    for day in range(12):
        write(f"day{day}.csv", frame[3000 * day :][:3000])
    write("later.csv", frame[36_000:])
    return y[36_000:]


def write_deepfm_job(file, epochs, l2, lr=0.2, **keys):
    write_job(
        {"format": "csv", "file": file, "categorical": ["user", "ad"]},
        epochs=epochs,
        model={"kind": "deepfm", "l2": l2, "hidden": [16]},
        optimizer={"rule": "adagrad", "lr": lr},
        **keys,
    )


@pytest.mark.parametrize("epochs", [1, 4])
def test_l2_lets_daily_runs_of_deepfm_find_interactions(epochs):
    labels = write_days_with_interactions()

    def auc(days, l2, seed=1):
        for number, day in enumerate(days):
            write_deepfm_job(f"day{day}.csv", epochs, l2, seed=seed)
            train(*["--load-weights=m.npz"] * (number > 0))
        return roc_auc_score(labels, predict("later.csv"))

    def gap(l2):
        # The initial weights alone move the daily runs' AUC by up to 0.02.
        daily = [auc(range(12), l2, seed) for seed in (1, 2, 3)]
        return auc(["*"], l2) - np.mean(daily)

    # The gap without l2 comes from the order of the data.
    excess = gap(10) - 0.015
    assert excess < 0 or excess < gap(0)


def test_deepfm_continues_alike_from_a_file_and_on_a_cluster(address, name):
    write_days_with_interactions()
    flags = (JOB, "--address", address)
    for day in range(2):
        write_deepfm_job(f"day{day}.csv", epochs=2, l2=3, job=name)
        train(*["--load-weights=m.npz"] * day)
        run(*flags)
    np.testing.assert_allclose(
        predict("day2.csv", *flags), predict("day2.csv"), atol=1e-4
    )


@pytest.mark.parametrize("workers", [1, 2])
def test_training_rows_in_a_test_file_are_reported(workers):
    def log(file, test, *flags):
        write("test.csv", pd.concat(test))
        data = {"format": "csv", "file": file, "test_file": "test.csv"}
        write_job(COLUMNS | data, workers=workers)
        return train(*flags)

    first, second, fresh = map(make_day, range(3))
    write("0.csv", first.assign(note="x" * 500))  # large enough for shares
    write("1.csv", second)
    mixed = [fresh[:700], first[:300]]
    assert "are also in" not in log("0.csv", [fresh])
    assert "300 of 1000 test rows are also in" in log("0.csv", mixed)
    later = log("1.csv", mixed, "--load-weights=m.npz")
    assert "300 of 1000 test rows are also in" in later
    assert "inflates" not in log("1.csv", [fresh], "--load-weights=m.npz")


@pytest.mark.parametrize("columns", ["ad", "user", ["user", "ad"]], ids=str)
def test_rows_that_are_equal_by_chance_are_no_overlap(columns):
    write("test.csv", make_day(12))
    data = CSV | {"categorical": columns, "test_file": "test.csv"}
    for day in range(6):
        write("day.csv", make_day(day))
        write_job(
            data | {"file": "day.csv"}, model={"kind": "logistic", "l2": 3}
        )
        log = train(*["--load-weights=m.npz"] * (day > 0))
        assert not re.search("are also in|count again", log)


@pytest.mark.parametrize("workers", [1, 2])
def test_the_next_day_of_a_timetable_is_no_overlap(workers):
    """A day has no equal rows, but shares most of them with any other day."""
    random = np.random.default_rng(SEED)
    for file, days in ("test", 3), ("history", 27), ("1", 1), ("2", 1):
        flights = np.tile(range(900), days)
        late = random.random(len(flights)) < 0.25
        note = "x" * (1300 // days)  # large enough for shares
        write(
            f"{file}.csv",
            pd.DataFrame({"y": late, "user": flights, "note": note}),
        )
    for file in "history", "1", "2":
        data = CSV | {"file": f"{file}.csv", "test_file": "test.csv"}
        write_job(data, workers=workers, model={"kind": "logistic", "l2": 30})
        log = train(*["--load-weights=m.npz"] * (file != "history"))
        assert not re.search("are also in|count again", log)


def test_a_window_in_one_file_warns_that_rows_count_again():
    write_job(
        COLUMNS | {"file": "window.parquet"},
        model={"kind": "logistic", "l2": 3},
    )
    for day in range(2):
        write_part("window.parquet", pd.concat(map(make_day, (day, day + 1))))
        log = train(*["--load-weights=m.npz"] * day)
    assert "count again" in log
