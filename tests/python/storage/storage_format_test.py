"""The files of a later RocksDB are not damage.

Release 0.7.0 wrote the archive `format6` with the wheel's RocksDB 9.10. Its two
servers were started three times, and took one `add_one` each time.
"""

import re
import struct
import subprocess

import pytest
from compat.archives import unpacked_cluster
from storage_compat_test import crc32c
from storage_faults import (
    add_one,
    counter,
    counts,
    formats,
    run,
    wait_until_healthy,
)
from support.storage_cluster import FAILOVER, StorageCluster
from support.waiting import TIMEOUT, wait_until

from paramo.local import binary

pytestmark = pytest.mark.in_memory

DATABASES = ["coordinator/store", "server-1/meta", "server-1/rows"]


@pytest.fixture
def root(tmp_path):
    with unpacked_cluster("eea50de8", "format6", tmp_path):
        yield tmp_path


def reads_format_6():
    linked = subprocess.check_output(["ldd", binary("paramo-server")])
    version = re.search(rb"librocksdb\.so\.([0-9.]+)", linked)[1]
    return [int(x) for x in version.split(b".")] >= [8, 6]


def read_files(folder):
    return {x: x.is_file() and x.read_bytes() for x in folder.rglob("*")}


def refusal(root, name):
    """Returns the output of a start that fails and changes nothing."""
    before = read_files(root)
    program = binary("paramo-" + name.partition("-")[0])
    flags = [f"--data-dir={root / name}", "--listen=127.0.0.1:0"]
    if name != "coordinator":
        with StorageCluster(root) as nodes:
            flags.append(f"--coordinator={nodes.address}")
    done = subprocess.run(
        [program, *flags, "--metrics-listen=127.0.0.1:0"],
        capture_output=True,
        text=True,
        timeout=TIMEOUT,
    )
    assert done.returncode > 0
    assert read_files(root) == before
    return done.stderr


def test_format_6_is_converted_or_refused_untouched(root):
    assert all(6 in formats(root / database) for database in DATABASES)
    if not reads_format_6():
        for name in "coordinator", "server-1":
            output = refusal(root, name)
            assert "has table format 6" in output and "the wheel" in output
            assert "DATA_LOSS" not in output and "recover" not in output
        return
    with StorageCluster(root, servers=2) as nodes:
        nodes.start()
        with counter(nodes) as table:
            assert counts(table) == {3}
            add_one(table)
        nodes.stop()
    assert formats(root) == {5}


def test_a_footer_with_a_wrong_checksum_is_damage(root):
    for path in (root / "coordinator").rglob("*.sst"):
        data = bytearray(path.read_bytes())
        data[-12] ^= 0x40
        path.write_bytes(data)
    assert "paramo cluster recover" in refusal(root, "coordinator")


@pytest.mark.parametrize("database", DATABASES)
def test_a_later_manifest_is_refused_untouched(root, database):
    for path in root.rglob("*.sst"):  # they would be refused first
        path.unlink()
    (manifest,) = (root / database).glob("MANIFEST-*")
    record = bytes([1, 77])  # a whole record, with an unassigned tag
    (crc,) = struct.unpack("<I", crc32c(record))
    masked = ((crc >> 15 | crc << 17) + 0xA282EAD8) % 2**32
    with open(manifest, "ab") as file:
        file.write(struct.pack("<IH", masked, 1) + record)
    output = refusal(root, database.partition("/")[0])
    assert f"{database} has a later format" in output


def put_back(nodes):
    """Follows "A store that was set aside by mistake" in recovery.md."""
    for name in nodes.servers:
        server = nodes.root / name
        (server / "rows").rename(server / "rows.damaged-0")
        (server / "rows.damaged-1").rename(server / "rows")
        (server / "RESTORED").touch()
    nodes.start()
    done = run(nodes, "cluster", "recover", "--yes-lose-data")
    assert done.returncode == 0, done.stderr
    assert nodes.cli("cluster", "losses", "--acknowledge")
    wait_until_healthy(nodes)


@pytest.mark.parametrize(("servers", "ending"), [(1, "stop"), (2, "kill")])
def test_stores_that_were_set_aside_can_be_put_back(tmp_path, servers, ending):
    nodes = StorageCluster(tmp_path, servers=servers, failure_timeout=FAILOVER)
    with nodes:
        for end in nodes.stop, getattr(nodes, ending):
            nodes.start()
            nodes.settle()
            with counter(nodes) as table:
                add_one(table)
            end()
        for path in tmp_path.glob("server-*/*/CURRENT"):
            path.rename(path.with_suffix(".hidden"))
        nodes.start()
        wait_until(lambda: "cluster recover" in nodes.output("server-1"))
        nodes.stop()
        for path in tmp_path.glob("server-*/*.damaged-1/CURRENT.hidden"):
            path.rename(path.with_suffix(""))
        put_back(nodes)
        nodes.stop()
        nodes.start()
        assert "is incomplete" not in nodes.output("server-1")
        with counter(nodes) as table:
            add_one(table)
            assert counts(table) == {3}
