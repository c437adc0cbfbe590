"""paramo-worker on files in S3, and on invalid files (docs/train/data.md)."""

import gzip
import io
import json
import os
import pickle
import subprocess
import tarfile
import threading
import zipfile
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from urllib.parse import quote

import numpy as np
import pytest
from support.processes import PIPED, finish, started
from support.s3_server import ACCESS_KEY, SECRET_KEY, Minio, Proxy
from support.waiting import TIMEOUT, wait_until
from support.worker_runs import needs_parquet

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


def write_job(workers: int = 1, job: str = "files", **keys: object) -> None:
    data = {"format": "csv", "file": "train.csv", "global_batch": 50}
    spec = {
        "job": job,
        "epochs": 1,
        "workers": workers,
        "data": data | {"label": "y", "categorical": ["user"]} | keys,
        "model": {"kind": "logistic"},
        "optimizer": {"rule": "adagrad", "lr": 0.1},
    }
    Path("job.yaml").write_text(json.dumps(spec))


def worker(*flags: str, status: int = 0, **keys: object) -> str:
    """Returns the output, or the error if `status` is not 0."""
    write_job(**keys)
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
    Path("test.csv").write_text(HEADER + "".join(ROWS[:100]))
    local = scores(test_file="test.csv")
    assert len(local) == len(ROWS)
    assert len(set(local)) == 7
    remote = scores(url, file=url, test_file="test.csv")
    worker("--reference", file="test.csv", test_file=url)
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


class Requests:
    """Counts the GET requests for each object, and may delay them."""

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()
        self.before: Callable[[str, int], object] = lambda name, count: None
        self._lock = threading.Lock()

    def __call__(self, method: str, target: str) -> object:
        if method != "GET" or "?" in target:
            return None
        name = target.rpartition("/")[2]
        with self._lock:
            self.counts[name] += 1
            count = self.counts[name]
        return self.before(name, count)


@pytest.fixture
def requests(bucket: Minio, monkeypatch) -> Iterator[Requests]:
    with Proxy(bucket) as proxy:
        proxy.fault = Requests()
        url = f"http://127.0.0.1:{proxy.server_port}"
        monkeypatch.setenv("AWS_ENDPOINT_URL", url)
        threading.Thread(target=proxy.serve_forever, args=[0.01]).start()
        yield proxy.fault
        proxy.shutdown()


def write_parts(bucket, folder, files, rows, columns, **options) -> None:
    """Writes the same Parquet files to the disk and to S3."""
    random = np.random.default_rng(131)
    Path(folder).mkdir()
    for number in range(files):
        values = {f"c{i}": random.random(rows) for i in range(columns)}
        users = random.integers(50, size=rows)
        table = pa.table({"y": users % 2, **values, "user": users})
        path = Path(f"{folder}/{number:02}")
        parquet.write_table(table, path, **options)
        bucket.request("PUT", f"/data/{path}", body=path.read_bytes())


@needs_parquet
def test_small_parquet_files_take_two_requests_and_overlap(bucket, requests):
    write_parts(bucket, "spark", files=24, rows=500, columns=20)
    keys = {"format": "parquet", "numeric": [f"c{i}" for i in range(20)]}
    local = scores("spark", file="spark", **keys)
    beyond_the_window = []

    # One request lists a file's footer, and the next reads all of the file.
    def delay(name: str, count: int) -> None:
        if name == "01":
            wait_until(lambda: requests.counts["15"] >= count)
            if count == 2:
                beyond_the_window.append(requests.counts["17"])

    requests.before = delay
    worker(
        "--reference", "--save-weights=s3.npz", file="s3://data/spark", **keys
    )
    assert list(requests.counts.values()) == [2] * 24
    assert beyond_the_window == [1]

    requests.before = lambda name, count: None
    lines = [f"s3://data/spark/{number:02}" for number in range(24)]
    Path("live.txt").write_text("\n".join(lines))
    flags = "--predict=@live.txt", "--load-weights=s3.npz"
    assert worker(*flags, **keys).split() == local


