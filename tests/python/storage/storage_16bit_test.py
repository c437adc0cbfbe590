"""Tables with f16 and bf16 storage, with PyTorch's types as the oracle."""

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from numpy.testing import assert_array_equal
from numpy.typing import NDArray
from support.fault_points import FaultPoints
from support.local_cluster import PatientCluster
from support.storage_cluster import FAILOVER, StorageCluster

import paramo
from paramo.local import binary

torch = pytest.importorskip("torch")

Floats = NDArray[np.float32]

DTYPES = {"f16": torch.float16, "bf16": torch.bfloat16}
KEYS = np.arange(500)
DIM = 19  # odd, so that rows are padded, and longer than one SIMD vector

each_format = pytest.mark.parametrize("storage", DTYPES)


def nearest(values: Floats, storage: str) -> Floats:
    return np.asarray(torch.from_numpy(values).to(DTYPES[storage]).float())


def neighbours(values: Floats, storage: str) -> tuple[Floats, Floats]:
    """Returns the representable numbers at or below and at or above."""
    bits = torch.arange(-2**15, 2**15).to(torch.int16)
    grid = bits.view(DTYPES[storage]).float().numpy()
    grid = np.unique(grid[np.isfinite(grid)])
    return (grid[np.searchsorted(grid, values, "right") - 1],
            grid[np.searchsorted(grid, values, "left")])


def random_rows(seed: int) -> Floats:
    """Magnitudes range from 1e-7, which is subnormal in f16, to 1e3."""
    rng = np.random.default_rng(seed)
    scales = 10.0 ** rng.integers(-7, 4, (len(KEYS), 1))
    return (rng.standard_normal((len(KEYS), DIM)) * scales).astype(np.float32)


def trained(cluster: paramo.Cluster, name: str, storage: str,
            **options: Any) -> paramo.Table:
    table = cluster.table(name, DIM, rule=paramo.Adagrad(lr=0.1),
                          init=paramo.Normal(1), storage=storage, **options)
    for seed in range(4):
        table.push(KEYS, random_rows(seed))
    return table


def contents(table: paramo.Table) -> dict[str, bytes]:
    rows = table.read(KEYS)
    return {"values": rows.values.tobytes(),
            **{slot: rows.state[slot].tobytes() for slot in table.slots}}


def assert_representable(table: paramo.Table) -> None:
    values = table.pull(KEYS)
    assert values.any()
    assert_array_equal(values, nearest(values, table.storage))


def run(*args: Any,
        program: str = "paramo") -> subprocess.CompletedProcess[str]:
    return subprocess.run([binary(program), *map(str, args)], text=True,
                          capture_output=True, timeout=300, check=False)


def cli(*args: Any) -> Any:
    done = run(*args, "--output=json")
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def refusal(*args: Any, program: str = "paramo") -> str:
    done = run(*args, program=program)
    assert done.returncode != 0, done.stdout
    return done.stderr


def safetensors_header(path: Path) -> Any:
    data = path.read_bytes()
    return json.loads(data[8:8 + int.from_bytes(data[:8], "little")])


@pytest.fixture(scope="module")
def address(local_faults: FaultPoints) -> Iterator[str]:
    """Replicas have a test with a cluster of its own."""
    with PatientCluster(servers=1, shards=4, faults=local_faults) as local:
        yield local.address


@pytest.fixture(scope="module")
def cluster(address: str) -> Iterator[paramo.Cluster]:
    with paramo.connect(address) as cluster:
        yield cluster


