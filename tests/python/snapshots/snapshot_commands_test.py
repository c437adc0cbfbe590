"""Snapshot commands on a directory store, from Python and the command line."""

import json
import os
from pathlib import Path

import numpy as np
import paramo
import pytest
from support.local_cluster import PatientCluster
from support.processes import small_disks
from support.snapshots import (
    cli,
    cli_error,
    contents,
    files,
    rows,
    run,
    table_names,
    train,
)
from support.waiting import wait_until

RULES = [paramo.SGD, paramo.Momentum, paramo.Adagrad, paramo.RowwiseAdagrad,
         paramo.RMSprop, paramo.Adam, paramo.FTRL, paramo.PartialRowwiseAdam]


@pytest.fixture
def store(tmp_path):
    return paramo.SnapshotStore(tmp_path / "my snapshots é")


@pytest.fixture(scope="module")
def other():
    with paramo.connect(PatientCluster(servers=3, shards=4)) as cluster:
        yield cluster


@pytest.fixture
def small_disk(tmp_path):
    """A 1 MiB file system in a private mount namespace."""
    with small_disks([tmp_path], mib=1) as disks:
        if disks is None:
            pytest.skip("mounting a file system needs root")
        yield disks[0]


@pytest.mark.parametrize("rule", RULES)
def test_training_continues_exactly_on_another_layout(cluster, other, name,
                                                      store, rule):
    table = cluster.table(name, dim=5, rule=rule(lr=0.1), codec="bf16",
                          init=paramo.Normal(0.1), clip_norm=1)
    train(table, [*range(300), 2**64 - 1])
    train(table, range(100), seed=1)
    assert cluster.snapshot("a", store, tables=name).rows == 301
    other.restore("a", store)
    restored = other.table(name)
    assert restored.name == name
    for copy in table, restored:
        train(copy, range(50, 400), seed=2)
    assert contents(restored) == contents(table)


def test_restore_keeps_dense_tensors_empty_tables_and_admission(
        cluster, other, name, store, tmp_path):
    weights = np.arange(9000, dtype=np.float32).reshape(3, 30, 100)
    cluster.dense(name, {"w": weights}, rule=paramo.Adam())
    cluster.table(f"{name}.empty", dim=3)
    train(cluster.table(name, dim=2, admit_after=2), [7])
    cluster.snapshot("a", store, tables=[name, f"{name}.w", f"{name}.empty"])
    other.restore("a", store)
    dense = other.dense(name, {"w": 0 * weights}, rule=paramo.Adam())
    assert np.array_equal(dense.pull()["w"], weights)
    assert rows(other.table(f"{name}.empty")) == {}
    train(other.table(name), [7, 8])
    assert list(rows(other.table(name))) == [7]

    assert store.export("a", name, tmp_path / "a.npz") == (0, 0)
    store.export("a", f"{name}.w", tmp_path / "w.npz")
    with np.load(tmp_path / "w.npz") as file:
        assert np.array_equal(file["value"], weights)


def test_existing_tables_are_replaced_only_on_request(cluster, table, store):
    train(table, range(10))
    saved = contents(table)
    cluster.snapshot("a", store, tables=table.name)
    train(table, range(20))
    current = contents(table)
    with pytest.raises(paramo.AlreadyExists, match=table.name):
        cluster.restore("a", store)
    with pytest.raises(paramo.AlreadyExists, match="snapshot a already"):
        cluster.snapshot("a", store)
    with pytest.raises(paramo.NotFound, match="no table `typo`"):
        cluster.restore("a", store, tables="typo")
    with pytest.raises(paramo.InvalidArgument):
        cluster.restore("a", store, prefix="Bad Prefix")
    cluster.restore("a", store, prefix="old.")
    assert contents(cluster.table(f"old.{table.name}")) == saved
    assert contents(table) == current

    cluster.restore("a", store, overwrite=True)
    assert contents(cluster.table(table.name)) == saved
    with pytest.raises(paramo.NotFound):
        train(table, [1])


def test_cancelled_restore_changes_nothing(cluster, table, store):
    train(table, range(100))
    cluster.snapshot("a", store, tables=table.name)
    train(table, range(200))
    before = table_names(cluster), contents(table)
    phases = []

    def progress(now):
        if now.done == now.total:
            phases.append(now.phase)
            if now.phase == "loading":
                raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        cluster.restore("a", store, overwrite=True, progress=progress)
    assert phases == ["verifying", "loading"]
    assert (table_names(cluster), contents(table)) == before


@pytest.mark.parametrize("seed", [1, 2])
def test_any_history_restores_and_exports_its_changes(cluster, table, store,
                                                      tmp_path, seed):
    random = np.random.default_rng(seed)
    train(table, range(300))
    states = {}
    for step in range(6):
        table.delete(random.choice(400, 20))
        train(table, random.choice(400, 20), seed=step)
        cluster.snapshot(f"s{step}", store, tables=table.name, full=step == 4)
        states[f"s{step}"] = rows(table)
    assert store.describe("s1").new_bytes < store.describe("s1").bytes / 5

    path = tmp_path / "delta.npz"
    for old, before in states.items():
        for new, after in states.items():
            store.export(new, table.name, path, since=old)
            with np.load(path) as file:
                changed = dict(zip(file["keys"].tolist(),
                                   file["values"].tolist(), strict=True))
                deleted = set(file["deleted"].tolist())
            assert changed == {key: value for key, value in after.items()
                               if before.get(key) != value}, (old, new)
            assert deleted >= before.keys() - after.keys()
            assert not deleted & after.keys()

    for snapshot in random.permutation(list(states)).tolist():
        cluster.restore(snapshot, store, overwrite=True)
        assert rows(cluster.table(table.name)) == states[snapshot]
        store.delete(snapshot)
    assert files(Path(store.url)) == set()


