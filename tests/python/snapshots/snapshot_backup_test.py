"""Snapshots as backups: copies of clusters, damage, rollbacks, copy and pin."""

import shutil

import numpy as np
import paramo
import pytest
from support.local_cluster import PatientCluster
from support.snapshots import (
    cli,
    cli_error,
    contents,
    files,
    run,
    table_names,
    train,
)
from support.waiting import wait_until


@pytest.fixture
def store(tmp_path):
    return paramo.SnapshotStore(tmp_path / "store")


@pytest.fixture
def schedule(cluster):
    """Returns the status of the schedule "auto", which the test sets."""
    yield lambda: cluster.snapshot_schedules()[0]
    cluster.delete_snapshot_schedule("auto")


def damage_largest_chunk(folder):
    path = max(folder.glob("chunks/*/*"), key=lambda path: path.stat().st_size)
    data = bytearray(path.read_bytes())
    data[100] ^= 1
    path.write_bytes(data)
    return path


def test_a_copy_of_a_cluster_is_never_the_parent(tmp_path, store):
    def start(name):
        return paramo.connect(
            PatientCluster(1, shards=2, directory=tmp_path / name))

    with start("prod") as prod:
        train(prod.table("t", dim=2), range(1000))
    shutil.copytree(tmp_path / "prod", tmp_path / "staging")
    with start("prod") as prod, start("staging") as staging:
        prod.snapshot("prod-1", store)
        train(staging.table("t"), range(100))
        staging.snapshot("staging-1", store)
        for _ in range(5):
            train(prod.table("t"), range(900, 1000))
        prod.snapshot("prod-2", store)
        prod.restore("prod-2", store, prefix="back.")
        assert contents(prod.table("back.t")) == contents(prod.table("t"))

        listed = cli(None, "snapshot", "list", "--from", store.url)
        assert [s["parent"] for s in listed] == ["", "", "prod-1"]
        cluster_id = cli(prod, "status")["cluster"]
        assert {s["cluster"] for s in listed} == {cluster_id}
        for shown, owner in zip(listed, (prod, staging, prod), strict=True):
            assert shown["coordinator"].endswith(f"/{owner.address}")
            text = run(None, "snapshot", "describe", shown["name"], "--from",
                       store.url).stdout
            assert shown["cluster"] in text and owner.address in text


def test_a_schedule_replaces_a_damaged_base(cluster, table, store, tmp_path,
                                            schedule):
    train(table, range(1000))
    cluster.snapshot("base", store, tables=table.name)
    damaged = damage_largest_chunk(tmp_path / "store")
    cluster.set_snapshot_schedule("auto", store, every=1, tables=table.name)
    status = wait_until(lambda: (now := schedule()).last_rewrite and now)
    assert f"{table.name} in full to replace a damaged" in status.last_rewrite
    assert str(damaged) in status.last_error
    cluster.restore(status.last_snapshot, store, prefix="back.")
    assert contents(cluster.table(f"back.{table.name}")) == contents(table)


def test_a_schedule_replaces_an_old_base_and_outlives_a_table(
        cluster, table, store, schedule):
    train(table, range(10))
    cluster.table("brief", dim=1)
    cli(cluster, "snapshot", "schedule", "auto", "--to", store.url, "--every",
        "1s", "--rewrite-after", "1s", "--table", table.name,
        "--table", "brief")
    wait_until(lambda: schedule().last_snapshot)
    cluster.drop("brief")
    status = wait_until(lambda: (now := schedule()).last_warnings and now)
    assert "left out table brief" in status.last_error
    assert f"{table.name} in full to replace an old" in status.last_rewrite
    info = store.verify(status.last_snapshot)
    assert (list(info.tables), info.parent) == ([table.name], "")
    assert info.warnings == status.last_warnings


def test_only_staging_tables_are_left_out_and_with_a_warning(cluster, store):
    staging = "restoring.00000000000000aa.0"
    for name in staging, "restoring.mine":
        cluster.table(name, dim=1)
    [warning] = cluster.snapshot("a", store).warnings
    assert staging in warning
    assert table_names(cluster) - {*store.describe("a").tables} == {staging}


