"""Directories written by released binaries open with all of their data."""

import ctypes
import fcntl
import re
import shutil
import struct
import subprocess
import zlib
from pathlib import Path

import pytest
import storage_16bit_sample as sample_16bit
import storage_decay_sample as sample_decay
import storage_lifecycle as lifecycle
import storage_records_sample as sample_records
import storage_sample as sample
from support.local_cluster import PatientCluster
from support.storage_cluster import FAILOVER, PATIENT, StorageCluster

import paramo

pytestmark = pytest.mark.in_memory

ARCHIVES = Path(__file__).parents[2] / "compat"
RELEASES = ["9063798", "a2f3b90", "d2cd986c", "97d8b3fd", "c5e0233e",
            "236a64cd", "eea50de8", "5ddf7912", "57b2a58d", "1a8d40d2",
            "52d45c07"]
# These archives also hold the tables and snapshots of storage_lifecycle.py.
LIFECYCLE_RELEASES = RELEASES[1:]
# These also hold the tables of storage_16bit_sample.py.
RELEASES_16BIT = RELEASES[2:]
# These also hold the tables of storage_records_sample.py.
RECORDS_RELEASES = RELEASES[3:]
# These also hold the tables of storage_decay_sample.py.
DECAY_RELEASES = RELEASES[4:]
THIS_BOOT = Path("/proc/sys/kernel/random/boot_id").read_bytes().strip()
OTHER_BOOT = b"00000000-0000-4000-8000-000000000000"
# Each archive, and whether the machine has rebooted since it was written. The
# archives alternate, so that every pair of the three values occurs.
UPGRADES = [(release, ending, (i + j) % 2 == 0)
            for i, release in enumerate(RELEASES)
            for j, ending in enumerate(sample.ENDINGS)]


