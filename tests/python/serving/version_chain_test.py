"""More versions than a table may have layers, with the cluster as oracle."""

from pathlib import Path

import numpy as np
import pytest
from numpy.testing import assert_array_equal
from support.serving import release, serve
from support.snapshots import contents, rows, train
from support.versions import ROW_BYTES, contents_of, make_model
from support.waiting import wait_until

import paramo

LAYERS_MAX = 32


def chunk_folders(version):
    chunks = Path(version.snapshot_url.removeprefix("file://")) / "chunks"
    return {path.parent for path in chunks.glob("*/*")}


def publish_up_to_the_limit(cluster, name, store, change):
    version = cluster.models.publish(name, store)
    for turn in range(1, LAYERS_MAX):
        change(turn)
        version = cluster.models.publish(name)
    return version


# The layers of the first chain are merged twice, those of the second once.
@pytest.mark.parametrize(
    ("last", "options"), [(67, {}), (35, {"storage": "f16", "admit_after": 2})]
)
def test_long_chains_cost_only_their_changes(
    cluster, name, tmp_path, last, options
):
    size, updates, deletions = 5000, 8, 3
    random = np.random.default_rng(0)
    table = make_model(cluster, name, size, **options)
    train(table, range(size))
    keys = np.arange(size - 150, size + 50, dtype=np.uint64)
    versions = paramo.Versions(name, tmp_path)
    versions.promote(cluster.models.publish(name, tmp_path, keep=2))
    written = 0

    def state():
        admitted = table.topk(np.ones(32, np.float32), len(keys), allow=keys)
        return table.pull(keys), np.isin(keys, admitted.keys)

    def assert_serves(number, values, found):
        got = client.lookup({table.name: keys}, version=number)
        assert_array_equal(got.rows[table.name], values)
        assert_array_equal(got.found[table.name], found)

    with serve(name, tmp_path) as (local, client):
        after = state()
        for number in range(2, last + 1):
            table.delete(random.choice(keys, deletions, replace=False))
            train(table, random.choice(keys, updates), number)
            assert release(cluster, name, tmp_path) == number
            before, after = after, state()
            assert_serves(number, *after)
            assert_serves(number - 1, *before)
            version = versions.get(number)
            written += version.new_bytes
            # Retention also keeps two earlier versions.
            assert len(chunk_folders(version)) <= LAYERS_MAX + 2
            if number % 33 == 0:
                assert contents_of(cluster, name, number) == contents(table)
        local.wait_for(last)
        read = client.status()[0]["rows_read"] - size
    print(f"wrote {written // ROW_BYTES} rows and read {read} records")
    assert written < 2 * last * updates * ROW_BYTES
    assert read < 2 * last * (updates + deletions)


def test_rollback_and_delta_export_cross_a_merge(cluster, name, tmp_path):
    table = make_model(cluster, name)
    old = publish_up_to_the_limit(
        cluster, name, tmp_path, lambda turn: train(table, [turn % 5], turn)
    )
    versions, before = paramo.Versions(name, tmp_path), table.pull(range(9))
    versions.promote(old)
    assert cluster.models.publish(name).new_bytes == 0
    table.delete([2])
    train(table, [7])
    new = versions.get(release(cluster, name, tmp_path))
    assert new.new_bytes // ROW_BYTES == 5 + 1

    path = tmp_path / "delta.npz"
    snapshots = paramo.SnapshotStore(new.snapshot_url)
    snapshots.export(new.snapshot, table.name, path, since=old.snapshot)
    with np.load(path) as delta:
        assert (list(delta["keys"]), list(delta["deleted"])) == ([7], [2])
        assert delta["values"].tolist() == [rows(table)[7]]
    with serve(name, tmp_path) as (local, client):
        versions.rollback()
        local.wait_for(old.number)
        got = client.lookup({table.name: range(9)})
        assert_array_equal(got.rows[table.name], before)
        assert client.status()[0]["rows_read"] == 100 + 5 + 2 + 31


def test_a_damaged_increment_causes_a_full_copy(cluster, name, tmp_path):
    table = make_model(cluster, name)
    old = publish_up_to_the_limit(
        cluster, name, tmp_path, lambda turn: train(table, [turn])
    )
    chunks = [path for x in chunk_folders(old) for path in x.iterdir()]
    damaged = next(x for x in chunks if x.stat().st_size == ROW_BYTES + 4)
    damaged.write_bytes(bytes(ROW_BYTES + 4))
    train(table, [0])
    new = cluster.models.publish(name, keep=1)
    assert contents_of(cluster, name, new) == contents(table)
    [folder] = chunk_folders(new)

    next(folder.iterdir()).unlink()  # the remedy for a damaged first layer
    repaired = cluster.models.publish(name)
    assert contents_of(cluster, name, repaired) == contents(table)


def test_deleted_keys_do_not_accumulate(cluster, name, tmp_path):
    table = make_model(cluster, name)

    def create_and_delete(turn):
        keys = range(100 * turn, 100 * turn + 10)
        train(table, keys)
        table.delete(keys)

    old = publish_up_to_the_limit(cluster, name, tmp_path, create_and_delete)
    create_and_delete(LAYERS_MAX)
    assert cluster.models.publish(name).bytes < old.bytes - 300 * 8


def test_versions_and_copies_follow_altered_limits(cluster, name, tmp_path):
    random, keys = np.random.default_rng(0), np.arange(2000, dtype=np.uint64)
    table = make_model(cluster, name, 1000, admit_after=2)
    train(table, range(500))
    versions, path = paramo.Versions(name, tmp_path), tmp_path / "delta.npz"
    old, exported = cluster.models.publish(name, tmp_path), rows(table)
    versions.promote(old)
    with serve(name, tmp_path) as (_, client):
        for turn, admit_after in enumerate([5, 5, 1, 1, 3, 2]):
            before = rows(table)
            cluster.alter(table.name, admit_after=admit_after)
            assert rows(table) == before
            train(table, random.choice(keys, 200), turn)
            if turn % 2:
                cluster.alter(table.name, max_rows=448)
                wait_until(lambda: len(rows(table)) <= 448)
                cluster.alter(table.name, max_rows=10**6)
            new = versions.get(release(cluster, name, tmp_path))
            expected = contents(table)
            got = client.lookup({table.name: keys}, version=new.number)
            assert_array_equal(got.rows[table.name], table.pull(keys))
            assert set(keys[got.found[table.name]]) == expected.keys()
            assert contents_of(cluster, name, new) == expected
            cluster.models.copy(name, f"{name}-{turn}")
            assert contents(cluster.table(f"{name}-{turn}.rows")) == expected

            path.unlink(missing_ok=True)
            paramo.SnapshotStore(new.snapshot_url).export(
                new.snapshot, table.name, path, since=old.snapshot
            )
            with np.load(path) as delta:
                for key in delta["deleted"].tolist():
                    exported.pop(key, None)
                values = delta["values"].tolist()
                exported |= zip(delta["keys"].tolist(), values, strict=True)
            assert exported == rows(table)
            old = new
