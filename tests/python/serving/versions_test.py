"""Publishing, promoting, retaining and loading versions in a directory."""

import dataclasses
import json
import shutil
from pathlib import Path

import pytest
from support.snapshots import (
    cli,
    cli_error,
    contents,
    files,
    run,
    table_names,
    train,
)
from support.storage_cluster import StorageCluster
from support.versions import (
    ROW_BYTES,
    check_concurrent_writers,
    check_killed_publishers,
    contents_of,
    describe,
    make_model,
)
from support.waiting import wait_until

import paramo

RECORDS_BYTES_MAX = 6000  # a few rows of the model's record store


def test_commands_publish_promote_and_roll_back(cluster, name, tmp_path):
    table, notes = make_model(cluster, name), '007, "größer"'
    assert "--store" in cli_error(cluster, "model", "publish", name)
    first = cli(
        cluster,
        *("model", "publish", name, "--store", tmp_path, "--notes", notes),
        *("--metric", "auc=0.1", "--metric", "recall@k=5=-2e-9"),
    )
    assert (first["number"], first["step"], first["notes"]) == (1, None, notes)
    assert first["metrics"] == {"auc": 0.1, "recall@k=5": -2e-9}
    before = contents(table)
    train(table, [1])
    assert cli(cluster, "model", "publish", name)["number"] == 2
    assert cli(cluster, "model", "promote", name, 1)["previous"] is None

    def offline(verb, *arguments):
        return cli(None, "model", verb, name, *arguments, "--store", tmp_path)

    offline("promote", "latest", "--alias", "staging")
    assert offline("promote", "staging")["version"] == 2
    assert offline("rollback", "--notes", "worse")["version"] == 1
    assert offline("unalias", "staging")["version"] is None
    assert offline("versions")[0] == first | {"aliases": ["production"]}
    assert [list(x.values())[1:] for x in offline("versions", "--history")] == [
        ["production", "promote", None, 1, ""],
        ["staging", "promote", None, 2, ""],
        ["production", "promote", 1, 2, ""],
        ["production", "rollback", 2, 1, "worse"],
        ["staging", "remove", 2, None, ""],
    ]
    assert "auc=0.1" in run(cluster, "model", "versions", name).stdout
    assert "--yes" in cli_error(cluster, "model", "resume", name, 1)
    cli(cluster, "model", "branch", name, "production", f"{name}-b")
    cli(cluster, "model", "resume", name, 1, "--yes")
    for model in name, f"{name}-b":
        assert contents(cluster.table(f"{model}.rows")) == before
    assert cli(cluster, "model", "publish", name)["number"] == 3
    assert offline("prune", "--keep", 1) == {"deleted": [2]}


def test_versions_name_their_runs(cluster, name, tmp_path):
    make_model(cluster, name)
    models, labels = cluster.models, [None, "20261229", '"größer"']
    for label in labels:
        record = json.dumps({"label": label} if label else {}).encode()
        paramo.Records(cluster, f"{name}.model").commit({"run": record})
        assert models.publish(name, tmp_path).run == label
    models.versions(name).promote(1)
    assert [x.run for x in models.versions(name).list()] == labels
    assert [x["run"] for x in cli(cluster, "model", "versions", name)] == labels
    assert labels[1] in run(cluster, "model", "versions", name).stdout.split()

    resumed = run(cluster, "model", "resume", name, 2, "--yes").stdout
    assert f"from run {labels[1]}" in resumed
    assert models.branch(name, 3, f"{name}-branch").run == labels[2]
    models.copy(name, f"{name}-copy")
    for suffix, label in ("", 1), ("-copy", 1), ("-branch", 2):
        assert models.publish(name + suffix, tmp_path).run == labels[label]


