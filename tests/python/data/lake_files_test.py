"""Which files paramo-worker reads, and what their values mean."""

import datetime
import decimal
import json
import os
import re
import shutil
from pathlib import Path
from urllib.parse import quote

import deltalake
import duckdb
import numpy as np
import pyarrow as pa
import pyiceberg.catalog
import pytest
import zstandard
from data_files_test import bucket  # noqa: F401
from support.manual_blocks import SOURCE
from support.worker_runs import (
    JOB,
    needs_parquet,
    predict,
    run,
    train,
    write_job,
    write_part,
)

pytestmark = needs_parquet

LOAD = "--load-weights=m.npz"


def rows(first, count=40):
    user = np.arange(first, first + count)
    return pa.table({"y": user % 2, "user": user, "day": ["a b"] * count})


@pytest.fixture(scope="module")
def trained(tmp_path_factory):
    """A folder with `m.npz`, its job and its data, and with `numeric.npz`."""
    folder = tmp_path_factory.mktemp("trained")
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(folder)
        write_part("train", rows(0))
        write_job({"file": "train", "categorical": "day", "numeric": "user"})
        run(JOB, "--reference", "--save-weights=numeric.npz")
        write_job({"file": "train"})
        train()
    return folder


@pytest.fixture(autouse=True)
def model(trained, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for file in ("train", "job.yaml", "m.npz"):
        shutil.copy(trained / file, file)


@pytest.fixture
def upload(bucket, name):  # noqa: F811
    """Copies a folder to S3, and returns the URL of the working directory."""

    def copy(folder):
        for path in filter(Path.is_file, Path(folder).rglob("*")):
            key = quote(f"/data/{name}/{path}")
            bucket.request("PUT", key, body=path.read_bytes())
        return f"s3://data/{name}/"

    return copy


def users(pattern):
    out, _ = run("--predict", pattern, LOAD, "--id=user")
    return sorted(int(line.split(",")[0]) for line in out.split())


def test_patterns_select_what_duckdb_selects(upload):
    parts = ["a", "b1", "x/a", "x/y/b2", "x/y/x/c", "_k=1/é +", "z/y/a"]
    for i, part in enumerate(parts):
        write_part(f"t/{part}.parquet", rows(i, 1))
    globs = ["**", "**/*.parquet", "*.parquet", "*/*.parquet", "x/**"]
    globs += ["**/y/*.parquet", "[xz]/**/?.parquet", "**/b[!1].parquet"]
    query = "select user from read_parquet(?, hive_partitioning = false)"
    expected = {
        glob: sorted(
            x for (x,) in duckdb.execute(query, [f"t/{glob}"]).fetchall()
        )
        for glob in globs
    }
    # These follow Spark, where a folder that matches stands for its files.
    expected |= dict.fromkeys(["", "*", "**/**", "{*,x}"], expected["**"])
    expected["{x/y,z}"] = [3, 4, 6]
    for junk in ["_SUCCESS", "_temporary/y/a.parquet", "x/.a.parquet"]:
        write_part(f"t/{junk}", rows(99, 1))
    write_part("t/x/d.parquet._COPYING_", rows(99, 1))
    Path("t/x/empty.parquet").touch()
    expected["_temp*"] = [99]
    for root in ("", upload("t")):
        assert {glob: users(f"{root}t/{glob}") for glob in expected} == expected
    Path("t/x/empty.parquet").unlink()
    write_job({"file": "t/*"})
    train()


def test_a_glob_that_matches_only_hidden_names_says_so(upload):
    write_part("t/_a.parquet", rows(0, 1))
    for root in ("", upload("t")):
        _, log = run("--predict", f"{root}t/*.parquet", LOAD, status=1)
        assert "wildcards skip names that start with `_`" in log
        assert users(f"{root}t/_*.parquet") == [0]


def test_a_partitioned_folder_trains_alike_from_s3(upload):
    def weights(file, categorical):
        data = {"file": file, "categorical": categorical}
        write_job(data | {"partition": "contiguous"})
        train()
        with np.load("m.npz") as saved:
            return {x: saved[x] for x in saved.keys() - {"schema", "history"}}

    write_part("t/day=1/p", rows(0, 600).drop(["day"]), row_group_size=200)
    Path("t/_SUCCESS").touch()
    np.testing.assert_equal(
        weights(f"{upload('t')}t", "*"), weights("t", ["day", "user"])
    )


def write_deltalake(_):
    for first in (0, 100):
        deltalake.write_deltalake(
            "clicks", rows(first), mode="overwrite", partition_by="day"
        )


def write_pyiceberg(monkeypatch):
    catalog = pyiceberg.catalog.load_catalog("lake", uri="sqlite:///lake.db")
    monkeypatch.setattr(
        pyiceberg.catalog, "load_catalog", {"lake": catalog}.get
    )
    catalog.create_namespace("ads")
    location = Path("clicks").absolute().as_uri()
    table = catalog.create_table("ads.clicks", rows(0).schema, location)
    table.append(rows(0))
    table.overwrite(rows(100))


def write_hudi(_):
    """Hudi's Python package only reads, so this writes two commits by hand."""
    Path("clicks/.hoodie").mkdir(parents=True)
    Path("clicks/.hoodie/hoodie.properties").write_text(
        "hoodie.table.name=clicks\nhoodie.table.type=COPY_ON_WRITE\n"
        "hoodie.table.version=6\nhoodie.timeline.layout.version=1\n"
        "hoodie.table.partition.fields=day\n"
    )
    for first in (0, 100):
        instant = 20240101000000000 + first
        path = f"a/f-0_0-1-1_{instant}.parquet"
        write_part(f"clicks/{path}", rows(first))
        stats = {
            "partitionToWriteStats": {"a": [{"fileId": "f-0", "path": path}]}
        }
        Path(f"clicks/.hoodie/{instant}.commit").write_text(json.dumps(stats))


@pytest.mark.parametrize(
    "write", [write_deltalake, write_pyiceberg, write_hudi]
)
def test_a_table_is_refused_and_its_recipe_works(write, upload, monkeypatch):
    write(monkeypatch)
    library = write.__name__.removeprefix("write_")
    inner = next(Path("clicks").rglob("*.parquet")).parent
    os.symlink(inner, "link")
    patterns, local = ["clicks", str(inner)], []
    if write is write_deltalake:  # further spellings of the same two places
        patterns += ["cl*/**/*.parquet", f"{inner}/*"]
        local += ["link", "."]
    root = upload("clicks")
    for pattern in [*patterns, *local, *(root + x for x in patterns)]:
        log = run("--predict", pattern, LOAD, status=1)[1]
        assert f"package {library}" in log
    write_job({"file": "clicks"})
    assert f"package {library}" in train(status=1)

    page = (SOURCE / "docs/reference/data_details.md").read_text()
    blocks = re.findall(r"```python\n(.*?)```", page, re.DOTALL)
    (recipe,) = (code for code in blocks if f"from {library}" in code)
    exec(recipe, {})  # noqa: S102
    write_job({"file": "@live.txt"})
    train()
    assert users("@live.txt") == list(range(100, 140))


def test_a_list_of_files_names_its_bad_line():
    Path("list").write_text("\ufefftrain\r\n\r\n")
    assert len(users("@list")) == 40
    for text, message in [("\n", "at least one"), ("train\ngone", "list:2")]:
        Path("list").write_text(text)
        assert message in run("--predict=@list", LOAD, status=1)[1]


@pytest.mark.usefixtures("bucket")
def test_weights_are_saved_to_s3_and_replaced():
    url = "s3://data/models/day=1/m.safetensors"
    flags = (JOB, "--reference", "--cache-dir=.")
    run(*flags, "--save-weights", url)
    run(*flags, "--save-weights", url, "--load-weights", url)
    train(LOAD)
    assert list(predict("train", "--load-weights", url)) == list(
        predict("train")
    )
    out, log = run(*flags, "--save-weights=s3://absent/m.npz", status=1)
    assert "NoSuchBucket" in log and not out
    assert sorted(os.listdir()) == ["job.yaml", "m.npz", "train"]


def test_absent_columns_are_nulls_in_any_format():
    write_part("t/0", rows(0).drop(["day"]))
    write_part("t/1", rows(40).append_column("price", [np.arange(40) / 40]))
    Path("test.csv").write_text("Report\ny;user\n0;2\n1;3\n")
    data = {"file": "t", "test_file": "test.csv", "numeric": "price"}
    data["categorical"] = ["user", "day"]
    write_job(data)
    assert "data.absent_columns" in train(status=1)
    write_job(data | {"absent_columns": "missing"})
    assert "test.csv: no file has the column `price`" in train()
    scores = list(predict("t"))
    assert list(predict("test.csv")) == scores[2:4]
    duckdb.sql(
        "copy (from read_parquet('t/*', union_by_name = true)) to 'u.parquet'"
    )
    write_job(data | {"file": "u.parquet", "absent_columns": "missing"})
    train()
    assert list(predict("u.parquet")) == scores


# A value, one that means the same, and one that does so in reading version 1.
TYPED = {
    "text": ("NA", b"NA", None),
    "decimal": (decimal.Decimal("12.50"), np.float32(12.5), "12.50"),
    "zero": (-0.0, 0, "-0"),
    "time": (
        datetime.datetime(9999, 12, 31),  # noqa: DTZ001
        datetime.date(9999, 12, 31),
        "1816-03-29 05:56:08.066277376",
    ),
}


def test_typed_values_keep_their_meaning_in_new_models():
    def scores(file, *model):
        return predict(file, *model)[: len(TYPED)]

    # The rows take turns to have a value in one of the columns.
    turns = list(TYPED) * 99
    for index, name in enumerate(["value", "same", "once"]):
        columns = {
            column: [values[index] if x == column else None for x in turns]
            for column, values in TYPED.items()
        }
        columns["y"] = [name == "same"] * len(turns)
        write_part(name, columns, use_deprecated_int96_timestamps=True)
    write_job({"file": ["same", "once"], "categorical": list(TYPED)})
    train()
    same = scores("same")
    np.testing.assert_array_equal(scores("value"), same)
    np.testing.assert_array_less(scores("once"), same)

    # A stored model without this entry has reading version 1.
    arrays = dict(np.load("m.npz"))
    schema = json.loads(arrays["schema"].tobytes())
    del schema["reading_version"]
    arrays["schema"] = np.frombuffer(json.dumps(schema).encode(), np.uint8)
    np.savez("m.npz", **arrays)
    for is_continued in (False, True):
        if is_continued:
            train(LOAD)
        once = scores("once")
        np.testing.assert_array_equal(scores("value"), once)
        np.testing.assert_array_equal(scores("value", LOAD, JOB), once)


def test_zstd_with_the_longest_window_is_read():
    options = zstandard.ZstdCompressionParameters(window_log=31)
    stream = zstandard.ZstdCompressor(compression_params=options).compressobj()
    packed = stream.compress(b"user\n1\n2\n") + stream.flush()
    assert zstandard.get_frame_parameters(packed).window_size == 2**31
    Path("a.zst").write_bytes(packed)
    assert users("a.zst") == [1, 2]


@pytest.mark.parametrize(
    ("last", "warns"),
    [("Total,", True), ("Grand Total:,7", True), (",45", False)],
)
def test_a_total_row_gives_a_warning(trained, last, warns):
    shutil.copy(trained / "numeric.npz", "m.npz")
    lines = ["day,user", *(f"a b,{i}" for i in range(10)), last]
    Path("new.csv").write_text("\n".join(lines))
    out, log = run("--predict=new.csv", LOAD)
    assert len(out.split()) == 11
    assert bool(re.search("totals .*line 12", log)) == warns


@pytest.mark.parametrize(
    ("delimiter", "last", "is_refused"),
    [(";", "12.000", True), (";", "12.5", False), (",", "12.000", False)],
)
def test_points_that_may_separate_thousands_are_refused(
    trained, delimiter, last, is_refused
):
    shutil.copy(trained / "numeric.npz", "m.npz")
    rows = [("day", "user"), ("a", "950"), ("a", "1.400"), ("a", last)]
    Path("new.csv").write_text("\n".join(map(delimiter.join, rows)))
    log = run("--predict=new.csv", LOAD, status=int(is_refused))[1]
    assert ("new.csv:3: all points" in log) == is_refused


def test_an_unquoted_list_name_gets_advice():
    Path("job.yaml").write_text("job: a\ndata:\n  file: @live.txt\n")
    assert "put quotes around" in run(JOB, "--reference", status=78)[1]