def crc32c(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = (crc >> 1) ^ (0x82F63B78 if crc & 1 else 0)
    return struct.pack("<I", crc ^ 0xFFFFFFFF)


def xxh3(data):
    function = ctypes.CDLL("libxxhash.so.0").XXH3_64bits
    function.restype = ctypes.c_uint64
    return struct.pack("<Q", function(data, ctypes.c_size_t(len(data))))


def replace_marked_crc(mark, old_crc, new_crc):
    fields = mark.read_bytes()[:48] if mark.exists() else b""
    if fields[12:16] == old_crc:
        fields = fields[:12] + new_crc + fields[16:]
        mark.write_bytes(fields + xxh3(fields))


def set_boot_id(server, boot_id, *, keeps_stamp=False):
    """Changes the boot id and the checksums over it (docs/formats).

    As after a power loss, the exit stamp proves nothing unless `keeps_stamp`.
    """
    text = (server / "PARAMO").read_bytes().rpartition(b"crc32 ")[0]
    text = re.sub(rb"boot \S+", b"boot " + boot_id, text)
    (server / "PARAMO").write_bytes(text + b"crc32 %08x\n" % zlib.crc32(text))
    with open(server / "log/buffer", "r+b") as buffer:
        buffer.seek(16)
        buffer.write(boot_id)
        if not keeps_stamp:
            buffer.seek(4056)  # the run that the stamp belongs to
            buffer.write(bytes(8))
    for segment in server.glob("log/*.log"):
        data = bytearray(segment.read_bytes())
        old_crc = data[8:12]
        data[56:92] = boot_id
        data[8:12] = crc32c(data[12:128])
        replace_marked_crc(server / "marks/log", old_crc, bytes(data[8:12]))
        at = 128
        while data[at + 28:at + 32] == old_crc:
            data[at + 28:at + 32] = data[8:12]
            data[at + 4:at + 8] = crc32c(data[at + 8:at + 40])
            at += 40 + struct.unpack_from("<I", data, at + 24)[0]
        segment.write_bytes(data)


def unpack(release, ending, root):
    """Also keeps the archive's snapshots, to decompress it only once."""
    path = ARCHIVES / f"{release}-{ending}.tar.xz"
    subprocess.run(["tar", "-xof", path, "-C", root], check=True)
    shutil.copytree(root, root.parent / path.name, dirs_exist_ok=True,
                    ignore=shutil.ignore_patterns("server-*", "coordinator*"))
    return path


def snapshots_of(release, root):
    """Returns a directory with the snapshots and the recorded values."""
    kept = root.parent / f"{release}-stopped.tar.xz"
    if not kept.exists():
        unpack(release, "stopped", root)
    return kept


def check_and_train(client, store, other_tables):
    """Ends with a snapshot in the store that the release wrote."""
    sample.check(client, [*lifecycle.NAMES, *other_tables])
    lifecycle.check(client, lifecycle.PHASES)
    lifecycle.check_expiry(client)
    lifecycle.train(client, lifecycle.PHASES + 1)
    lifecycle.check(client, lifecycle.PHASES + 1)
    client.snapshot("upgraded", store)
    lifecycle.check_row_counts(paramo.SnapshotStore(store).verify("upgraded"),
                               lifecycle.PHASES + 1)


def check_and_restore(client, store):
    lifecycle.check(client, lifecycle.PHASES + 1)
    lifecycle.check_expiry(client)
    client.restore("upgraded", store, overwrite=True)
    lifecycle.check(client, lifecycle.PHASES + 1)


@pytest.mark.parametrize(("release", "ending", "rebooted"), UPGRADES)
def test_values_and_optimizer_state_survive_an_upgrade(
        tmp_path, release, ending, rebooted):
    check_upgrade(tmp_path, release, ending, rebooted)


@pytest.mark.parametrize(("release", "ending", "rebooted"), UPGRADES)
def soak_the_other_combinations_survive_an_upgrade(
        tmp_path, release, ending, rebooted):
    check_upgrade(tmp_path, release, ending, not rebooted)


def check_upgrade(tmp_path, release, ending, rebooted):
    path = unpack(release, ending, tmp_path)
    # A server that may have lost pushes registers once its last run is down.
    timeout = FAILOVER if ending == "killed" and rebooted else PATIENT
    cluster = StorageCluster(tmp_path, servers=2, failure_timeout=timeout)
    with open(path) as archive, cluster:
        # The archive fixes the ports, so concurrent test runs take turns.
        fcntl.flock(archive, fcntl.LOCK_EX)
        for name in cluster.servers:
            set_boot_id(tmp_path / name, OTHER_BOOT if rebooted else THIS_BOOT)
        cluster.start()
        if ending == "killed" and rebooted:
            # The servers cannot know that the power loss took nothing.
            for shard in range(cluster.shards):
                cluster.cli("shard", "unsafe-promote", str(shard), "--server=1",
                            "--yes-lose-data")
        with paramo.connect(cluster.address, timeout=60) as client:
            other_tables = set()
            if release in DECAY_RELEASES:
                sample_decay.check(client)
                other_tables |= sample_decay.NAMES
            if release in RECORDS_RELEASES:
                sample_records.check(client)
                other_tables |= sample_records.NAMES
            if release in RELEASES_16BIT:
                sample_16bit.check(client, tmp_path, "logged")
                sample_16bit.check_one_more_step(client)
                other_tables |= sample_16bit.NAMES
            if release in LIFECYCLE_RELEASES:
                check_and_train(client, tmp_path / "snapshots", other_tables)
            else:
                sample.check(client)
        for name in cluster.servers:
            assert "damaged" not in cluster.output(name)
        cluster.stop()
        cluster.start()
        with paramo.connect(cluster.address, timeout=60) as client:
            sample.check_values(client, sample.STEPS + 1)
            if release in DECAY_RELEASES:
                sample_decay.check_values(client, sample_decay.STEPS + 1)
            if release in LIFECYCLE_RELEASES:
                check_and_restore(client, tmp_path / "snapshots")


@pytest.fixture(scope="module")
def cluster():
    with paramo.connect(PatientCluster(servers=1, shards=2)) as cluster:
        yield cluster


@pytest.mark.parametrize("release", LIFECYCLE_RELEASES)
def test_snapshots_of_a_release_restore_exactly(cluster, tmp_path, release):
    root = snapshots_of(release, tmp_path)
    for phase in lifecycle.SNAPSHOT_PHASES:
        restored = cluster.restore(f"phase-{phase}", root / "snapshots",
                                   overwrite=True)
        lifecycle.check_row_counts(restored, phase)
        lifecycle.check(cluster, phase)
        if release in RELEASES_16BIT:
            sample_16bit.check(cluster, root, "stored")
        lifecycle.train(cluster, phase + 1)
        lifecycle.check(cluster, phase + 1)
