"""`paramo table import` of quantized tables, against PyTorch's conversions, and
of rows for a model's embedding."""

import numpy as np
import paramo
import pytest
from support.local_cluster import PatientCluster
from support.snapshots import cli, cli_error, rows, table_names

torch = pytest.importorskip("torch")
safe_torch = pytest.importorskip("safetensors.torch")

import paramo.torch  # noqa: E402

E4M3, E5M2 = torch.float8_e4m3fn, torch.float8_e5m2
E8M0 = torch.float8_e8m0fnu
ONE = torch.ones(1)


@pytest.fixture(scope="session")
def local(local_faults):
    """No test of this file depends on replication."""
    with PatientCluster(servers=1, shards=2, faults=local_faults) as local:
        yield local


def values(dtype, count=16, dim=12):
    return torch.randint(-127, 128, (count, dim)).float().to(dtype)


def expand(scale, like):
    """Returns the scale of each value."""
    grid = scale.float().reshape(len(scale) if scale.ndim else 1, -1)
    for axis in 0, 1:
        size = like.shape[axis] // grid.shape[axis]
        grid = grid.repeat_interleave(size, axis)
    return grid


def save(folder, *files):
    paths = [
        folder / f"model-{i + 1}-of-{len(files)}.safetensors"
        for i in range(len(files))
    ]
    for path, tensors in zip(paths, files, strict=True):
        safe_torch.save_file({k: x.clone() for k, x in tensors.items()}, path)
    return paths


def assert_imports(cluster, name, expected, *arguments):
    cli(cluster, "table", "import", name, *arguments)
    pulled = cluster.table(name).pull(np.arange(len(expected)))
    np.testing.assert_array_equal(pulled, expected)


@pytest.mark.parametrize("dtype", [E4M3, E5M2, torch.int8])
def test_every_finite_byte_converts_exactly(cluster, name, tmp_path, dtype):
    every = torch.arange(256, dtype=torch.uint8).view(dtype)
    finite = every[every.float().isfinite()].reshape(2, -1)
    paths = save(tmp_path, {"values": finite, "scale": ONE})
    assert_imports(cluster, name, finite.float(), *paths)


@pytest.mark.parametrize("dtype", [E8M0, torch.uint8])
def test_every_exponent_converts_exactly(cluster, name, tmp_path, dtype):
    every = torch.arange(255, dtype=torch.uint8)[:, None]
    ones = torch.ones(255, 1).to(E4M3)
    paths = save(tmp_path, {"values": ones, "scale": every.view(dtype)})
    assert_imports(cluster, name, every.view(E8M0).float(), *paths)


@pytest.mark.parametrize(
    ("dtype", "array", "scale", "shape"),
    [
        (E4M3, "e.weight", "e.weight_scale", ()),
        (E4M3, "e.weight", "e.weight_scale_inv", (4, 3)),
        (E5M2, "e.weight", "e.qscale_weight", (1, 12)),
        (torch.int8, "e.weight", "e.scale", (16,)),
        (torch.int8, "e.embedding_quantized", "e.embedding_scale", (16, 2 * 3)),
    ],
)
def test_a_scale_may_be_in_another_file(
    cluster, name, tmp_path, dtype, array, scale, shape
):
    stored, scales = values(dtype), torch.rand(shape).bfloat16()
    other = {"mlp.weight": values(dtype), "mlp.weight_scale": ONE}
    paths = save(tmp_path, {scale: scales} | other, {array: stored})
    expected = stored.float() * expand(scales, stored)
    error = cli_error(cluster, "table", "import", name, paths[1])
    assert "give all files of the checkpoint" in error
    assert_imports(cluster, name, expected, *paths, "--array", array)


@pytest.mark.parametrize("shape", [(1,), (9216, 1), (9216, 7), (72, 1)])
def test_parts_share_a_scale(cluster, name, tmp_path, shape):
    """The parts end within a block, and the reads within a row."""
    stored, scales = values(E4M3, 9216, 7 * 2), torch.rand(shape)
    parts = stored.split([5000, 0, 4216])
    named = {f"e.shard_{i}.weight": x for i, x in enumerate(parts)}
    paths = save(tmp_path, named, {"e.weight_scale": scales})
    expected = stored.float() * expand(scales, stored)
    assert_imports(cluster, name, expected, *paths, "--array", "*.weight")
    one = "table", "import", name, *paths, "--array", "e.shard_0.weight"
    assert "does not know" in cli_error(cluster, *one)


