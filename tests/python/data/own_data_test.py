"""paramo-worker on CSV, Criteo and LIBSVM files (docs/train/data.md)."""

import bz2
import gzip
import json
import lzma
import subprocess
from pathlib import Path

import numpy as np
import pytest
from support.processes import spawn
from support.waiting import TIMEOUT, wait_until

from paramo.local import binary

RANDOM = np.random.default_rng(1)
PRICE = RANDOM.integers(1000, 9000, 800) + 0.5
AD = RANDOM.integers(5, size=800)
LABEL = (PRICE / 2000 + AD + RANDOM.normal(size=800) > 4.5).astype(int)
ROWS = list(zip(LABEL, PRICE, AD, strict=True))
CSV = "y,price,ad\n" + "".join(f"{y},{x},a{a}\n" for y, x, a in ROWS)
COLUMNS = {"label": "y", "numeric": ["price"], "categorical": ["ad"]}
SAVED = ("--load-weights", "w.npz")


@pytest.fixture(autouse=True)
def in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def write(text=CSV, *, kind="deepfm", job="t", workers=1, **keys):
    Path("data").write_bytes(text.encode() if isinstance(text, str) else text)
    data = {
        "format": "csv",
        "file": "data",
        "scaling": "standard",
        "global_batch": 32,
    }
    data |= keys if "format" in keys else COLUMNS | keys
    spec = {
        "job": job,
        "epochs": 3,
        "workers": workers,
        "data": data,
        "model": {"kind": kind},
        "optimizer": {"rule": "adagrad", "lr": 0.1},
    }
    Path("job.yaml").write_text(json.dumps(spec))


def command(*flags):
    return [binary("paramo-worker"), "--job", "job.yaml", *flags]


def run(*flags, status=0):
    done = subprocess.run(
        command(*flags),
        capture_output=True,
        text=True,
        timeout=TIMEOUT,
        check=False,
    )
    assert done.returncode == status, done.stderr
    return done


def train(text=CSV, **keys):
    write(text, **keys)
    done = run("--reference", "--json", "-", "--save-weights", "w.npz")
    result = json.loads(done.stdout.splitlines()[-1])
    assert result["metric"] > 0.75
    return result["metric"], result["loss"]


def predict(file, *flags):
    return np.array(run("--predict", file, *flags).stdout.split(), float)


def zstd(data):
    """Returns a frame with one raw block (RFC 8878)."""
    return (
        b"\x28\xb5\x2f\xfd\x00\x38"
        + (len(data) * 8 + 1).to_bytes(3, "little")
        + data
    )


FORMS = {
    "windows": ("\ufeff" + CSV.replace("\n", "\r\n"), {}),
    "tabs": (CSV.replace(",", "\t"), {"format": "tsv", **COLUMNS}),
    "spaces": (CSV.replace(",", ", "), {}),
    "quotes": (CSV.replace(",a", ',"a').replace("\n", '"\n'), {}),
    "title": ("Report\n" + CSV.replace("\n", "\n\n,,\n"), {}),
    "decimal": (CSV.replace(",", ";").replace(".", ","), {"decimal": "comma"}),
    "text": (
        CSV.replace("\n1", "\nbuy").replace("\n0", "\nskip"),
        {"positive": "buy"},
    ),
    "no_header": (CSV.split("\n", 1)[1], {"columns": ["y", "price", "ad"]}),
}


