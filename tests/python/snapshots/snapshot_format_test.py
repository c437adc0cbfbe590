"""Stored snapshots: a committed one, and damaged ones from a second writer.

The writer in this file follows docs/formats/snapshot.md.
"""

import os
import re
import struct
import time
from pathlib import Path

import numpy as np
import paramo
import pytest
from support.local_cluster import PatientCluster
from support.snapshots import contents, rows, table_names, train

GOLDEN = Path(os.environ["PARAMO_SOURCE"]) / "tests/golden/snapshot_format_1"
MANIFEST = "manifests/a.manifest"
CHUNK = "chunks/00000000000000aa/00000000000000bb"
RECORDS = b"".join(struct.pack("<QQ4I4f", key, 1, 0, 1, 0, 0, key, 1, 2, 3)
                   for key in (5, 9))


def crc32c(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return struct.pack("<I", crc ^ 0xFFFFFFFF)


def varint(n):
    return bytes([n]) if n < 128 else bytes([n & 127 | 128]) + varint(n >> 7)


def field(number, value):
    if isinstance(value, int):
        return varint(number << 3) + varint(value)
    return varint(number << 3 | 2) + varint(len(value)) + value


def fixed64(number, value):
    return struct.pack("<BQ", number << 3 | 1, value)


def write(root, name, *, version=1, dim=4, slots=0, records=2, chunks=(0xBB,),
          tables=1, data=RECORDS, listed_crc=None):
    crc = crc32c(struct.pack("<Q", 0xBB) + data)
    layer = fixed64(1, 0xAA) + b"".join(
        field(2, fixed64(1, chunk) + field(2, records) + b"\x1d"
              + (listed_crc or crc)) for chunk in chunks)
    spec = field(1, name.encode()) + field(2, dim) + field(4, field(1, b"sgd"))
    table = field(1, spec) + field(3, slots) + field(4, 2) + field(5, layer)
    manifest = (b"PRMOSNAP" + struct.pack("<I", version) + field(1, b"a")
                + fixed64(2, 0xAA) + field(10, table) * tables)
    for path, body in ((MANIFEST, manifest + crc32c(manifest)),
                       (CHUNK, data + crc)):
        (root / path).parent.mkdir(parents=True, exist_ok=True)
        (root / path).write_bytes(body)


def assert_refused(cluster, table, root, message):
    train(table, [5, 6])
    before = table_names(cluster), contents(table)
    with pytest.raises(paramo.ParamoError, match=message):
        cluster.restore("a", root, overwrite=True)
    assert (table_names(cluster), contents(table)) == before


def test_committed_snapshot_keeps_opening():
    # "base" follows a gradient of (2, 4) for the keys 1 to 20 of "sparse", with
    # Momentum(lr=0.5, momentum=0.5). "next" adds a second gradient for key 1
    # and the deletion of key 2. Never regenerate these files.
    store = paramo.SnapshotStore(GOLDEN)
    assert [(s.name, s.parent) for s in store.list()] == [
        ("base", ""), ("next", "base")]
    with paramo.connect(PatientCluster(shards=2)) as cluster:
        assert cluster.restore("next", store).jobs == {"train": 2}
        sparse = cluster.table("sparse")
        assert rows(sparse) == {1: [-2.5, -5]} | {
            key: [-1, -2] for key in range(3, 21)}
        assert sparse.read([1, 3]).state["velocity"].tolist() == [
            [3, 6], [2, 4]]
        dense = cluster.dense("dense", {"w": np.zeros((2, 3))})
        assert dense.pull()["w"].tolist() == [[0, 1, 2], [3, 4, 5]]
        # Its rows expire after a minute, not counting the time in the store.
        expiring = cluster.table("expiring").read([1])
        assert expiring.values.tolist() == [[7]]
        assert abs(int(expiring.state["last_use"][0]) - time.time()) < 60
        with cluster.job("train") as job:
            assert job.step == 2


def test_unlisted_files_are_ignored_and_kept(cluster, name, tmp_path):
    write(tmp_path, name)
    extras = [tmp_path / f"{CHUNK}.{i}" for i in range(2000)]
    extras += [tmp_path / "manifests/.DS_Store", tmp_path / "manifests/notes"]
    for path in extras:
        path.touch()
    os.link(tmp_path / CHUNK, tmp_path / "hard-linked backup")
    cluster.restore("a", tmp_path)
    assert rows(cluster.table(name)) == {5: [5, 1, 2, 3], 9: [9, 1, 2, 3]}
    assert paramo.SnapshotStore(tmp_path).delete("a") == len(RECORDS) + 4
    assert all(path.exists() for path in extras)


@pytest.mark.parametrize(("change", "message"), [
    ({"version": 2}, "a.manifest.*format 2.*upgrade"),
    ({"records": 2**64 - 1}, "invalid record count"),
    ({"records": 2**60 + 2}, "invalid record count"),
    ({"records": 3}, f"{CHUNK} ends at offset 100"),
    ({"chunks": (0xBB, 0xBB)}, f"{CHUNK} is listed twice"),
    ({"chunks": (0xBB, 0xCC)}, "00cc is missing"),
    ({"chunks": ()}, "has 2 rows, but its chunks hold only 0"),
    ({"listed_crc": b"1234"}, "checksum mismatch"),
    ({"tables": 2}, "repeated"),
    ({"dim": 0}, "invalid row size"),
    ({"dim": 2**31}, "invalid row size"),
    ({"dim": 2, "slots": 2}, "does not match its dim and rule"),
    ({"dim": 8}, "dim 4 in the cluster but dim 8"),
    ({"data": RECORDS[:-4] + struct.pack("<f", np.nan)}, "restoring table"),
])
def test_inconsistent_snapshot_is_refused(cluster, table, tmp_path, change,
                                          message):
    write(tmp_path, table.name, **change)
    assert_refused(cluster, table, tmp_path, message)


DAMAGE = {
    "truncated": lambda path: os.truncate(path, 40),
    "empty": lambda path: os.truncate(path, 0),
    "sparse terabyte": lambda path: os.truncate(path, 10**12),
    "symbolic link": lambda path: path.symlink_to(path.rename(f"{path}.x")),
    "named pipe": lambda path: path.unlink() or os.mkfifo(path),
    "directory": lambda path: path.unlink() or path.mkdir(),
}


@pytest.mark.parametrize("file", [MANIFEST, CHUNK])
@pytest.mark.parametrize("damage", DAMAGE)
def test_damaged_file_is_named(cluster, table, tmp_path, file, damage):
    write(tmp_path, table.name)
    DAMAGE[damage](tmp_path / file)
    assert_refused(cluster, table, tmp_path, re.escape(str(tmp_path / file)))


@pytest.mark.parametrize("file", [MANIFEST, CHUNK])
def test_every_byte_is_checksummed(tmp_path, file):
    write(tmp_path, "t")
    intact = (tmp_path / file).read_bytes()
    for offset in range(len(intact)):
        damaged = bytearray(intact)
        damaged[offset] ^= 1 << offset % 8
        (tmp_path / file).write_bytes(damaged)
        with pytest.raises(paramo.DataLoss, match=f"{file}.*offset"):
            paramo.SnapshotStore(tmp_path).verify("a")


def test_damaged_manifest_is_listed_and_can_be_deleted(tmp_path):
    write(tmp_path, "t")
    (tmp_path / "manifests/b.manifest").touch()
    store = paramo.SnapshotStore(tmp_path)
    assert {s.name: bool(s.error) for s in store.list()} == {
        "a": False, "b": True}
    assert store.delete("b") == 0
    assert store.verify("a").rows == 2
