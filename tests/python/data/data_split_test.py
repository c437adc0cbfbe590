"""Rows keep their side of the held-out split when their files change."""

import re

import numpy as np
import pandas as pd
import pytest
from support.worker_runs import (
    JOB,
    finish,
    needs_parquet,
    run,
    started,
    train,
    write_job,
    write_part,
)

pytestmark = needs_parquet

ROWS = 6000
ADS = 7
LOAD = "--load-weights=m.npz"
# Each row has a user of its own, whose key exists once the row is trained.
FRAME = pd.DataFrame({"event": range(ROWS), "user": range(ROWS)}).assign(
    ad=lambda rows: rows.user % ADS, y=lambda rows: rows.user % 2
)
COLUMNS = {"categorical": ["user", "ad"], "absent_columns": "missing"}
WITH_ID = COLUMNS | {"id": "event"}


@pytest.fixture(autouse=True)
def in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def train_on(frame, data, *flags):
    write_part("rows.parquet", frame.reset_index(drop=True))
    write_job(data | {"file": "rows.parquet"})
    return train(*flags)


def trained_keys(file="m.npz"):
    return set(np.load(file)["weight_keys"])


def test_an_id_keeps_the_side_when_columns_change(address, name):
    assert not re.search("^W", train_on(FRAME, WITH_ID), re.MULTILINE)
    trained = trained_keys()
    assert 0.93 * ROWS < len(trained) < 0.97 * ROWS

    corrected = FRAME.assign(ad=(FRAME.ad + 1) % ADS)
    train_on(corrected, WITH_ID, LOAD)
    assert trained_keys() == trained

    FRAME.drop(columns="ad").assign(note="x" * 250)[::-1].to_csv("b.csv")
    write_job(WITH_ID | {"format": "csv", "file": "b.csv"}, job=name, workers=2)
    flags = (JOB, "--address", address, LOAD)
    with started(*flags) as peer:
        assert "in shares" in run(*flags, "--save-weights=n.npz")[1]
        finish(peer)
    assert len(trained_keys("n.npz") ^ trained) == 1  # the missing ad


def test_copies_of_a_row_with_an_id_are_on_one_side():
    train_on(FRAME, WITH_ID)
    trained = trained_keys()
    log = train_on(pd.concat([FRAME, FRAME[::-1], FRAME]), WITH_ID)
    assert trained_keys() == trained
    assert re.search(r"about 6\d % of the rows repeat another row", log)


def test_copies_of_a_row_without_an_id_are_on_one_side():
    train_on(FRAME, COLUMNS)
    trained = trained_keys()
    train_on(pd.concat([FRAME, FRAME[::-1], FRAME]), COLUMNS)
    assert trained_keys() == trained


def test_rows_without_their_id_are_not_held_out():
    train_on(FRAME, WITH_ID)
    log = train_on(FRAME.drop(columns="event"), WITH_ID, LOAD)
    assert f"{ROWS} of {ROWS} rows have no id in column `event`" in log
    assert "held-out data: 0 examples" in log


def test_an_id_that_rows_share_holds_out_no_whole_category():
    clicks = np.random.default_rng(0).integers(2, size=ROWS)
    frame = FRAME.assign(user=FRAME.user % 100, y=clicks)
    train_on(frame.assign(event=frame.user), {"id": "event"})
    assert len(trained_keys()) == 100


def test_changes_that_move_rows_without_an_id_give_warnings():
    assert "no ids in column `evnt`" in train_on(FRAME, {"id": "evnt"})
    train_on(FRAME, COLUMNS)
    log = train_on(FRAME.drop(columns="ad"), COLUMNS, LOAD)
    assert re.search("column `ad`.* held-out figures are inflated", log)


def test_a_copied_file_gives_a_warning():
    for path in ("lake/a.parquet", "lake/a.parquet.bak"):
        write_part(path, FRAME)
    write_job({"file": "lake"})
    assert "lake/a.parquet.bak has the same rows as lake/a.parquet" in train()
