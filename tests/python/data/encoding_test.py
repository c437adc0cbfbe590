"""Text files are UTF-8 (docs/reference/input.md)."""

import json
from pathlib import Path

import numpy as np
import pytest
from support.worker_runs import (
    needs_parquet,
    predict,
    run,
    train,
    write_job,
    write_part,
)

DATA = {"format": "csv", "file": "log.csv"}
LOAD = "--load-weights=m.npz"
CONVERSION = "`iconv -f cp1252 -t utf-8`"


@pytest.fixture(autouse=True)
def in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def write_log(word, encoding="utf-8", file="log.csv"):
    """Writes 200 rows, of which the positive half has `word`."""
    text = "y,user\n" + f"0,plain\n1,{word}\n" * 100
    Path(file).write_bytes(text.encode(encoding))


@pytest.mark.parametrize(
    ("word", "encoding"), [("Café", "cp1252"), ("Москва", "cp1251")]
)
def test_another_encoding_is_refused_in_training_and_prediction(word, encoding):
    write_job(DATA)
    write_log(word)
    train()
    write_log(word, encoding)
    for log in train(status=1), run("--predict=log.csv", LOAD, status=1)[1]:
        assert "log.csv:3: the text is not UTF-8" in log
        assert CONVERSION in log


def test_rows_of_another_encoding_count_as_bad_rows():
    write_job(DATA | {"max_bad_rows": 1, "id": "id"})
    rows = [f"{i % 2},u{i % 2},r{i}\n".encode() for i in range(200)]
    rows[7] = b"1,caf\xe9,r7\n"
    Path("log.csv").write_bytes(b"y,user,id\n" + b"".join(rows))
    assert "log.csv:9: the text is not UTF-8" in train("--json=result")
    result = json.loads(Path("result").read_text().splitlines()[-1])
    assert result["bad_rows"] == result["bad_rows_encoding"] == 1
    lines = run("--predict=log.csv", LOAD)[0].split()
    assert len(lines) == 200
    assert [line for line in lines if "nan" in line] == ["r7,nan"]


def test_a_folder_value_of_another_encoding_is_refused():
    Path("t/city=K%F6ln").mkdir(parents=True)
    write_log("a", file="t/city=K%F6ln/log.csv")
    write_job(DATA | {"file": "t", "categorical": ["user", "city"]})
    assert "is not UTF-8; rename the folder" in train(status=1)


@needs_parquet
def test_binary_parquet_values_have_the_keys_of_windows_1252():
    write_job(DATA)
    write_log("Café €")
    train()
    write_part("part", {"user": [b"plain", b"Caf\xe9 \x80"]})
    scores = predict("part")
    assert scores[0] < 0.5 < scores[1]
    np.testing.assert_array_equal(scores, predict("log.csv")[:2])
