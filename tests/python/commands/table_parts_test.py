"""Imports of consecutive parts, by `paramo table import` and from Python."""

import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
from support.local_cluster import PatientCluster
from support.snapshots import cli, cli_error, command, rows, table_names

import paramo
from paramo import _core
from paramo.internal import Link

safe_numpy = pytest.importorskip("safetensors.numpy")

VALUES = np.random.default_rng(0).standard_normal((34, 4), np.float32)
PARTS = np.array_split(VALUES, 12)
NUMBERED = dict(enumerate(VALUES.tolist()))
PATTERN = "*.shard_*.weight"


@pytest.fixture(scope="session")
def local(local_faults):
    """No test of this file depends on replication."""
    with PatientCluster(servers=1, shards=2, faults=local_faults) as local:
        yield local


def shard(number):
    return f"layers.1.ngram_embedding.shard_{number}.weight"


def save_checkpoint(folder, changes=None):
    """Spreads the parts over three of four files, as Transformers names them.

    `changes` replaces or adds arrays, and None removes one.
    """
    arrays = {shard(i): x for i, x in enumerate(PARTS)} | (changes or {})
    names = [name for name, array in arrays.items() if array is not None]
    paths = []
    for i, chosen in enumerate([names[8:], [], names[:3], names[3:8]]):
        paths.append(folder / f"model-{i + 1:05}-of-00004.safetensors")
        other = {f"layers.{i}.mlp.weight": np.ones((3, 4), np.float32)}
        safe_numpy.save_file(other | {x: arrays[x] for x in chosen}, paths[-1])
    return paths


def save_files(folder, template="rows, part {}.npy", first=0):
    for i, part in enumerate(PARTS):
        np.save(folder / template.format(first + i), part)
    return sorted(folder.iterdir())


def import_parts(cluster, table, parts):
    named = [(str(path), array) for path, array in parts]
    return _core.import_parts(Link(cluster).native, table._core, named)


def numbered_files(folder):
    save_files(folder, "{}.npy")
    return [(folder / f"{i}.npy", "values") for i in range(len(PARTS))]


def is_marked(cluster, table):
    return f"{table.name}.unfinished-write" in table_names(cluster)


def test_a_pattern_orders_the_arrays_of_a_checkpoint(cluster, name, tmp_path):
    paths = save_checkpoint(tmp_path)
    result = cli(cluster, "table", "import", name, *paths, "--array", PATTERN)
    assert (result["rows"], result["parts"]) == (34, 12)
    assert rows(cluster.table(name)) == NUMBERED


@pytest.mark.parametrize(
    ("template", "first"), [("rows, part {}.npy", 0), ("w-{}-of-12.npy", 1)]
)
def test_files_follow_their_numbers(cluster, table, tmp_path, template, first):
    paths = save_files(tmp_path, template, first)
    cli(cluster, "table", "import", table.name, *paths)
    assert rows(table) == NUMBERED
    assert not is_marked(cluster, table)


def test_parts_may_differ_in_type_and_exceed_a_batch(cluster, name, tmp_path):
    values = np.random.default_rng(1).standard_normal((9000, 301), np.float32)
    parts = [values[:8000], values[:0], values[8000:].astype(np.float16)]
    path = tmp_path / "model.safetensors"
    safe_numpy.save_file({shard(i): x for i, x in enumerate(parts)}, path)
    cli(cluster, "table", "import", name, path, "--array", PATTERN)
    pulled = cluster.table(name).pull(np.arange(9000))
    assert np.array_equal(pulled, np.concatenate(parts))


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({shard(0): None}, "part 0 is missing"),
        ({shard(7): None}, "part 7 is missing"),
        ({shard("07"): PARTS[7]}, "have the same number"),
        ({shard(0).replace("1", "5"): PARTS[0]}, "differ in one number only"),
        ({shard(11): np.ones((2, 5), np.float32)}, "has another width"),
        ({shard(11): np.ones((2, 2, 2), np.float32)}, "shape [rows, dim]"),
        ({shard(11): np.ones((2, 4), bool)}, "unsupported element type"),
        ({shard(11): np.full((2, 4), np.nan)}, "00001-of-00004.safetensors: `"),
        ({"keys": np.arange(3)}, "import arrays with keys one at a time"),
        ({"item_ids": np.arange(3)}, "may hold the keys"),
    ],
)
def test_bad_parts_change_nothing(cluster, table, tmp_path, changes, message):
    paths = save_checkpoint(tmp_path, changes)
    arguments = "table", "import", table.name, *paths, "--array", PATTERN
    assert message in cli_error(cluster, *arguments)
    assert rows(table) == {}
    assert not is_marked(cluster, table)