def test_bad_input_changes_nothing(cluster, name, tmp_path):
    make_model(cluster, name)
    models, versions = cluster.models, paramo.Versions(name, tmp_path)
    with pytest.raises(paramo.NotFound, match="no version is published"):
        versions.promote(1)
    assert not files(tmp_path)
    versions.promote(models.publish(name, tmp_path))
    before = files(tmp_path)
    for arguments, text in (
        (["publish", "absent"], "no model is named absent"),
        (["publish", name, "--metric", "auc"], "NAME=NUMBER"),
        (["publish", name, "--metric", "a=1,a=2"], "given twice"),
        (["publish", name, "--store", "gs://x"], "unsupported store"),
        (["promote", name, 2], "no version 2; the newest is 1"),
        (["promote", name, "prod"], "the aliases are production"),
        (["promote", name, 1, "--alias", "7"], "invalid alias"),
        (["promote", name, 1, "--alias", "latest"], "always means"),
        (["rollback", name], "no version to return to"),
        (["prune", name], "--keep is required"),
        (["branch", name, 1, name], "already exists"),
        (["branch", name, 1, "A b"], "invalid model name"),
    ):
        assert text in cli_error(cluster, "model", *arguments)
    for options, text in (
        ({"metrics": {"loss": float("nan")}}, "`loss` is nan"),
        ({"metrics": {"loss": "1"}}, "one number"),
        ({"metrics": [1]}, "dict of numbers"),
        ({"notes": "x" * 4097}, "4096 bytes"),
        ({"notes": "\ud800"}, "pass text"),
        ({"keep": -1}, "keep is -1"),
        ({"store": ""}, "a directory"),
    ):
        with pytest.raises(paramo.InvalidArgument, match=text):
            models.publish(name, **options)
    assert files(tmp_path) == before


@pytest.mark.parametrize("budget", [0, 1 << 20], ids=["resident", "evicted"])
def test_a_version_stores_only_changed_rows(cluster, name, tmp_path, budget):
    table = make_model(cluster, name, 10_000, memory_budget=budget)
    make_model(cluster, other := f"{name}-other")
    assert cluster.models.publish(name, tmp_path).new_bytes > 10_000 * ROW_BYTES
    backups = paramo.SnapshotStore(tmp_path)
    cluster.set_snapshot_schedule(name, tmp_path, every=1, keep=1)
    for turn in range(2):
        train(table, range(turn, 10_000, 100))
        table.delete([50 + turn])
        table.pull(range(10_000))
        cluster.snapshot(f"s{turn}", tmp_path, models=[name])
        cluster.models.publish(other, tmp_path)
        added = cluster.models.publish(name).new_bytes
        assert 0 < added - 100 * ROW_BYTES < RECORDS_BYTES_MAX
        backups.delete(f"s{turn}")
    cluster.delete_snapshot_schedule(name)
    last = cluster.models.publish(name, keep=1)
    assert last.new_bytes == 0
    with pytest.raises(paramo.FailedPrecondition, match="pinned"):
        paramo.SnapshotStore(last.snapshot_url).delete(last.snapshot)
    assert contents_of(cluster, name, last) == contents(table)
    cluster.models.delete(name)


def test_publishing_continues_after_a_restart(tmp_path):
    with StorageCluster(tmp_path / "cluster") as servers:
        servers.start()
        with paramo.connect(servers.address) as cluster:
            table = make_model(cluster, "shop", 1000)
            cluster.models.publish("shop", tmp_path)
            table.delete([7])
            servers.kill()
            paramo.Versions("shop", tmp_path).promote(1)
            servers.start()
            assert cluster.models.publish("shop").number == 2
            train(table, [1])
            assert cluster.models.publish("shop").new_bytes == ROW_BYTES + 4
            assert contents_of(cluster, "shop", 3) == contents(table)


def test_rows_of_a_version_never_expire(cluster, name, tmp_path):
    table = make_model(cluster, name, expire_after=1)

    def publish_all_rows():
        train(table, range(100))
        version = cluster.models.publish(name, tmp_path)
        return version if version.rows > 100 and count(version) == 100 else None

    def count(version):
        snapshots = paramo.SnapshotStore(version.snapshot_url)
        return snapshots.verify(version.snapshot).tables[table.name].rows

    cluster.models.versions(name, tmp_path).promote(
        full := wait_until(publish_all_rows)
    )
    wait_until(lambda: not contents(table))
    assert count(cluster.models.publish(name, keep=1)) == 0
    assert count(full) == 100


