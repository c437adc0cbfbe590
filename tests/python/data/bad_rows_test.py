"""data.max_bad_rows in training and prediction (docs/train/data.md)."""

import contextlib
import gzip
import json
import re
from pathlib import Path

import numpy as np
import pytest
from support.jobs import cli
from support.processes import finish
from support.worker_runs import (
    JOB,
    needs_parquet,
    run,
    started,
    train,
    write_job,
    write_part,
)

DATA = {"format": "csv", "file": "log.csv", "numeric": "x", "id": "id"}
DAMAGE = {  # by row
    0: "7,r0,1,a,",
    900: "1,r900,inf,a,",
    4000: '1,r4000,1,"a',
    5999: "1,r59",
}
COUNTS = {
    "bad_rows": 4,
    "bad_rows_columns": 1,
    "bad_rows_quotes": 1,
    "bad_rows_number": 1,
    "bad_rows_label": 1,
}


@pytest.fixture(autouse=True)
def logs(tmp_path, monkeypatch):
    """Writes 1.2 MB with the damaged rows, and a copy without them."""
    monkeypatch.chdir(tmp_path)
    rows = {
        i: f"{i % 7 % 2},r{i},{i % 5},u{i % 7},{'n' * 190}" for i in range(6000)
    }
    clean = [row for i, row in rows.items() if i not in DAMAGE]
    for name, lines in ("log", (rows | DAMAGE).values()), ("clean", clean):
        Path(f"{name}.csv").write_text("\n".join(["y,id,x,user,note", *lines]))


def read_model(file="m.npz"):
    with np.load(file) as model:
        return model["weight_values"].ravel().tolist()


def read_counts(file):
    result = json.loads(Path(file).read_text().splitlines()[-1])
    assert result["held_out_auc"] == result["metric"]
    return {key: result[key] for key in result if key.startswith("bad_rows")}


@pytest.mark.parametrize("file", ["log.csv", "log.gz"])
def test_a_dirty_log_gives_the_model_of_its_clean_rows(file):
    Path("log.gz").write_bytes(gzip.compress(Path("log.csv").read_bytes(), 1))
    write_job(DATA | {"file": "clean.csv"}, epochs=1)
    train("--json=result")
    expected = read_model()
    assert read_counts("result") == {}
    write_job(DATA | {"file": file}, epochs=1)
    assert "data.max_bad_rows" in train(status=1)
    write_job(DATA | {"file": file, "max_bad_rows": "0.1%"}, epochs=1)
    run(JOB, "--reference", "--check-config")
    assert f"{file}:902: `inf` in column `x`" in train("--json=result")
    assert read_model() == expected
    assert read_counts("result") == COUNTS


@pytest.mark.parametrize("strategy", ["ps", "hybrid"])
def test_workers_report_the_rows_of_all_shares(address, name, strategy):
    model = {"kind": "deepfm", "hidden": [4]}
    keys = {"job": name, "workers": 2, "epochs": 1, "strategy": strategy}
    write_job(DATA | {"max_bad_rows": 4}, model=model, **keys)
    flags = JOB, f"--address={address}", "--save-weights=cluster.npz"
    with contextlib.ExitStack() as stack:
        workers = [
            stack.enter_context(started(*flags, f"--json=result{i}"))
            for i in range(2)
        ]
        logs = [finish(worker, 0)[1] for worker in workers]
    for i, log in enumerate(logs):
        assert "in shares" in log and "reads all data" not in log
        assert re.findall(r"log.csv:(\d+)", log) == ["2", "902", "4002", "6001"]
        assert read_counts(f"result{i}") == COUNTS
    curves = cli(address, "history", name, "--run=latest")
    values = {x["name"].removeprefix("held_out/"): x["value"] for x in curves}
    assert COUNTS.items() <= values.items()
    train("--json=result")
    assert read_counts("result") == COUNTS
    assert read_model("cluster.npz") == pytest.approx(read_model(), abs=1e-3)


def test_prediction_keeps_a_line_for_each_row():
    write_job(DATA | {"max_bad_rows": 4}, epochs=1)
    train()
    clean = run("--predict=clean.csv", "--load-weights=m.npz")[0].split()
    out, log = run("--predict=log.csv", "--load-weights=m.npz")
    lines = out.split()
    assert "skipped 3 bad rows of 6000" in log  # prediction reads no label
    assert [lines[i] for i in DAMAGE][1:] == ["r900,nan", ",nan", ",nan"]
    assert [x for i, x in enumerate(lines) if i not in DAMAGE] == clean

    write_job(DATA | {"max_bad_rows": 1})
    out, log = run("--predict=log.csv", "--load-weights=m.npz", JOB, status=1)
    assert out.split() == lines[:4000]
    assert "log.csv:4002: " in log and "allows 1" in log


@needs_parquet
def test_parquet_rows_are_skipped():
    rows = [
        {"y": i % 2, "x": i / 1000, "w": 1.0, "user": f"u{i % 6}", "id": i}
        for i in range(3000)
    ]
    damage = {5: {"x": np.inf}, 1024: {"y": None}, 1025: {"y": 2}}
    damage[2999] = {"w": np.nan}
    parts = {
        "clean": [row for i, row in enumerate(rows) if i not in damage],
        "log": [row | damage.get(i, {}) for i, row in enumerate(rows)],
    }
    models = []
    for file, part in parts.items():
        columns = {key: [row[key] for row in part] for key in rows[0]}
        write_part(file, columns, row_group_size=2000)
        data = {"file": file, "numeric": "x", "weight": "w", "id": "id"}
        write_job(data | {"max_bad_rows": 4}, epochs=1)
        log = train("--json=result")
        models.append(read_model())
    assert models[0] == models[1]
    assert re.findall(r"log: row (\d+)", log) == ["6", "1025", "1026", "3000"]
    assert read_counts("result") == {
        "bad_rows": 4,
        "bad_rows_number": 1,
        "bad_rows_label": 2,
        "bad_rows_weight": 1,
    }
    lines = run("--predict=log", "--load-weights=m.npz")[0].split()
    assert len(lines) == 3000
    assert [line for line in lines if "nan" in line] == [lines[5]] == ["5,nan"]
    write_job(data)
    assert re.search("row 6: .*data.max_bad_rows", train(status=1))
