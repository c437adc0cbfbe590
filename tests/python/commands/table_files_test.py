"""`paramo table import` and `export` against NumPy, PyTorch and safetensors."""

import gzip
import pickle
import zipfile

import numpy as np
import paramo
import pytest
from support.combinations import covering
from support.local_cluster import PatientCluster
from support.snapshots import cli, cli_error, rows, table_names, train

torch = pytest.importorskip("torch")
safe_numpy = pytest.importorskip("safetensors.numpy")
safe_torch = pytest.importorskip("safetensors.torch")

VALUES = np.arange(-6, 6, dtype=np.float32).reshape(3, 4)
KEYS = np.array([70, 3, 100])


def npz(save=np.savez, **arrays):
    return lambda file: save(file, **arrays)


def npy(array, version=None):
    return lambda file: np.lib.format.write_array(file, array, version)


def safetensors(**tensors):
    return lambda file: file.write(safe_torch.save(
        {name: torch.as_tensor(value) for name, value in tensors.items()},
        metadata={"format": "pt"}))


def zipped_on_a_mac(file):
    with zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED) as archive:
        with archive.open("model/größe.npy", "w") as member:
            np.save(member, VALUES)
        archive.writestr("__MACOSX/model/._größe.npy", "resource fork")
        archive.writestr("model/README.txt", "notes")


def load(path):
    if path.suffix == ".safetensors":
        return safe_numpy.load_file(path)
    with np.load(path) as file:
        return dict(file)


@pytest.fixture(scope="session")
def local(local_faults):
    """No test of this file depends on replication."""
    with PatientCluster(servers=1, shards=4, faults=local_faults) as local:
        yield local


@pytest.fixture
def saved(tmp_path):
    def save(writer):
        path = tmp_path / "my model (1).bin"
        with path.open("wb") as file:
            writer(file)
        return path
    return save


NUMBERED = {
    "positional": lambda file: np.savez(file, VALUES),
    "compressed": npz(np.savez_compressed, embedding=VALUES),
    "with words and settings": npz(vectors=VALUES, words=["a", "b", "c"],
                                   config={"dim": 4}, lr=0.1, epoch=3),
    "with a bias and a mask": npz(values=VALUES, bias=[0.5, 1, 2],
                                  scale=np.ones(3), mask=KEYS > 5),
    "with special ids": npz(w=VALUES, pad_id=0, run_id="a1", shape=[3, 4]),
    "with model buffers": npz(values=VALUES, **{
        "embeddings.position_ids": np.arange(512)[None],
        "attention.key.weight": np.eye(8, dtype="i1"),
        "time_mix_key": np.linspace(0, 1, 16)}),
    "Fortran order": npz(w=np.asfortranarray(VALUES)),
    "zipped by hand": zipped_on_a_mac,
    "npy version 2": npy(VALUES, (2, 0)),
    "npy version 3": npy(VALUES, (3, 0)),
    **{dtype: npy(VALUES.astype(dtype))
       for dtype in ("<f2", "<f8", ">f4", ">f8", "i1", "<i8")},
    **{str(dtype): safetensors(weight=torch.tensor(VALUES, dtype=dtype))
       for dtype in (torch.bfloat16, torch.half, torch.float, torch.double)},
}


@pytest.mark.parametrize("form", NUMBERED)
def test_rows_without_keys_are_numbered(cluster, name, saved, form):
    result = cli(cluster, "table", "import", name, saved(NUMBERED[form]))
    assert (result["rows"], result["created"]) == (3, True)
    assert rows(cluster.table(name)) == dict(enumerate(VALUES.tolist()))


@pytest.mark.parametrize(("writer", "flags"), [
    (npz(keys=KEYS.astype(">i4"), values=VALUES), []),
    (npz(keys=KEYS.astype("u1")[:, None], weight=VALUES), []),
    (safetensors(keys=KEYS, values=VALUES), []),
    (npz(ids=KEYS, a=VALUES, b=-VALUES), ["--keys", "ids", "--array", "a"]),
])
def test_import_overwrites_only_its_keys(cluster, table, saved, writer, flags):
    train(table, [3, 4])
    expected = rows(table) | dict(zip(KEYS, VALUES.tolist(), strict=True))
    cli(cluster, "table", "import", table.name, saved(writer), *flags)
    assert rows(table) == expected