def test_a_rollback_accounts_for_a_newer_job(store):
    def run_job(fail_at=None):
        with (paramo.connect(cluster.address) as worker,
              worker.job("run") as job):
            table = worker.table("t")
            for done, shard in enumerate(job.shards(1000, batch=10)):
                if done == fail_at:
                    raise FloatingPointError
                table.push(shard.indices, -np.ones((10, 1), np.float32))
                job.clock()

    def trained():
        return cluster.table("t").pull(np.arange(1000)).sum()

    with paramo.connect(PatientCluster(shards=2)) as cluster:
        cluster.table("t", dim=1, rule=paramo.SGD(lr=1))
        cluster.snapshot("before", store)
        cluster.table("later", dim=1)
        with pytest.raises(FloatingPointError):
            run_job(fail_at=60)
        restore = ["snapshot", "restore", "before", "--from", store.url,
                   "--overwrite"]
        assert "unfinished job run" in cli_error(cluster, *restore)
        assert "unfinished job run" in cli_error(cluster, *restore, "--dry-run")
        plan = cli(cluster, *restore, "--dry-run", "--newer-jobs", "remove")
        assert [tuple(step.values()) for step in plan["steps"]] == [
            ("table", "t", "replace"), ("table", "later", "stale"),
            ("job", "run", "remove")]
        for options in {"newer_jobs": "keep"}, {"jobs": False}:
            plan = cluster.plan_restore("before", store, overwrite=True,
                                        **options)
            assert ("job", "run", "stale") in plan.steps and not plan.refusal
            assert "job run keeps its data position" in plan.warnings[0]
        assert cluster.plan_restore("before", store, prefix="old.") == (
            paramo.RestorePlan([("table", "old.t", "create")], [], ""))
        with pytest.raises(paramo.InvalidArgument, match="newer_jobs"):
            cluster.restore("before", store, newer_jobs="reset")
        assert trained() == 600

        cluster.restore("before", store, overwrite=True, newer_jobs="remove")
        run_job()
        assert trained() == 1000


def test_the_hint_for_a_taken_name_replaces_only_that_table(cluster, store):
    for name in "hint.a", "hint.b":
        train(cluster.table(name, dim=1), [1])
    cluster.snapshot("a", store, tables=["hint.a", "hint.b"])
    for name in "hint.a", "hint.b":
        train(cluster.table(name), [2])
    restore = ["snapshot", "restore", "a", "--from", store.url]
    hint = cli_error(cluster, *restore).split("`")[1]
    cli(cluster, *restore, *hint.split())
    assert set(contents(cluster.table("hint.a"))) == {1}
    assert set(contents(cluster.table("hint.b"))) == {1, 2}


def test_copy_shares_resumes_and_repairs(cluster, table, store, tmp_path):
    archive = paramo.SnapshotStore(tmp_path / "archive")
    train(table, range(1000))
    cluster.snapshot("a", store, tables=table.name)
    train(table, range(10))
    cluster.snapshot("b", store, tables=table.name)

    def cancel(now):
        if now.bytes_written:
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        store.copy("a", archive, progress=cancel)
    assert archive.list() == []
    assert 0 < store.copy("a", archive) < store.describe("a").bytes
    copied = cli(None, "snapshot", "copy", "b", "--from", store.url,
                 "--to", archive.url)
    assert copied["bytes_written"] == store.describe("b").new_bytes
    assert archive.verify("b") == store.describe("b")
    with pytest.raises(paramo.AlreadyExists):
        store.copy("a", archive, new_name="b")

    damaged = damage_largest_chunk(tmp_path / "store")
    with pytest.raises(paramo.DataLoss, match=damaged.name):
        store.copy("b", tmp_path / "third")
    assert paramo.SnapshotStore(tmp_path / "third").list() == []
    for words in (["verify", "b"], ["restore", "b", "--prefix", "damaged."],
                  ["export", "b", table.name, tmp_path / "b.npz"],
                  ["copy", "b", "--to", tmp_path / "third"]):
        assert "repair this one with `paramo snapshot copy`" in cli_error(
            cluster, "snapshot", *words, "--from", store.url)
    assert archive.copy("b", store) == damaged.stat().st_size
    store.verify("a")
    for name in "ab":
        archive.delete(name)
    assert files(tmp_path / "archive") == set()


def test_a_pinned_snapshot_cannot_be_deleted(cluster, table, store):
    cluster.snapshot("a", store, tables=table.name)
    source = ["--from", store.url]
    assert "no snapshot b" in cli_error(None, "snapshot", "pin", "b", *source)
    for _ in range(2):
        cli(None, "snapshot", "pin", "a", *source)
    assert store.describe("a").pinned
    assert "snapshot unpin a" in cli_error(None, "snapshot", "delete", "a",
                                           *source, "--yes")
    cli(None, "snapshot", "unpin", "a", *source)
    store.delete("a")
    assert store.list() == []