@pytest.fixture(autouse=True)
def environment(address: str, tmp_path: Path,
                monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PARAMO_ADDRESS", address)
    monkeypatch.chdir(tmp_path)


@each_format
def test_initial_and_assigned_values_round_to_nearest(
        cluster: paramo.Cluster, name: str, storage: str) -> None:
    table, wide = (
        cluster.table(f"{name}.{one}", DIM, init=paramo.Normal(1), seed=7,
                      storage=one) for one in (storage, "f32"))
    assert_array_equal(table.pull(KEYS), nearest(wide.pull(KEYS), storage))
    table.assign(KEYS, random_rows(0))
    expected = nearest(random_rows(0), storage)
    assert_array_equal(table.pull(KEYS), expected)
    assert_array_equal(table.read(KEYS).values, expected)
    assert sum(len(batch.keys) for batch in table.scan()) == len(KEYS)
    for batch in table.scan():
        assert_array_equal(batch.values, expected[batch.keys])


@each_format
@pytest.mark.parametrize("rule", [paramo.SGD, paramo.Adagrad, paramo.Adam])
def test_an_update_is_a_neighbour_of_the_float32_result(
        cluster: paramo.Cluster, name: str, storage: str, rule: Any) -> None:
    table, wide = (cluster.table(f"{name}.{one}", DIM, rule=rule(lr=0.01),
                                 storage=one) for one in (storage, "f32"))
    table.assign(KEYS, random_rows(9))
    for seed in range(3):
        wide.assign(KEYS, table.pull(KEYS))
        table.push(KEYS, random_rows(seed))
        wide.push(KEYS, random_rows(seed))
        rows, exact = table.read(KEYS), wide.read(KEYS)
        below, above = neighbours(exact.values, storage)
        assert ((rows.values == below) | (rows.values == above)).all()
        assert (rows.values != nearest(exact.values, storage)).any()
        for slot in table.slots:
            assert_array_equal(rows.state[slot], exact.state[slot])


@each_format
@pytest.mark.parametrize("start", [1.5, -1.5])
def test_updates_far_below_half_an_ulp_move_the_mean(
        cluster: paramo.Cluster, name: str, storage: str, start: float) -> None:
    table = cluster.table(name, DIM, rule=paramo.SGD(lr=1), storage=storage,
                          init=paramo.Constant(start), seed=1)
    ulp = torch.finfo(DTYPES[storage]).eps  # between 1 and 2
    for _ in range(128):
        table.push(KEYS, np.full((len(KEYS), DIM), -ulp / 64, np.float32))
    assert_representable(table)
    # Each value moves by Binomial(128, 1/64) ulps: mean 2, deviation 1.4. The
    # mean of 9,500 values has a deviation of 0.014.
    moved = (table.pull(KEYS).astype(np.float64) - start) / ulp
    assert moved.mean() == pytest.approx(2, abs=0.1)
    assert moved.std() == pytest.approx(1.4, abs=0.2)


@each_format
def test_values_beyond_the_range_are_skipped_or_refused(
        cluster: paramo.Cluster, name: str, storage: str) -> None:
    table = cluster.table(name, 2, rule=paramo.SGD(lr=1), storage=storage)
    largest = torch.finfo(DTYPES[storage]).max
    beyond = {"f16": 7e4, "bf16": float(np.finfo(np.float32).max)}[storage]
    table.assign([1, 2], np.array([[largest, 1], [1, 1]], np.float32))
    with pytest.raises(paramo.InvalidArgument):
        table.assign([1], np.array([[0, -beyond]], np.float32))
    table.push([1, 2], np.array([[largest - beyond, 1], [1, 1]], np.float32))
    assert table.pull([1, 2]).tolist() == [[largest, 1], [0, 0]]


def test_replicas_and_replay_round_identically(tmp_path: Path) -> None:
    with StorageCluster(tmp_path, servers=2, shards=2, failure_timeout=FAILOVER,
                        flags=["--flush-interval=100ms"]) as nodes:
        nodes.start()
        with paramo.connect(nodes.address, deadline=120) as cluster:
            variants: list[dict[str, int]] = [
                {}, {"memory_budget": 20_000}, {"admit_after": 3}]
            tables = [trained(cluster, f"{storage}-{i}", storage, **options)
                      for storage in DTYPES
                      for i, options in enumerate(variants)]
            for seed, victims in enumerate([nodes.servers, ["server-1"],
                                            ["server-2"]]):
                nodes.start()
                nodes.settle()
                for table in tables:
                    table.push(KEYS, random_rows(seed))
                before = [contents(table) for table in tables]
                nodes.kill(*victims)
                if victims == nodes.servers:
                    nodes.start()
                assert [contents(table) for table in tables] == before
            for table in tables:
                assert_representable(table)


@each_format
def test_a_restore_is_exact_and_keeps_the_storage(
        cluster: paramo.Cluster, name: str, storage: str,
        tmp_path: Path) -> None:
    table = trained(cluster, name, storage)
    cluster.snapshot("s", tmp_path, tables=[name])
    info = cluster.restore("s", tmp_path, rename={name: f"{name}.restored"})
    assert info.tables[f"{name}.restored"].storage == storage
    described = cli("snapshot", "describe", "s", "--from", tmp_path)
    assert described["tables"][0]["storage"] == storage
    restored = cluster.table(f"{name}.restored")
    assert restored.storage == storage
    assert contents(restored) == contents(table)


@each_format
@pytest.mark.parametrize("from_snapshot", [False, True])
def test_export_and_import_are_exact(
        cluster: paramo.Cluster, name: str, storage: str, from_snapshot: bool,
        tmp_path: Path) -> None:
    values = nearest(random_rows(0), storage)
    cluster.table(name, DIM, storage=storage).assign(KEYS, values)
    if from_snapshot:
        cluster.snapshot("s", tmp_path, tables=[name])
    for file, flags in [("t.safetensors", []),
                        ("t.npz", ["--storage", storage])]:
        if from_snapshot:
            paramo.SnapshotStore(tmp_path).export("s", name, tmp_path / file)
        else:
            cli("table", "export", name, file)
        cli("table", "import", f"{name}.{file}", file, *flags)
        imported = cluster.table(f"{name}.{file}")
        assert imported.storage == storage
        assert_array_equal(imported.pull(KEYS), values)
    header = safetensors_header(tmp_path / "t.safetensors")
    assert header["values"]["dtype"] == storage.upper()
    assert header["__metadata__"]["paramo.storage"] == storage
    with np.load("t.npz") as arrays:
        assert arrays["values"].dtype == {"f16": "<f2", "bf16": "<f4"}[storage]
        assert_array_equal(arrays["values"], values[arrays["keys"]])


def test_import_checks_the_storage_before_any_change(
        cluster: paramo.Cluster, name: str) -> None:
    np.save("halves.npy", np.ones((2, 2), np.float16))
    np.save("large.npy", np.array([[1, 1], [1, -7e4]]))
    cli("table", "import", f"{name}.wide", "halves.npy")
    assert cluster.table(f"{name}.wide").storage == "f32"
    assert "exists with storage f32" in refusal(
        "table", "import", f"{name}.wide", "halves.npy", "--storage=f16")
    assert "ends at 65504" in refusal(
        "table", "import", name, "large.npy", "--storage=f16")
    with pytest.raises(paramo.NotFound):
        cluster.table(name)
    table = cluster.table(name, 2, storage="f16")
    assert "ends at 65504" in refusal("table", "import", name, "large.npy")
    assert not list(table.scan())


def test_the_storage_is_listed_and_fixed(
        cluster: paramo.Cluster, name: str) -> None:
    [created] = cli("table", "create", name, "--dim=4", "--storage=bf16")
    assert created["storage"] == "bf16"
    assert {t["name"]: t["storage"] for t in cluster.tables()}[name] == "bf16"
    assert "dim 4 bf16" in repr(cluster.table(name))
    for other in ("f32", "f16"):
        with pytest.raises(paramo.SchemaMismatch,
                           match=f"storage: bf16 there, {other} asked"):
            cluster.table(name, 4, storage=other)
    assert "--storage" in refusal("table", "alter", name, "--storage=f32")
    [altered] = cli("table", "alter", name, "--param=lr=0.5")
    assert altered["storage"] == "bf16"


def test_invalid_specs_are_refused(cluster: paramo.Cluster, name: str) -> None:
    with pytest.raises(paramo.InvalidArgument, match="use f32, f16 or bf16"):
        cluster.table(name, 4, storage="int8")
    with pytest.raises(paramo.InvalidArgument, match="without a width"):
        cluster.table(name, storage="f16")
    for init in (paramo.Constant(-7e4), paramo.Uniform(7e4),
                 paramo.Normal(8e3)):
        with pytest.raises(paramo.InvalidArgument, match="range of storage"):
            cluster.table(name, 4, init=init, storage="f16")
    assert "applies to sparse tables" in refusal(
        "table", "create", name, "--tensor=4,4", "--storage=bf16")
    table = cluster.table(name, 1, init=paramo.Constant(2**17), storage="bf16")
    assert table.pull([1]).tolist() == [[2**17]]


def test_pytorch_modules_pass_the_storage_on(
        cluster: paramo.Cluster, name: str) -> None:
    modules = pytest.importorskip("paramo.torch")
    model = torch.nn.Sequential(torch.nn.Embedding(5, 4, sparse=True))
    model.append(modules.Embedding(None, 4, cluster=cluster, name=name,
                                   storage="f16"))
    with modules.distribute(
            model, torch.optim.SGD(model.parameters(), lr=0.1), cluster,
            name=f"{name}.m", table_options={"storage": "bf16"}) as optimizer:
        model[0](torch.arange(5)).sum().backward()
        optimizer.step()
    assert cluster.table(name).storage == "f16"
    assert cluster.table(f"{name}.m.rows.0").storage == "bf16"


def test_an_embedding_is_rounded_before_its_table_exists(
        cluster: paramo.Cluster, name: str) -> None:
    embedding = pytest.importorskip("paramo.torch").Embedding(
        None, 4, cluster=cluster, name=name, storage="bf16")
    rows = embedding(torch.arange(5)).detach().numpy()
    assert rows.any()
    assert_array_equal(rows, nearest(rows, "bf16"))


def test_the_job_file_sets_the_storage_of_embeddings(
        cluster: paramo.Cluster, name: str) -> None:
    def write_job(kind: str) -> None:
        Path("job.yaml").write_text(json.dumps({
            "version": 3, "job": name, "epochs": 1, "workers": 1,
            "data": {"format": "csv", "file": "data", "label": "y",
                     "categorical": ["ad"], "global_batch": 100},
            "model": {"kind": kind}, "optimizer": {"rule": "sgd", "lr": 0.1},
            "tables": {"storage": "bf16"}}))

    Path("data").write_text(
        "y,ad\n" + "".join(f"{i % 2},a{i % 6}\n" for i in range(400)))
    write_job("logistic")
    assert "applies to embeddings" in refusal("--job=job.yaml",
                                              program="paramo-worker")
    write_job("deepfm")
    done = run("--job=job.yaml", program="paramo-worker")
    assert done.returncode == 0, done.stderr
    assert [(t["name"], t["storage"]) for t in cluster.tables()
            if t["name"].startswith(f"{name}.") and t["storage"] != "f32"
            ] == [(f"{name}.embedding", "bf16")]


def test_the_click_demo_reports_the_rows_that_it_stores() -> None:
    done = run("demo", "ctr", "--examples=10000", "--ids=8000", "--epochs=1",
               "--storage=bf16", "--memory-limit=1GiB", "--servers=1",
               "--json=-")
    assert done.returncode == 0, done.stderr
    result = json.loads(done.stdout.splitlines()[-1])
    assert result["storage"] == "bf16"
    # Nearly all of 8,000 ids and 775 other features occur, with two rows each.
    # The dense layers have 204 rows, and the model's records about 25.
    assert result["rows_stored"] == pytest.approx(2 * 8775 + 204 + 25, abs=20)
    assert f"{result['rows_stored']:,}" in done.stderr
    assert "demo ctr" in refusal("demo", "fashion", "--storage=f16")
    assert "demo ctr" in refusal("demo", "debgraph", "--ids=100")