def test_row_numbers_override_unusable_ids(cluster, name, saved):
    path = saved(npz(ids=KEYS.astype(object), w=VALUES))
    cli(cluster, "table", "import", name, path, "--row-numbers")
    assert rows(cluster.table(name)) == dict(enumerate(VALUES.tolist()))


@pytest.mark.parametrize("deleted", [
    [0, 1, 0], [0, 1, 2], [0, 1, 0, 0], 0, [False, True, False],
    np.uint64([0, 1, 0]), np.uint64([2, 0, 1]), np.uint64([0, 1, 3])])
def test_a_column_named_deleted_deletes_nothing(cluster, table, saved, deleted):
    train(table, [0, 1, 2])
    before = rows(table)
    path = saved(npz(keys=np.uint64(KEYS), values=VALUES, deleted=deleted))
    assert "not clearly a list of keys" in cli_error(
        cluster, "table", "import", table.name, path)
    assert rows(table) == before


@pytest.mark.parametrize("deleted", [np.uint64([0, 1, 2]), [1, 0], []])
def test_a_delta_without_metadata_deletes(cluster, table, saved, deleted):
    train(table, [0, 1, 2])
    path = saved(npz(keys=np.uint64(KEYS), values=VALUES, deleted=deleted))
    cli(cluster, "table", "import", table.name, path)
    assert set(rows(table)) == {0, 1, 2, *KEYS} - set(deleted)


def test_every_finite_float16_converts_exactly(cluster, name, saved):
    halves = np.arange(2**16, dtype=np.uint16).view(np.float16)
    halves = halves[np.isfinite(halves)].reshape(2, -1)
    cli(cluster, "table", "import", name, saved(npy(halves)))
    assert (cluster.table(name).pull([0, 1]).tobytes()
            == halves.astype(np.float32).tobytes())


@pytest.mark.parametrize("suffix", [".npz", ".safetensors"])
@pytest.mark.parametrize("count", [0, 5000])
def test_sparse_round_trip(cluster, name, tmp_path, suffix, count):
    table = cluster.table(name, dim=301, rule=paramo.Adam(), codec="int8")
    keys = np.uint64(2**64 - 1) - np.arange(count, dtype=np.uint64)[::-1]
    train(table, keys)
    path = tmp_path / f"table{suffix}"
    cli(cluster, "table", "export", name, path)
    arrays = load(path)
    assert sorted(arrays) == ["keys", "values"]
    assert np.array_equal(arrays["keys"], keys)
    assert np.array_equal(arrays["values"], table.pull(keys, codec="f32"))
    if suffix == ".safetensors":
        assert np.array_equal(safe_torch.load_file(path)["values"].numpy(),
                              arrays["values"])
    cli(cluster, "table", "import", f"{name}.copy", path)
    assert np.array_equal(cluster.table(f"{name}.copy").pull(keys),
                          arrays["values"])


@covering(suffix=[".npz", ".safetensors"],
          shape=[(7,), (1100, 1001), (5, 30, 41)])
def test_dense_round_trip(cluster, name, saved, tmp_path, suffix, shape):
    value = np.random.default_rng(0).standard_normal(shape, np.float32).T
    cli(cluster, "table", "import", name, saved(npz(value=value)))
    cli(cluster, "table", "export", name, tmp_path / f"w{suffix}")
    assert np.array_equal(load(tmp_path / f"w{suffix}")["value"], value)


