"""The overlap and the threads of paramo-worker change no result."""

import numpy as np
import pytest
from support.processes import finish
from support.storage_cluster import StorageCluster
from support.worker_runs import JOB, run, started, write_job

COLUMNS = [f"c{i}" for i in range(12)]
# A step is large enough for several pieces in each parallel loop, and a row
# ends with a partial vector.
DEEPFM = {"kind": "deepfm", "dim": 19, "hidden": [70, 9]}
ROWS, BATCH = 8800, 1100


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with StorageCluster(
        tmp_path_factory.mktemp("nodes"),
        servers=2,
        coordinator_flags=["--replicas=1"],
    ) as nodes:
        nodes.start()
        yield nodes


@pytest.fixture(autouse=True)
def clicks(tmp_path, monkeypatch):
    """Some keys occur in every batch, and most keys occur in only one."""
    monkeypatch.chdir(tmp_path)
    random = np.random.default_rng(1)
    ids = (2000 ** random.random((ROWS, len(COLUMNS)))).astype(int)
    rows = np.column_stack([ids[:, 0] % 2, ids])
    header = ",".join(["y", *COLUMNS])
    for file, part in ("train.csv", rows), ("test.csv", rows[:300]):
        np.savetxt(file, part, "%d", ",", header=header, comments="")


def write(name, workers=1, **keys):
    data = {"format": "csv", "file": "train.csv", "test_file": "test.csv"}
    data |= {"categorical": COLUMNS, "global_batch": BATCH * workers}
    optimizer = {"rule": "adagrad", "lr": 0.02}
    write_job(data, job=name, workers=workers, optimizer=optimizer, **keys)


def assert_equals_reference(file):
    run(JOB, "--reference", "--threads=1", "--save-weights=reference.npz")
    with np.load(file) as found, np.load("reference.npz") as expected:
        assert "embedding_values" in expected
        for key in expected:
            np.testing.assert_array_equal(found[key], expected[key], key)


def test_the_reference_does_not_depend_on_its_threads(name):
    write(name, model=DEEPFM)
    run(JOB, "--reference", "--threads=5", "--save-weights=m.npz")
    assert_equals_reference("m.npz")


def test_early_pulls_of_two_workers_equal_the_reference(nodes, name):
    write(name, workers=2, model=DEEPFM)
    flags = JOB, f"--address={nodes.address}"
    with started(*flags, "--threads=1") as peer:
        run(*flags, "--threads=3", "--save-weights=m.npz")
        finish(peer)
    assert_equals_reference("m.npz")


def test_ssp_without_staleness_sees_its_own_last_step(nodes, name):
    write(name, sync="ssp:0", model=DEEPFM)
    run(JOB, f"--address={nodes.address}", "--save-weights=m.npz")
    assert_equals_reference("m.npz")


def test_only_async_refreshes_just_the_keys_of_its_own_push(nodes, name):
    """Seven refreshes each save 8 bytes for over 2,000 keys."""

    def count_received():
        metric = "paramo_received_bytes_total"
        return sum(nodes.metric(server, metric) for server in nodes.servers)

    received = {}
    for job, sync in (f"{name}-a", "async"), (f"{name}-s", "ssp:1"):
        write(job, sync=sync, epochs=1, model=DEEPFM)
        before = count_received()
        run(JOB, f"--address={nodes.address}", f"--save-weights={job}.npz")
        received[sync] = count_received() - before
        assert_equals_reference(f"{job}.npz")
    assert received["ssp:1"] - received["async"] > 7 * 2000 * 8


@pytest.mark.parametrize(
    ("sync", "stale_steps"), [("async", 7), ("ssp:1", 7), ("bsp", 0)]
)
def test_the_staleness_includes_the_pull_ahead(nodes, name, sync, stale_steps):
    """All eight steps but the first are pulled ahead.

    Such a pull waits for the last push but one, so it may also see the last.
    """
    write(name, sync=sync, epochs=1, prefetch={"staleness": int(sync != "bsp")})
    run(JOB, f"--address={nodes.address}")
    metric = f'paramo_push_staleness_clocks_sum{{job="{name}"}}'
    total = sum(nodes.metric(server, metric) for server in nodes.servers)

    assert min(stale_steps, 1) <= total <= stale_steps * nodes.shards
