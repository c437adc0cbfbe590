"""paramo-worker on files in S3, and on invalid files (docs/train/data.md)."""

import gzip
import io
import json
import os
import pickle
import subprocess
import tarfile
import zipfile
from collections.abc import Callable, Iterator
from pathlib import Path
from urllib.parse import quote

import numpy as np
import pytest
from support.s3_server import ACCESS_KEY, SECRET_KEY, Minio

from paramo.local import binary

pa = pytest.importorskip("pyarrow")
feather = pytest.importorskip("pyarrow.feather")
orc = pytest.importorskip("pyarrow.orc")
parquet = pytest.importorskip("pyarrow.parquet")

# 1.5 MB, so that reading it from S3 takes several ranges.
ROWS = [f"{int(i % 7 > 2)},u{i % 7},{'x' * 1500}\n" for i in range(1000)]
HEADER = "y,user,note\n"
CSV = HEADER + "".join(ROWS)
TABLE = pa.table(
    {
        "y": [int(row[0]) for row in ROWS],
        "user": [row.split(",")[1] for row in ROWS],
    }
)


@pytest.fixture(autouse=True)
def in_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("train.csv").write_text(CSV)


def worker(*flags: str, status: int = 0, **keys: object) -> str:
    """Returns the output, or the error if `status` is not 0."""
    data = {"format": "csv", "file": "train.csv", "global_batch": 50}
    spec = {
        "version": 1,
        "job": "files",
        "epochs": 1,
        "workers": 1,
        "data": data | {"label": "y", "categorical": ["user"]} | keys,
        "model": {"kind": "logistic"},
        "optimizer": {"rule": "adagrad", "lr": 0.1},
    }
    Path("job.yaml").write_text(json.dumps(spec))
    done = subprocess.run(
        [binary("paramo-worker"), "--job", "job.yaml", *flags],
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    assert done.returncode == status, done.stderr
    return done.stderr if status else done.stdout


def scores(new: str = "train.csv", **keys: object) -> list[str]:
    worker("--reference", "--save-weights", "w.npz", **keys)
    return worker("--predict", new, "--load-weights", "w.npz", **keys).split()


def saved(write: Callable[[pa.Table, io.BytesIO], None]) -> bytes:
    file = io.BytesIO()
    write(TABLE, file)
    return file.getvalue()


@pytest.fixture(scope="module")
def bucket(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Minio]:
    first, second = (HEADER + "".join(x) for x in (ROWS[:300], ROWS[300:]))
    objects = {
        "all.csv": CSV.encode(),
        "logs/day=1/é +.csv": first.encode(),
        "logs/day=2/b.csv.gz": gzip.compress(second.encode()),
        "logs/day=2/empty.csv": b"",
        "logs/day=3/": b"",
        "logs/_temporary/c.csv": b"other",
        "logs/day=2/.b.crc": b"other",
        "logs2/bad.csv": (CSV + "1\n").encode(),
    }
    minio = Minio(tmp_path_factory.mktemp("minio"))
    with pytest.MonkeyPatch.context() as patch:
        for name in list(os.environ):
            if name.startswith("AWS_") or name.lower().endswith("_proxy"):
                patch.delenv(name)
        patch.setenv("HOME", str(tmp_path_factory.mktemp("home")))
        patch.setenv("AWS_ENDPOINT_URL", f"http://{minio.address}")
        patch.setenv("AWS_ACCESS_KEY_ID", ACCESS_KEY)
        patch.setenv("AWS_SECRET_ACCESS_KEY", SECRET_KEY)
        try:
            minio.start()
            minio.request("PUT", "/data")
            for key, body in objects.items():
                minio.request("PUT", quote(f"/data/{key}"), body=body)
            yield minio
        finally:
            minio.kill()


@pytest.mark.usefixtures("bucket")
@pytest.mark.parametrize(
    "key", ["all.csv", "logs", "logs/", "logs/day=*", "l?gs/day={1,2}/*.csv*"]
)
def test_s3_gives_the_result_of_a_local_file(key: str) -> None:
    url = f"s3://data/{key}"
    local = scores(test_file="train.csv")
    assert len(local) == len(ROWS)
    assert len(set(local)) == 7
    remote = scores(url, file=url, test_file=url)
    if key == "all.csv":
        assert remote == local
    # Several files are shuffled in another order.
    np.testing.assert_allclose(
        np.array(remote, float), np.array(local, float), atol=0.05
    )


@pytest.mark.usefixtures("bucket")
def test_a_cluster_trains_on_ranges_from_s3(address: str) -> None:
    worker("--address", address, file="s3://data/all.csv")
    got = worker("--predict", "s3://data/logs", "--address", address).split()
    assert [float(x) > 0.5 for x in got] == [row[0] == "1" for row in ROWS]


@pytest.mark.usefixtures("bucket")
@pytest.mark.parametrize(
    ("url", "cause"),
    [
        ("s3://data/log", "s3://data/log: no such object"),
        ("s3://absent/a.csv", "NoSuchBucket"),
        ("s3://data/logs2", "s3://data/logs2/bad.csv:1002: expected 3"),
        ("gs://data/a.csv", "cannot read data from gs:// URLs"),
    ],
)
def test_s3_errors_name_the_cause(url: str, cause: str) -> None:
    assert cause in worker("--reference", file=url, status=1)


@pytest.mark.usefixtures("bucket")
def test_wrong_credentials(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
    error = worker("--reference", file="s3://data/all.csv", status=1)
    assert "check the S3 credentials" in error


def test_other_formats_are_named() -> None:
    with tarfile.open("tar", "w:gz") as archive:
        archive.add("train.csv")
    with zipfile.ZipFile("zip", "w") as archive:
        archive.write("train.csv")
    files = [
        ("tar archive", Path("tar").read_bytes()),
        ("zip archive", Path("zip").read_bytes()),
        ("set data.format to parquet", saved(parquet.write_table)),
        ("ORC", saved(orc.write_table)),
        ("Arrow or Feather", saved(feather.write_feather)),
        ("LZ4", pa.compress(CSV.encode(), "lz4", asbytes=True)),
        ("pickle", pickle.dumps(ROWS)),
        ("Avro", b"Obj\x01\x04\x14avro.codec"),
        ("JSON", b'{"y": 1, "user": "a"}\n' * 3),
        ("JSON", json.dumps(TABLE.to_pylist(), indent=1).encode()),
        ("HTML", b"<!DOCTYPE html>\n<title>Sign in</title>\n"),
        ("Git LFS", b"version https://git-lfs.github.com/spec/v1\n"),
        ("binary data", np.arange(500).tobytes()),
    ]
    for encoding in ("utf-16", "utf-16-le", "utf-16-be", "utf-32-be"):
        files.append(("UTF-16", CSV.encode(encoding)))
    for cause, content in files:
        Path("data").write_bytes(content)
        assert cause in worker("--reference", file="data", status=1)
