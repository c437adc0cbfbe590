"""paramo-worker on Parquet files from pyarrow and pandas, and feature_key."""

import datetime
import decimal
import json
import os
import shutil
import subprocess
import uuid
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from support.dockerfile import BUILD, Image
from support.waiting import TIMEOUT

import paramo
from paramo.local import binary

if not (BUILD / "bin/libparamo_parquet.so").exists():
    pytest.skip("the build has no Parquet module", allow_module_level=True)
pd = pytest.importorskip("pandas")
pa = pytest.importorskip("pyarrow")
pq = pytest.importorskip("pyarrow.parquet")

N = 600
RANDOM = np.random.default_rng(1)
ITEM = RANDOM.integers(12, size=N)
PRICE = RANDOM.integers(100, size=N) / 10
LABEL = (ITEM % 2 * 3 + PRICE / 5 + RANDOM.normal(size=N) > 2.5).astype(int)
BASE = {"y": LABEL, "item": ITEM, "price": PRICE}
COLUMNS = {"label": "y", "numeric": ["price"], "categorical": ["item"]}
NOON = datetime.datetime(2024, 2, 29, 12)  # noqa: DTZ001


@pytest.fixture(autouse=True)
def in_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def write_job(file: Any, kind: str = "deepfm", **keys: Any) -> None:
    data = {"format": "csv" if "csv" in file else "parquet", "file": file,
            "global_batch": 64, "partition": "contiguous"}
    Path("job.yaml").write_text(json.dumps({
        "job": "items", "epochs": 2, "workers": 1,
        "data": data | COLUMNS | keys, "model": {"kind": kind},
        "optimizer": {"rule": "adagrad", "lr": 0.1}}))


def run(*flags: str, status: int = 0, program: Any = None) -> Any:
    done = subprocess.run(
        [program or binary("paramo-worker"), "--job", "job.yaml", *flags],
        capture_output=True, text=True, timeout=TIMEOUT, check=False)
    assert done.returncode == status, done.stderr
    return done


def train(file: Any, **keys: Any) -> dict[str, bytes]:
    """Returns the keys and weights of the model."""
    write_job(file, **keys)
    run("--reference", "--save-weights", "w.npz")
    with np.load("w.npz") as saved:
        return {name: saved[name].tobytes() for name in saved
                if name not in ("schema", "history")}


def refusal(file: str, **keys: Any) -> str:
    write_job(file, **keys)
    return str(run("--reference", status=1).stderr)


def cycle(values: list[Any], kind: Any = None) -> Any:
    """A column in which `values` and null depend on the item."""
    values = [*values, None]
    return pa.array([values[i % len(values)] for i in ITEM], kind)


def typed_columns() -> dict[str, Any]:
    times = [NOON, NOON + datetime.timedelta(seconds=1.25)]
    words = ["a", " b ", "é,\"c\"", "NA"]
    return {
        "string": cycle(words),
        "large": cycle(words, pa.large_string()),
        "view": cycle(words, pa.string_view()),
        "dictionary": cycle(words).dictionary_encode(),
        "int8": cycle([-128, 7], pa.int8()),
        "uint64": cycle([2**64 - 1, 0], pa.uint64()),
        "float_id": cycle([123.0, 1e5, 1e17, float("nan")]),
        "double": cycle([0.1, 1e-4, 1e-5, -2.5]),
        "bool": cycle([True, False]),
        "decimal": cycle([decimal.Decimal("12.50"), decimal.Decimal("-3.00")]),
        "fine": cycle([decimal.Decimal(x) for x in
                       ("0", "1e-9", "100", "12345678901234567.5")]),
        "date": cycle([NOON.date()]),
        "timestamp": cycle(times),
        "zoned": cycle(times, pa.timestamp("ms", "Asia/Tokyo")),
        "uuid": cycle([uuid.UUID(int=5).bytes], pa.binary(16)).cast(pa.uuid()),
        "null": pa.nulls(N),
    }


@pytest.mark.parametrize("options", [
    {}, {"row_group_size": 70, "use_dictionary": False, "compression": "zstd",
         "data_page_version": "2.0"}])
def test_every_type_gives_the_keys_of_feature_key(options: Any) -> None:
    columns = typed_columns()
    pq.write_table(pa.table(BASE | columns), "t", **options)
    model = train("t", categorical=list(columns))
    expected = {paramo.feature_key("price")} | {
        paramo.feature_key(name, value, typed=True)
        for name, column in columns.items() for value in column.to_pylist()}
    [keys] = [v for name, v in model.items()
              if "weight" in name and "key" in name]
    assert set(np.frombuffer(keys, np.uint64).tolist()) == expected