@pytest.mark.parametrize(("writer", "message"), [
    (npz(a=VALUES, b=VALUES), "`b` (<f4 [3, 4])"),
    (npz(q=VALUES.astype("i1"), scale=VALUES[:, 0]), "--array NAME"),
    (npz(ids=KEYS, w=VALUES), "--keys NAME"),
    (npz(ids=KEYS.astype(object), w=VALUES), "one integer per row"),
    (npz(sku=KEYS.astype(str), w=VALUES), "one integer per row"),
    (npz(user=KEYS.astype(bytes)[:, None], w=VALUES), "one integer per row"),
    (npz(item=[7, np.nan, 9], values=VALUES), "one integer per row"),
    (npz(item_id=[0.5, 1, 2], values=VALUES), "one integer per row"),
    (npz(item_ids=np.c_[KEYS, KEYS], values=VALUES), "one integer per row"),
    (npz(uuid=np.zeros(3, "V16"), w=VALUES), "one integer per row"),
    (npz(IDs=KEYS[:2], w=VALUES), "one integer per row"),
    (npz(ids={70: 0, 3: 1, 100: 2}, w=VALUES), "one integer per row"),
    (npz(item_ids=KEYS[:2], w=VALUES), "one integer per row"),
    (npz(itemIds=np.arange(99.), values=VALUES), "one integer per row"),
    (npz(sku=KEYS, w=np.ones((4, 4))), "one integer per row"),
    (npz(id_to_row={70: 0}, w=VALUES), "one integer per row"),
    (npz(item2idx={70: 0}, w=VALUES), "one integer per row"),
    (npz(id_map='{"70": 0}', w=VALUES), "one integer per row"),
    (npz(keys=[1, 2], values=VALUES), "one key per row"),
    (npz(keys=[1, 2, 1], values=VALUES), "key 1 occurs more than once"),
    (npz(keys=np.int16([1, -2, 3]), values=VALUES), "negative key -2 in row 1"),
    (npz(keys=[1.0, 2.0, 3.0], values=VALUES), "must be integers"),
    (npz(keys=["a", "b", "c"], values=VALUES), "must be integers"),
    (npz(data=[1.0], indices=[0], indptr=[0, 1]), "SciPy sparse matrix"),
    (npz(), "no arrays"),
    (npy(VALUES.T), "needs an array of shape [rows, 4]"),
    (npy(np.where(VALUES == 5, np.nan, VALUES)), "row 2 that is nan"),
    (npy(np.full((3, 4), 1e300)), "inf as float32"),
    (npy(VALUES.astype(complex)), "unsupported element type"),
    (npy(np.array({"w": VALUES})), "unsupported element type"),
    (lambda file: torch.save({"w": torch.ones(3, 4)}, file), "torch.save"),
    (lambda file: pickle.dump(VALUES, file), "pickle"),
    (lambda file: file.write(gzip.compress(b"x")), "gzip"),
    (lambda file: file.write(b"version https://git-lfs\n"), "git lfs pull"),
    (lambda file: file.write(b'{"weight_map": {}}'), "sharded model"),
    (lambda file: np.savetxt(file, VALUES), "expected a safetensors"),
    (lambda file: None, "is empty"),
])
def test_unusable_file_changes_nothing(cluster, table, saved, writer, message):
    path = saved(writer)
    error = cli_error(cluster, "table", "import", table.name, path)
    assert message in error and str(path) in error
    assert rows(table) == {}


@pytest.mark.parametrize("writer", [npz(w=VALUES), npy(VALUES),
                                    safetensors(w=VALUES)])
@pytest.mark.parametrize("end", [20, -1])
def test_incomplete_download_is_rejected(cluster, name, saved, writer, end):
    path = saved(writer)
    path.write_bytes(path.read_bytes()[:end])
    assert "is truncated" in cli_error(cluster, "table", "import", name, path)
    assert name not in table_names(cluster)


def test_npz_checksum_is_verified(cluster, table, saved):
    path = saved(npz(w=VALUES))
    path.write_bytes(path.read_bytes().replace(VALUES.tobytes(),
                                               (VALUES + 1).tobytes()))
    assert "CRC" in cli_error(cluster, "table", "import", table.name, path)
    assert rows(table) == {}