def test_command_line(cluster, table, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    target = ["--to", "backups/", "--table", table.name]
    source = ["--from", f"file://{tmp_path}/backups"]
    assert "No such file" in cli_error(None, "snapshot", "list", *source)
    train(table, range(100))
    assert cli(cluster, "snapshot", "create", "b", *target)["rows"] == 100
    train(table, [5, 500])
    table.delete([6])
    cli(cluster, "snapshot", "create", "a", *target)
    listed = cli(None, "snapshot", "list", *source)
    assert [(s["name"], s["parent"]) for s in listed] == [("b", ""), ("a", "b")]
    described = cli(None, "snapshot", "describe", "a", *source)
    assert described["tables"][0]["table"] == table.name
    assert cli(None, "snapshot", "verify", "a", *source) == described

    assert "overwrite" in cli_error(cluster, "snapshot", "restore", "b",
                                    *source)
    cli(cluster, "snapshot", "restore", "b", *source,
        "--rename", f"{table.name}=serving")
    delta = cli(None, "snapshot", "export", "a", table.name, "d.safetensors",
                "--since", "b", *source)
    assert (delta["rows"], delta["deleted"]) == (2, 1)
    cli(cluster, "table", "import", "serving", "d.safetensors")
    assert rows(cluster.table("serving")) == rows(table)

    assert "--yes" in cli_error(None, "snapshot", "delete", "a", *source)
    assert cli(None, "snapshot", "delete", "a", *source, "--yes")["freed_bytes"]
    assert "no snapshot a" in cli_error(None, "snapshot", "verify", "a",
                                        *source)


def test_schedule_commands(cluster, table, store):
    cli(cluster, "snapshot", "schedule", "hourly", "--to", store.url,
        "--every", "1h", "--keep", 3, "--table", table.name)
    first = wait_until(lambda: cluster.snapshot_schedules()[0].last_snapshot)
    assert store.verify(first).schedule == "hourly"
    [shown] = cli(cluster, "snapshot", "schedules")
    assert (shown["interval_seconds"], shown["keep"]) == (3600, 3)
    assert shown["tables"] == [table.name]
    again = cli(cluster, "snapshot", "schedule", "hourly", "--to", store.url,
                "--every", "24h", "--table", table.name)
    assert again["changed"] == ["--every from 1h to 24h",
                                "--keep from 3 to all"]
    assert " 86400 " in run(cluster, "snapshot", "schedules").stdout
    cli(cluster, "snapshot", "unschedule", "hourly")
    with pytest.raises(paramo.NotFound):
        cluster.delete_snapshot_schedule("hourly")


@pytest.mark.parametrize("bad", [
    "", ".", "..", "../x", "a/b", "/abs", "a\0b", "a..b", "-a", ".hidden", "A",
    "a b", "a\n", "a\\b", "a\u2215b", "\uff41", "a\u202e", "a" * 129,
    pytest.param("a" * 4096, id="4 KiB")])
def test_bad_names_are_rejected_everywhere(cluster, store, tmp_path, bad):
    for call in (store.describe, store.verify, store.delete,
                 lambda name: store.export(name, "t", tmp_path / "t.npz"),
                 lambda name: cluster.snapshot(name, store),
                 lambda name: cluster.restore(name, store),
                 lambda name: cluster.set_snapshot_schedule(name, store)):
        with pytest.raises(paramo.InvalidArgument, match="snapshot name"):
            call(bad)
    assert os.listdir(tmp_path) == []


@pytest.mark.parametrize("folder", ["chunks", "manifests", "pending"])
def test_symbolic_links_in_a_store_are_not_followed(cluster, table, tmp_path,
                                                    folder):
    train(table, [1])
    for directory in "store", "outside":
        (tmp_path / directory).mkdir()
    (tmp_path / "store" / folder).symlink_to(tmp_path / "outside")
    with pytest.raises(paramo.FailedPrecondition, match="symbolic link"):
        cluster.snapshot("a", tmp_path / "store", tables=table.name)
    assert os.listdir(tmp_path / "outside") == []


def test_full_store_harms_nothing(cluster, table, small_disk):
    store = paramo.SnapshotStore(small_disk)
    train(table, range(100))
    cluster.snapshot("old", store, tables=table.name)
    before = files(small_disk)
    train(table, range(40_000))
    with pytest.raises(paramo.ResourceExhausted, match="No space left"):
        cluster.snapshot("new", store, tables=table.name)
    assert [info.name for info in store.list()] == ["old"]
    assert store.verify("old").rows == 100
    wait_until(lambda: files(small_disk) == before)
    table.delete(np.arange(200, 40_000))
    assert cluster.snapshot("new", store, tables=table.name).rows == 200


def test_demo_finishes_with_the_weights_of_an_undisturbed_run(small_fashion):
    demo = run(None, "demo", "fashion", "--snapshot-and-restore", "--shards=4",
               "--replicas=1", "--data", small_fashion, "--epochs", 1,
               "--json", "-")
    assert demo.returncode == 0, demo.stderr
    result = json.loads(demo.stdout.splitlines()[-1])
    assert result["weights_identical"]
    assert 0 < result["restored_clock"] < 20_000 // 128
    assert result["restored_servers"] != result["servers"]
    assert result["snapshot_seconds"] > 0 and result["restore_seconds"] > 0