def test_pandas_writes_the_same_table_as_parquet_and_as_csv() -> None:
    frame = pd.DataFrame(BASE | {
        "c_user": [None if i % 7 == 0 else 10**6 * i for i in ITEM],  # floats
        "c_kind": pd.Categorical([["x", "y", None][i % 3] for i in ITEM]),
        "c_new": ITEM > 5,
        "c_time": [NOON + datetime.timedelta(hours=int(i)) for i in ITEM],
        "n_count": pd.array([i or None for i in ITEM], "Int64"),
        "n_flag": ITEM > 3,
        "n_half": (ITEM / 4).astype(np.float16),
        "n_cost": [decimal.Decimal(int(i)) / 4 for i in ITEM],
        "n_text": [str(i / 8) for i in ITEM],
        "w": ITEM / 4,
        "tags": [None if i == 0 else ["b", "a", None, "b", "c"][:i % 6]
                 for i in ITEM]}, index=RANDOM.permutation(N))
    frame.to_parquet("lists", row_group_size=100)
    frame["tags"] = ["|".join(filter(None, tags or [])) for tags in frame.tags]
    frame.to_parquet("joined")
    frame.astype({"c_user": "Int64"}).to_csv("t.csv")
    keys = {"numeric": ["n_*", "price"], "categorical": "*",
            "multi_valued": "tags", "weight": "w"}
    expected = train("t.csv", **keys)
    assert train("lists", **keys) == expected
    assert train("joined", **keys) == expected


def test_a_row_group_of_several_batches() -> None:
    # The dictionary of `long` overflows into plain pages.
    rows = np.arange(70_000)
    frame = pd.DataFrame({
        "y": rows % 3 == 0, "price": rows % 5, "item": rows % 20_000,
        "long": [f"{i % 30_000:060}" for i in rows],
        "tags": [[i % 3, 7][:i % 3] for i in rows]})
    frame.to_parquet("t")
    frame["tags"] = ["|".join(map(str, tags)) for tags in frame.tags]
    frame.to_csv("t.csv")
    keys = {"kind": "logistic", "categorical": ["item", "long"],
            "multi_valued": "tags", "global_batch": 8192}
    assert train("t", **keys) == train("t.csv", **keys)


def test_partitions_are_columns_and_ids_stand_beside_scores() -> None:
    frame = pd.DataFrame(BASE | {
        "id": np.arange(N),
        "city": [["A/B %", "São Paulo", None][i % 3] for i in ITEM]})
    frame.to_parquet("parts", partition_cols=["y", "city"])
    Path("parts/_SUCCESS").touch()
    frame = frame.sort_values(["y", "city", "id"])
    frame.to_csv("t.csv")
    keys = {"categorical": ["item", "city"], "id": "id"}
    assert train("t.csv", **keys) == train("parts", **keys)
    frame.drop(columns="y").to_parquet("new")
    frame.drop(columns="y").to_csv("new.csv")
    lines, from_csv = (
        run("--predict", file, "--load-weights", "w.npz").stdout.split("\n")
        for file in ("new", "new.csv"))
    assert lines == from_csv
    ids = [line.replace(",", " ").split()[0] for line in lines[-N - 1:-1]]
    assert ids == list(map(str, frame.id))


@pytest.mark.parametrize("role", ["categorical", "numeric"])
def test_dates_carry_between_formats_and_folder_names(role: str) -> None:
    frame = pd.DataFrame(BASE).sort_values("item")
    frame["day"] = pd.Timestamp(2024, 1, 1) + pd.to_timedelta(frame.item, "D")
    frame.to_parquet("t", index=False)
    frame.to_parquet("parts", partition_cols=["day"], index=False)
    frame.to_csv("t.csv", index=False)
    for day, part in frame.groupby("day"):
        folder = Path(f"csv/day={day:%Y-%m-%d}")
        folder.mkdir(parents=True)
        part.drop(columns="day").to_csv(folder / "0.csv", index=False)
    keys = {role: "da*", "scaling": "standard", "kind": "logistic"}
    keys["test_file"] = "t"  # equal rows are held out by their place in a file
    model = train("t", **keys)
    for file in ("parts", "t.csv", "csv"):
        assert train(file, **keys) == model, file


def test_a_type_that_arrow_lacks_is_not_called_damage() -> None:
    # Written by polars, with a column of type Int128.
    file = Path(__file__).parents[2] / "fuzz/corpus/parquet/int128"
    assert "Arrow does not support a type" in refusal(str(file))


def test_a_list_of_files_may_have_an_empty_one() -> None:
    table = pa.table(BASE)
    for name, part in {"b": table[:200], "e": table[:0], "a": table[200:],
                       "all": table}.items():
        pq.write_table(part, name)
    assert train(["b", "e", "a"]) == train("all")