@needs_parquet
@pytest.mark.parametrize(
    "workers, columns, requests_max",
    [
        (1, 12, 4),  # the footer twice, and 11 MB in two pieces
        (1, 1, 8),  # the footer twice, and the ends of five row groups
        (2, 12, 7),  # the footer for two sizes of blocks, and five row groups
    ],
)
def test_a_large_parquet_file_takes_few_requests(
    bucket, requests, workers, columns, requests_max
):
    options = {"row_group_size": 20_000, "use_dictionary": False}
    write_parts(bucket, "large", files=1, rows=100_000, columns=12, **options)
    keys = {"format": "parquet", "workers": workers, "global_batch": 5000}
    keys["numeric"] = [f"c{i}" for i in range(columns)]
    for file, output in ("large", "local.npz"), ("s3://data/large", "s3.npz"):
        worker("--reference", f"--save-weights={output}", file=file, **keys)
    assert requests.counts["00"] <= requests_max
    local, remote = (
        np.load(x)["weight_values"] for x in ("local.npz", "s3.npz")
    )
    assert np.array_equal(local, remote)


@needs_parquet
@pytest.mark.parametrize("rows, requests_each", [(2000, 1), (30_000, 3)])
def test_only_its_reader_opens_one_of_many_parquet_files(
    bucket, requests, address, name, rows, requests_each
):
    """A large file takes its footer, its first column, and its last two."""
    folder = f"many{rows}"
    write_parts(bucket, folder, files=8, rows=rows, columns=10)
    keys = {"format": "parquet", "workers": 2, "global_batch": 4000}
    keys |= {"job": name, "numeric": ["c9"]}
    worker("--reference", "--save-weights=local.npz", file=folder, **keys)
    write_job(file=f"s3://data/{folder}", **keys)
    command = binary("paramo-worker"), "--job=job.yaml", f"--address={address}"
    with (
        started([*command, "--save-weights=s3.npz"], **PIPED) as first,
        started(command, **PIPED) as second,
    ):
        finish(first)
        finish(second)
    # A batch at the end of a share may reach into one file of the next share.
    counts = sorted(requests.counts.values())
    assert counts[:-1] == [requests_each] * 7
    assert counts[-1] <= 2 * requests_each
    local, remote = (
        np.load(x)["weight_values"] for x in ("local.npz", "s3.npz")
    )
    np.testing.assert_allclose(local, remote, atol=1e-5)


def test_throttling_uses_up_no_attempts(requests, monkeypatch):
    monkeypatch.setenv("AWS_MAX_ATTEMPTS", "1")
    requests.before = lambda name, count: {1: 503, 2: 429}.get(count)
    worker("--reference", file="s3://data/all.csv")
    requests.before = lambda name, count: 500
    error = worker("--reference", file="s3://data/all.csv", status=1)
    assert "HTTP 500" in error


def test_an_object_that_is_replaced_by_one_of_its_size_is_refused(
    bucket, requests
):
    bucket.request("PUT", "/data/changing.csv", body=CSV.encode())

    def replace(_: str, count: int) -> None:
        if count == 2:
            other = CSV.replace("u1", "u2").encode()
            bucket.request("PUT", "/data/changing.csv", body=other)

    requests.before = replace
    keys = {"file": "s3://data/changing.csv", "workers": 2}
    assert "was replaced" in worker("--reference", status=1, **keys)


def test_shares_of_text_in_s3_take_one_request_for_each_block(requests):
    local = scores(workers=2)
    assert scores(file="s3://data/all.csv", workers=2) == local
    # Two requests read the header, and 1.5 MB are 24 blocks of 64 KiB.
    assert requests.counts["all.csv"] <= 2 + 24


@pytest.mark.parametrize("fault", ["silence", 503])
def test_a_worker_that_waits_for_s3_stops(requests, address, name, fault):
    """The workers have joined their job when they begin to read the shares."""
    write_job(workers=2, job=name, file="s3://data/all.csv")
    is_over = threading.Event()

    def fail(_: str, count: int) -> object:
        if count <= 4:  # the headers
            return None
        return is_over.wait(TIMEOUT) if fault == "silence" else fault

    requests.before = fail
    command = binary("paramo-worker"), "--job=job.yaml", f"--address={address}"
    environment = os.environ | {"AWS_MAX_ATTEMPTS": "100"}
    with (
        started(command, env=environment, **PIPED) as first,
        started(command, env=environment, **PIPED) as second,
    ):
        wait_until(lambda: requests.counts["all.csv"] > 4 + 12)
        first.terminate()
        second.terminate()
        logs = finish(first, 1)[1] + finish(second, 1)[1]
    is_over.set()
    assert logs.count("CANCELLED: stopped by a signal") == 2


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
