"""The worker accepts or explains some common forms of input."""

import re
from pathlib import Path

import pytest
from support.worker_runs import (
    JOB,
    needs_parquet,
    predict,
    run,
    train,
    write_job,
    write_part,
    write_test_rows,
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
    Path("a.csv").write_text("y;user\n" + "1,5;a\n3,0;b\n" * 20 + "3;b\n")
    data = {"format": "csv", "file": "a.csv"}
    data["test_file"] = write_test_rows("a.csv")
    model = {"kind": "logistic", "task": "regression"}
    write_job(data, model=model)
    assert "set data.decimal" in train(status=1)
    write_job(data | {"decimal": "comma"}, model=model)
    assert "mean_label 2.2500" in train()


@pytest.mark.parametrize(
    "form", ["csv", pytest.param("parquet", marks=needs_parquet)]
)
def test_another_separator_is_refused_unless_the_job_states_its_own(form):
    columns = {
        "y": [0, 1] * 20,
        "user": ["a", "b"] * 20,
        "seen": ["1^2", "3"] * 20,
        "genres": ["Film Noir", "Film Noir|Crime"] * 20,
        "tags": ["a"] * 37 + ["b c"] * 3,
    }
    write_part("parquet", columns)
    rows = [columns, *zip(*columns.values(), strict=True)]
    Path("csv").write_text("".join(",".join(map(str, x)) + "\n" for x in rows))
    data = {"format": form, "file": form}
    lists = {"multi_valued": ["seen", "genres", "tags"]}
    write_job(data | lists)
    warning = r"column `(\w+)` is multi-valued.*?`data.separator: (.*?)`"
    assert re.findall(warning, train(status=1)) == [("seen", '"^"')]
    write_job(data | lists | {"separator": "|"})
    assert re.findall(warning, train()) == [("seen", '"^"')]
    _, log = run(f"--predict={form}", "--load-weights=m.npz")
    assert "separator" not in log  # the model knows the whole cells
    write_job(data | {"multi_valued": "seen", "separator": "^"})
    assert "separator" not in train()
    write_part("new.parquet", {"seen": ["1;2"] * 20, "user": ["a"] * 20})
    Path("new.csv").write_text("seen,user\n" + "1;2,a\n" * 20)
    _, log = run(f"--predict=new.{form}", "--load-weights=m.npz", status=1)
    assert re.findall(warning, log) == [("seen", '";"')]


@needs_parquet
def test_text_in_parquet_follows_the_order_of_dates():
    days = ["02/03/2024", "2024-02-03", "2024-03-02", "12/25/2024"] * 10
    write_part("a", {"y": [0, 1] * 20, "user": ["a"] * 40, "day": days})
    data = {"file": "a", "numeric": "day", "scaling": "standard"}
    write_job(data | {"dates": {"day": "month_first"}})
    train()
    scores = predict("a")
    assert scores[0] == scores[1] != scores[2]