def test_a_wrong_selection_creates_no_table(cluster, name, tmp_path):
    def refusal(*arguments):
        return cli_error(cluster, "table", "import", name, *arguments)

    paths = save_checkpoint(tmp_path)
    # The first file has the last parts, so no gap shows that it is missing.
    assert "only 3 of the 4 files" in refusal(*paths[1:], "--array", PATTERN)
    assert "occurs twice" in refusal(*paths, paths[0], "--array", PATTERN)
    assert "matches no array" in refusal(*paths, "--array", "shard_*")
    assert "matches only `" in refusal(*paths, "--array", "*shard_3*")
    assert "choose the values with --array" in refusal(*paths)
    np.savez(tmp_path / "0.npz", b=VALUES)
    np.savez(tmp_path / "1.npz", a=VALUES)
    assert "have different names" in refusal(*tmp_path.glob("*.npz"))
    paths[2].write_bytes(paths[2].read_bytes()[:-1])
    assert f"{paths[2]}: the file is truncated" in refusal(
        *paths, "--array", PATTERN
    )
    assert name not in table_names(cluster)


def test_parts_do_not_go_into_a_dense_tensor(cluster, name, tmp_path):
    cluster.dense(name, {"w": PARTS[0]})
    assert "first of several parts" in cli_error(
        cluster, "table", "import", f"{name}.w", *save_files(tmp_path)
    )


def test_a_killed_import_is_noticed_and_can_be_repeated(
    cluster, table, local_faults, tmp_path
):
    arguments = "table", "import", table.name, *save_files(tmp_path)
    with (
        local_faults.hold("server.push.received", allowed=2) as hold,
        subprocess.Popen(
            command(*arguments, "--address", cluster.address)
        ) as importer,
    ):
        try:
            hold.wait()
        finally:
            importer.kill()
    assert is_marked(cluster, table)
    assert len(rows(table)) < len(VALUES)
    cli(cluster, *arguments)
    assert not is_marked(cluster, table)
    assert rows(table) == NUMBERED


def test_python_imports_parts_in_the_given_order(cluster, table, tmp_path):
    assert import_parts(cluster, table, numbered_files(tmp_path)[::-1]) == 34
    expected = np.concatenate(PARTS[::-1])
    assert rows(table) == dict(enumerate(expected.tolist()))
    assert is_marked(cluster, table)  # until the run has uploaded all tables


def test_python_checks_the_headers_first(cluster, table, tmp_path):
    parts = numbered_files(tmp_path)
    np.save(wide := tmp_path / "wide.npy", np.ones((2, 5)))
    for bad, error, message in [
        ([], paramo.InvalidArgument, "no parts"),
        ([*parts, parts[0]], paramo.InvalidArgument, "given twice"),
        ([*parts, (wide, "values")], paramo.InvalidArgument, "another width"),
        ([(wide, "values")], paramo.InvalidArgument, "table of dim 5"),
        ([*parts, (wide, "w")], paramo.NotFound, "has no array `w`"),
        ([*parts, (tmp_path / "absent", "w")], paramo.NotFound, "absent"),
    ]:
        with pytest.raises(error, match=message):
            import_parts(cluster, table, bad)
    assert rows(table) == {}
    assert not is_marked(cluster, table)


def test_a_nan_stops_python_and_leaves_the_mark(cluster, table, tmp_path):
    parts = numbered_files(tmp_path)
    np.save(parts[1][0], PARTS[1] * np.nan)
    with pytest.raises(paramo.InvalidArgument, match="key 3 has a NaN"):
        import_parts(cluster, table, parts)
    assert is_marked(cluster, table)


def test_ctrl_c_stops_python(cluster, table, local_faults, tmp_path):
    parts = numbered_files(tmp_path)

    def interrupt():
        with hold:
            hold.wait()
            signal.raise_signal(signal.SIGINT)

    # A test runner in the background may have inherited SIG_IGN.
    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    hold = local_faults.hold("server.push.received")
    try:
        with ThreadPoolExecutor() as pool, pytest.raises(KeyboardInterrupt):
            pool.submit(interrupt)
            import_parts(cluster, table, parts)
    finally:
        signal.signal(signal.SIGINT, previous)
    assert is_marked(cluster, table)
    assert len(rows(table)) < len(VALUES)
    import_parts(cluster, table, parts)
    assert rows(table) == NUMBERED