def test_retention_keeps_what_aliases_need(cluster, name, tmp_path):
    table, states = make_model(cluster, name), {}
    versions = paramo.Versions(name, tmp_path)
    for number in range(1, 7):
        train(table, range(100), number)
        states[number] = contents(table)
        cluster.models.publish(name, tmp_path, keep=2 if number == 1 else None)
        if number <= 3:
            versions.promote(number)
    assert [x.number for x in versions.list()] == [2, 3, 5, 6]
    assert versions.rollback().version == 2
    assert versions.prune(1) == [3, 5]
    with pytest.raises(paramo.NotFound, match="retention has deleted"):
        versions.promote(3)
    assert contents_of(cluster, name, "production") == states[2]
    chunks = files(tmp_path / "models" / name / "chunks")
    needed = sum(x.bytes for x in versions.list())
    assert sum(x.stat().st_size for x in chunks) <= needed


def test_only_the_original_remembers_the_store(cluster, name, tmp_path):
    models = cluster.models
    make_model(cluster, name)
    models.publish(name, tmp_path)
    models.branch(name, models.publish(name), f"{name}-branch")
    models.copy(name, f"{name}-copy")
    cluster.snapshot("s", tmp_path, models=[name])
    cluster.restore("s", tmp_path, models=[name], prefix="old.")
    models.rename(name, f"{name}-moved")
    cluster.restore("s", tmp_path, models=[name])
    for pattern in "{}-branch", "{}-copy", "old.{}", "{}-moved", "{}":
        with pytest.raises(paramo.FailedPrecondition, match=str(tmp_path)):
            models.publish(pattern.format(name))
    assert models.publish(f"{name}-copy", tmp_path).number == 1
    assert models.publish(name, tmp_path).number == 3


def test_resume_replaces_the_whole_model(cluster, name, tmp_path):
    table, models = make_model(cluster, name), cluster.models
    version = models.publish(name, tmp_path / "a")
    before, tables = contents(table), table_names(cluster)
    cluster.drop(table.name)
    for suffix in "rows", "rows.steps", "added":
        cluster.table(f"{name}.{suffix}", 5)
    describe(cluster, name, table.name, f"{name}.added")
    with cluster.job(f"{name}-job") as job:
        job.barrier("joined")
        with pytest.raises(paramo.FailedPrecondition, match="live workers"):
            models.resume(name, 1)
    describe(cluster, "sharer", table.name)
    with pytest.warns(match=f"model sharer keeps table {table.name}"):
        models.resume(name, 1)
    assert cluster.table(table.name).dim == 5
    assert contents(cluster.table(f"{table.name}--2")) == before
    models.delete("sharer")
    assert models.resume(name, 1) == version
    assert table_names(cluster) == tables
    assert contents(cluster.table(table.name)) == before

    models.delete(name)
    store = shutil.move(tmp_path / "a", tmp_path / "b")
    cluster.table(table.name, 32)
    with pytest.raises(paramo.AlreadyExists, match=table.name):
        models.resume(name, 1, store=store)
    cluster.drop(table.name)
    moved = dataclasses.replace(version, snapshot_url=f"{store}/models/{name}")
    assert models.resume(name, 1, store=store) == moved
    assert contents(cluster.table(table.name)) == before


def test_a_damaged_version_is_not_promoted_or_loaded(cluster, name, tmp_path):
    table = make_model(cluster, name, 1000)
    folder = Path(cluster.models.publish(name, tmp_path).snapshot_url)
    chunk = max(files(folder / "chunks"), key=lambda x: x.stat().st_size)
    chunk.unlink()
    before = contents(table), table_names(cluster)
    with pytest.raises(paramo.DataLoss, match=chunk.name):
        cluster.models.versions(name).promote(1)
    with pytest.raises(paramo.DataLoss, match=chunk.name):
        cluster.models.resume(name, 1)
    assert (contents(table), table_names(cluster)) == before
    assert contents_of(cluster, name, cluster.models.publish(name)) == before[0]


def test_concurrent_writers(cluster, name, tmp_path):
    check_concurrent_writers(cluster, name, tmp_path)


def test_killed_publishers(cluster, name, tmp_path):
    pending = tmp_path / "models" / name / "pending"
    check_killed_publishers(cluster, name, tmp_path, lambda: files(pending))