@pytest.mark.parametrize("has_pattern", [False, True])
def test_each_part_has_its_own_scale(cluster, name, tmp_path, has_pattern):
    stored = values(torch.int8)
    files = []
    for i in range(2):
        module = f"e.shard_{i}." if has_pattern else ""
        scales = torch.arange(16.0) + i  # whole numbers, but no keys
        files.append({f"{module}w": stored, f"{module}w_scale": scales})
    expected = torch.cat(
        [stored * (torch.arange(16.0)[:, None] + i) for i in (0, 1)]
    )
    array = "*.w" if has_pattern else "w"
    paths = save(tmp_path, *files)
    assert_imports(cluster, name, expected, *paths, "--array", array)


def test_scaled_rows_may_have_keys_and_words(cluster, name, tmp_path):
    np.savez_compressed(
        path := tmp_path / "rows.npz",
        keys=[70, 3],
        values=np.int8([[1, 2, -3], [4, 5, 6]]),
        scales=[0.5, 0.25],
        words=["a", "b"],
    )
    cli(cluster, "table", "import", name, path)
    assert rows(cluster.table(name)) == {70: [0.5, 1, -1.5], 3: [1, 1.25, 1.5]}


FP8, INT8 = values(E4M3), values(torch.int8)
NAN = torch.full((16, 12), 0xFF, dtype=torch.uint8).view(E4M3)


@pytest.mark.parametrize(
    ("stored", "others", "message"),
    [
        (FP8, {}, "no scale such as `e.weight_scale`"),
        (INT8, {"SCB": torch.rand(16)}, "no scale"),
        (INT8, {"weight.absmax": ONE}, "comes with `e.weight.absmax`"),
        (INT8, {"scale": ONE, "weight_zero_point": ONE}, "comes with"),
        (INT8, {"scale": ONE, "biases": ONE}, "comes with `e.biases`"),
        (FP8, {"scale": ONE, "weight_scale": ONE}, "two scales"),
        (INT8, {"weight_scale_inv": ONE}, "does not know"),  # packed FP4
        (INT8, {"scale": ONE.to(E8M0)}, "does not know"),  # packed FP4
        (INT8.byte(), {"weight_scale": ONE}, "does not know"),
        (INT8.int(), {"scales": ONE}, "does not know"),
        (INT8.float(), {"weight_scale": ONE}, "does not know"),
        (FP8, {"weight_scale": ONE.to(E4M3)}, "does not know"),
        (FP8, {"scale": torch.ones(12)}, "equal blocks"),
        (FP8[:12], {"scale": torch.ones(12)}, "equal blocks"),
        (FP8, {"scale": torch.ones(3, 1)}, "equal blocks"),
        (FP8, {"scale": torch.ones(16, 2)}, "equal blocks"),  # 6 + 6, or 8 + 4
        (FP8, {"scale": torch.ones(0, 1)}, "equal blocks"),
        (FP8, {"scale": ONE * torch.inf}, "as float32"),
        (NAN, {"scale": ONE}, "row 0 that is nan"),
        (
            values(torch.float8_e4m3fnuz),
            {"scale": ONE},
            "multiply it by any scale",
        ),
    ],
)
def test_an_unknown_layout_creates_no_table(
    cluster, name, tmp_path, stored, others, message
):
    tensors = {f"e.{k}": x for k, x in ({"weight": stored} | others).items()}
    arguments = *save(tmp_path, tensors), "--array", "e.weight"
    assert message in cli_error(cluster, "table", "import", name, *arguments)
    assert name not in table_names(cluster)


def test_keys_must_fit_the_embedding_of_a_model(cluster, name, tmp_path):
    def start(size, **options):
        model = torch.nn.Sequential(torch.nn.Embedding(size, 4))
        plain = torch.optim.SGD(model.parameters(), 0.1)
        paramo.torch.distribute(
            model, plain, cluster, name=name, **options
        ).close()

    start(5)
    table = cluster.table(f"{name}.rows.0")
    before = rows(table)
    command = "table", "import", table.name
    np.savez(keyed := tmp_path / "a.npz", keys=[5, 1], values=np.ones((2, 4)))
    np.save(numbered := tmp_path / "b.npy", np.ones((6, 4)))
    for path in keyed, numbered:
        error = cli_error(cluster, *command, path)
        assert f"key 5 is beyond 0.weight of model {name}" in error
    assert rows(table) == before
    assert f"{table.name}.unfinished-write" not in table_names(cluster)
    start(6, existing="resume")
    cli(cluster, *command, numbered)
    assert rows(table) == {key: [1] * 4 for key in range(6)}