@pytest.mark.parametrize(("column", "keys", "message"), [
    ([1] * N, {"numeric": "z"}, "no column `z`; its columns are y, item, p"),
    ([[1]] * N, {"categorical": "x"}, "only data.multi_valued takes lists"),
    ([{"a": 1}] * N, {"categorical": "x"}, "has the type struct<a: int64>"),
    ([1] * 450 + [None] * 150, {"label": "x"}, "row 451: the label is missing"),
    ([1e300] * N, {"numeric": "x"}, "row 1: 1e+300 in column `x` is not a"),
    (["one"] * N, {"numeric": "x"}, "`one` in column `x` is not a finite"),
    (["5/1/2024"] * N, {"numeric": "x"}, "`x` is a date that is ambiguous"),
    ([-1] * N, {"weight": "x"}, "-1 in column `x` is not a finite weight"),
    ([1] * N, {"numeric": "q*"}, "the pattern `q*` matches no column"),
])
def test_a_bad_column_is_named(column: Any, keys: Any, message: str) -> None:
    pq.write_table(pa.table(BASE | {"x": column}), "t", row_group_size=100)
    assert message in refusal("t", **keys)


def test_damage_is_reported_and_only_in_the_named_columns() -> None:
    pq.write_table(pa.table(BASE | {"x": ITEM}), "t", row_group_size=300,
                   write_page_checksum=True)
    whole, model = Path("t").read_bytes(), train("t")
    chunk = pq.read_metadata("t").row_group(1).column(3)
    at = chunk.dictionary_page_offset + chunk.total_compressed_size - 1
    Path("t").write_bytes(whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1:])
    assert train("t") == model
    assert "t: row group 2 of 2 is damaged" in refusal("t", numeric="x")
    for content, message in [(whole[:-100], "damaged or incomplete"),
                             (b"y,item\n1,2\n", "not a Parquet file"),
                             (b"", "is empty")]:
        Path("t").write_bytes(content)
        assert message in refusal("t")


def test_the_module_is_optional_and_installs(tmp_path: Path) -> None:
    pq.write_table(pa.table(BASE), "t")
    write_job("t")
    Path("bin").mkdir()
    worker = shutil.copy(binary("paramo-worker"), tmp_path / "bin")
    error = run("--reference", status=1, program=worker).stderr
    assert "-DPARAMO_PARQUET=ON" in error
    subprocess.run(["cmake", "--install", BUILD, "--prefix", tmp_path,
                    "--component", "parquet"], check=True)
    run("--reference", program=worker)


@pytest.mark.skipif(os.geteuid() != 0 or not shutil.which("busybox"),
                    reason="an image needs root and busybox")
def test_the_image_with_the_module_trains(tmp_path: Path) -> None:
    image = Image(tmp_path, parquet=True)
    pq.write_table(pa.table(BASE), image.rootfs / "tmp/t")
    write_job("/tmp/t")
    shutil.copy("job.yaml", image.rootfs)
    # The chroot has no /proc, through which the worker finds its directory.
    image.env["LD_LIBRARY_PATH"] = "/usr/bin"
    assert "held_out_auc" in image.run(
        "paramo-worker", "--job", "/job.yaml", "--reference", "--json", "-")
    shutil.rmtree(image.rootfs)


def test_feature_key_finds_an_item_and_its_neighbours(
        address: str, cluster: paramo.Cluster) -> None:
    pq.write_table(pa.table(BASE), "t")
    write_job("t")
    run("--address", address)
    keys = [paramo.feature_key("item", item) for item in range(12)]
    rows = cluster.table("items.key_rows").pull(keys)
    vectors, weights = rows[:, :-1], rows[:, -1]
    assert weights[1::2].min() > weights[::2].max()  # odd items are liked

    cosines = vectors @ vectors[3] / np.linalg.norm(vectors, axis=1)
    nearest = [str(item) for item in np.argsort(-cosines)]
    Path("names").write_text("\n".join(nearest))
    printed = subprocess.check_output(
        [binary("paramo"), "table", "neighbours", "items.key_rows", "3",
         "--column", "item", "--names", "names", "--k", "20",
         "--address", address], text=True)
    assert [line.split()[1] for line in printed.splitlines()[1:]] == nearest[1:]


def test_feature_key_has_the_version_of_released_models() -> None:
    key = paramo.feature_key
    assert key("a", 5.0) == key("a", np.int8(5)) == key("a", b"5", version=1)
    assert key("a", 5.0, version=1) != key("a", 5)
    assert key("a", None) == key("a", pd.NaT) == key("a", pd.NA) != key("a")
    with pytest.raises(TypeError, match="one value"):
        key("a", [1, 2])
    with pytest.raises(ValueError, match="1 or 2"):
        key("a", 1, version=3)
