"""Copies of versions, the default store, and the warnings of a promotion."""

import dataclasses
import json
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from support.snapshots import cli, cli_error, contents, files, run, train
from support.versions import contents_of, make_model

import paramo


@pytest.fixture
def stores(name, tmp_path):
    return [paramo.Versions(name, tmp_path / x) for x in ("staging", "live")]


def publish_changes(cluster, table, versions, count):
    """Returns the table's contents by the number of their version."""
    states = {}
    for turn in range(count):
        train(table, [turn])
        table.delete([50 + turn])
        version = cluster.models.publish(
            versions.model, versions.store, metrics={"turn": turn}, notes="x"
        )
        states[version.number] = contents(table)
    return states


def largest_chunk(version):
    chunks = files(Path(version.snapshot_url) / "chunks")
    return max(chunks, key=lambda x: x.stat().st_size)


def test_a_copy_is_whole_and_leaves_the_aliases(cluster, name, stores):
    staging, live = stores
    states = publish_changes(cluster, make_model(cluster, name), staging, 4)
    staging.promote(2)
    arguments = "model", "copy-version", name, "production", "--to", live.store
    first = cli(cluster, *arguments)
    assert (first["number"], first["aliases"]) == (2, [])
    assert first["new_bytes"] == first["bytes"]
    live.promote(2)
    live.promote(staging.copy(3, live.store))
    live.rollback()
    live.prune(1)
    history, original = live.history(), staging.get(4)

    copy = staging.copy("latest", live.store)
    location = {"snapshot": copy.snapshot, "snapshot_url": copy.snapshot_url}
    assert copy == dataclasses.replace(original, **location)
    before = files(Path(live.store))
    assert staging.copy(4, live.store) == copy
    assert files(Path(live.store)) == before
    assert staging.copy(1, live.store).number == 5
    assert (live.aliases(), live.history()) == ({"production": 2}, history)

    staging.prune(1)
    assert [x.number for x in live.list()] == [2, 3, 4, 5]
    assert live.prune(1) == [3, 4]
    for number, source in (2, 2), (5, 1):
        assert contents_of(cluster, name, number, live.store) == states[source]


def test_concurrent_copies_add_one_version(cluster, name, stores):
    staging, live = stores
    states = publish_changes(cluster, make_model(cluster, name), staging, 2)
    with ThreadPoolExecutor(4) as pool:
        copies = list(pool.map(staging.copy, [2] * 4, [live.store] * 4))
    assert copies == live.list() * 4
    assert len(paramo.SnapshotStore(copies[0].snapshot_url).list()) == 1
    assert contents_of(cluster, name, 2, live.store) == states[2]


def test_a_copy_repairs_damage_and_never_spreads_it(cluster, name, stores):
    def damage(path):
        path.write_bytes(path.read_bytes()[::-1])

    staging, live = stores
    states = publish_changes(cluster, make_model(cluster, name), staging, 1)
    damage(largest_chunk(staging.copy(1, live.store)))
    staging.copy(1, live.store)
    assert contents_of(cluster, name, 1, live.store) == states[1]

    damage(chunk := largest_chunk(staging.get(1)))
    with pytest.raises(paramo.DataLoss, match=chunk.name):
        staging.copy(1, third := f"{live.store}-2")
    with pytest.raises(paramo.NotFound, match="no version is published"):
        paramo.Versions(name, third).list()
    for arguments, text in (
        ([1], "--to is required"),
        ([2, "--to", third], "no version 2"),
        ([1, "--to", "gs://x"], "unsupported store"),
    ):
        error = cli_error(cluster, "model", "copy-version", name, *arguments)
        assert text in error


def test_the_default_store_changes_only_on_request(cluster, name, stores):
    staging, live = stores
    make_model(cluster, name)
    cluster.models.publish(name, staging.store)
    with pytest.warns(UserWarning, match=f"remains {staging.store}"):
        cluster.models.publish(name, live.store)
    assert cluster.models.publish(name, keep=1).number == 2
    assert [[x.number for x in y.list()] for y in stores] == [[2], [1]]
    arguments = "model", "publish", name, "--store", live.store
    assert run(cluster, *arguments, "--make-default").returncode == 0
    assert cluster.models.versions(name).store == live.store


def test_a_move_says_which_shapes_differ(cluster, name, tmp_path):
    table, versions = make_model(cluster, name), paramo.Versions(name, tmp_path)
    versions.promote(cluster.models.publish(name, tmp_path))
    assert versions.promote(cluster.models.publish(name)).warnings == ()
    records = paramo.Records(cluster, f"{name}.model")
    manifest = json.loads(records.get(["manifest"])["manifest"].value)
    entries = manifest["entries"]
    entries[table.name]["shape"] = [2000, 32]
    entries["a"] = {"kind": "buffer", "shape": [], "placement": "stored"}
    entries["retired"] = entries["a"] | {"unused": True}
    records.commit({"manifest": json.dumps(manifest).encode()})
    cluster.models.publish(name)

    result = run(cluster, "model", "promote", name, 3, "--output", "json")
    said = json.loads(result.stdout)["warnings"]
    assert said == [
        "the shape of a is [] in version 3, but absent in version 2",
        f"the shape of {table.name} is [2000, 32] in version 3, but [any, 32] "
        "in version 2",
    ]
    assert all(x in result.stderr for x in said)
    with pytest.warns(UserWarning, match="a is absent in version 2"):
        assert len(versions.rollback().warnings) == 2

    with pytest.warns(UserWarning, match="in version 3"):
        versions.promote(3)
    broken = versions.get(3)
    next(Path(broken.snapshot_url).glob(f"*/{broken.snapshot}.*")).unlink()
    with pytest.warns(UserWarning, match="were not compared"):
        assert versions.rollback().version == 2