@pytest.fixture(scope="module")
def clean(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(tmp_path_factory.mktemp("clean"))
        return train()


@pytest.mark.parametrize("form", FORMS)
def test_csv_forms_give_the_clean_result(form, clean):
    text, keys = FORMS[form]
    assert train(text, **keys) == clean


@pytest.mark.parametrize(
    "pack", [gzip.compress, bz2.compress, lzma.compress, zstd]
)
def test_compressed_files_are_read_whole_or_refused(pack, clean):
    data = pack(CSV[:5000].encode()) + pack(CSV[5000:].encode())
    assert train(data) == clean
    write(data[:-30])
    assert "DATA_LOSS" in run("--reference", status=1).stderr


def test_a_no_break_space_in_a_category_is_a_space():
    text = CSV.replace("a1", "a 1")
    assert train(text.replace(" ", "\xa0", 20)) == train(text)


def test_predict_refuses_partly_written_tensors(cluster, address, name):
    write(job=name)
    spec = json.loads(Path("job.yaml").read_text())
    Path("job.yaml").write_text(json.dumps(spec | {"strategy": "hybrid"}))
    run("--address", address)
    assert len(predict("data", "--address", address)) == len(ROWS)
    checkpoint = cluster.table(f"{name}.checkpoint")
    record = checkpoint.pull([0])
    record[0, 0] = 1  # the complete save is the spare copy
    checkpoint.assign([0], record)
    refused = run("--predict", "data", "--address", address, status=1)
    assert "partly written" in refused.stderr


def test_folders_and_globs(clean):
    lines = CSV.splitlines(keepends=True)
    Path("parts").mkdir()
    Path("parts/a.csv").write_text("".join(lines[:300]))
    Path("parts/b.csv").write_text("".join(lines[:1] + lines[300:]))
    Path("parts/_SUCCESS").write_text("done")
    assert train(file="parts") == train(file="parts/*.csv") == clean


@pytest.mark.parametrize(
    ("row", "cause"),
    [
        ("1,2", "expected 3 columns"),
        ("1,$2,a", "`$2` in column `price`"),
        (",2,a", "the label is missing"),
        ("2,2,a", "found the labels"),
        ('1,2,"a', "a quoted value has no closing"),
    ],
)
def test_errors_name_line_and_cause(row, cause):
    write(CSV + row)
    assert f"data:802: {cause}" in run("--reference", status=1).stderr


def test_libsvm_forms_give_the_clean_result():
    clean = "".join(f"{y} {a}:1 9:{x}\n" for y, x, a in ROWS)
    other = "".join(f"{y + 1} qid:3 9:{x} {a}:1#id\n" for y, x, a in ROWS)
    assert train("\ufeff" + other, format="libsvm") == train(
        clean, format="libsvm"
    )
    write(clean + "-1 1:1", format="libsvm")
    assert "three labels" in run("--reference").stderr


def test_criteo_with_missing_values_larger_than_the_memory_cache():
    middle = "\t" * 14 + "68fd1e64\t" * 24
    text = "".join(f"{y}\t{x}{middle}{a}\n" for y, x, a in ROWS) * 110
    write(text, format="criteo", kind="logistic", global_batch=2048)
    outputs = []
    for threads in ("--threads=1", "--threads=3"):
        done = run("--reference", threads, "--json=-", "--save-weights=w.npz")
        assert json.loads(done.stdout.splitlines()[-1])["metric"] > 0.9
        assert "the parsed examples need about 19 MB" in done.stderr
        outputs.append(run("--predict=data", threads, *SAVED).stdout.split())
    assert len(outputs[0]) == 110 * len(ROWS)
    assert np.array_equal(*outputs)
    assert (
        "--cache-dir"
        in run("--reference", "--cache-dir", "absent", status=1).stderr
    )


def test_unscaled_features_give_a_warning():
    write(kind="logistic", scaling="none")
    assert "feature price has values" in run("--reference").stderr


@pytest.mark.parametrize("kind", ["logistic", "deepfm"])
def test_predictions_reproduce_the_auc_and_match_a_cluster(kind, address, name):
    lines = CSV.splitlines(keepends=True)
    Path("test").write_text("".join(lines[:201]))
    Path("new").write_text("".join(x[2:] for x in lines[:201]) + ",unseen\n")
    auc, _ = train(
        "".join(lines[:1] + lines[201:]), kind=kind, job=name, test_file="test"
    )
    scores = predict("new", *SAVED)
    positive, negative = (scores[:-1][LABEL[:200] == y] for y in (1, 0))
    assert np.mean(positive[:, None] > negative) == pytest.approx(auc, abs=1e-3)
    run("--address", address, "--save-weights", "w.npz")
    remote = predict("new", "--address", address)
    np.testing.assert_allclose(remote, scores, atol=1e-3)
    np.testing.assert_allclose(remote, predict("new", *SAVED), atol=1e-6)


@pytest.mark.parametrize("flag", ["--save-weights", "--json"])
@pytest.mark.parametrize("path", ["absent/out", ".", "data"])
def test_output_paths_are_checked_before_training(flag, path):
    write()
    assert not run("--reference", flag, path, status=1).stdout
    assert Path("data").read_text() == CSV


def test_a_worker_with_other_data_is_refused(address, name):
    write(job=name, workers=2)
    with spawn(
        command("--address", address), stderr=subprocess.PIPE, text=True
    ) as first:
        try:
            status = [
                binary("paramo"),
                "job",
                "describe",
                name,
                "--address",
                address,
            ]
            wait_until(
                lambda: (
                    not subprocess.run(
                        status, capture_output=True, check=False
                    ).returncode
                )
            )
            Path("data").write_text(CSV.replace(".5", ".6", 1))
            assert "data differ" in run("--address", address, status=1).stderr
            Path("data").write_bytes(gzip.compress(CSV.encode()))
            run("--address", address)
            assert first.wait(TIMEOUT) == 0
        finally:
            first.kill()
