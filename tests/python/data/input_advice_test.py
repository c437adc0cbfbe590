"""The worker accepts or explains some common forms of input."""

import re
from pathlib import Path

import pytest
from support.worker_runs import (
    JOB,
    needs_parquet,
    run,
    train,
    write_job,
    write_part,
)


@pytest.fixture(autouse=True)
def in_tmp_path(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize(
    "keys",
    [
        {"test_file": "test.csv"},
        {"test_file": "bare.csv", "columns": ["y", "w", "user"]},
        pytest.param({"test_file": "test.parquet"}, marks=needs_parquet),
    ],
)
def test_only_the_test_file_may_lack_the_weights(keys):
    Path("train.csv").write_text("y,w,user\n" + "1,1,a\n0,9,b\n" * 20)
    Path("bare.csv").write_text(rows := "1,a\n0,a\n0,b\n0,b\n")
    Path("test.csv").write_text("y,user\n" + rows)
    write_part("test.parquet", {"y": [1, 0, 0, 0], "user": list("aabb")})
    data = {"format": "csv", "weight": "w"}
    write_job(data | {"file": "train.csv"} | keys)
    run(JOB, "--reference", "--check-config")
    assert "mean_label 0.2500" in train()
    write_job(data | {"file": "test.csv"})
    assert "has no column" in train(status=1)


def test_many_similar_files_give_few_warnings():
    for part in range(30):
        Path(f"{part}.csv").write_text(f'y,user\n0,"a\n{part}"\n1,{part}\n')
    write_job({"format": "csv", "file": "*.csv"})
    lines = re.findall(".*part of a quoted value.*", train())
    assert len(lines) == 11
    assert "more than 10 files" in lines[-1]


def test_a_label_with_a_decimal_comma_names_its_setting():
    Path("a.csv").write_text("y;user\n" + "1,5;a\n3,0;b\n" * 20)
    data = {"format": "csv", "file": "a.csv", "test_file": "a.csv"}
    model = {"kind": "logistic", "task": "regression"}
    write_job(data, model=model)
    assert "set data.decimal" in train(status=1)
    write_job(data | {"decimal": "comma"}, model=model)
    assert "mean_label 2.2500" in train()
