"""A server survives a full btrfs, where even an overwrite needs free space."""

import contextlib
import subprocess
from pathlib import Path

import pytest
from storage_full_disk_test import Blocks, expect_recovery, fill_disk
from support.processes import frozen, started
from support.storage_cluster import StorageCluster, copy_sparse
from support.waiting import TIMEOUT

import paramo


@pytest.fixture
def btrfs(tmp_path):
    """Mounts 256 MiB in a private namespace, which ends with the test."""
    script = (
        "mkdir disk && truncate -s 256M image && mkfs.btrfs -q image >&2 && "
        "mount -o loop image disk && rm image && echo ready && exec cat"
    )
    with started(
        ["unshare", "--mount", "sh", "-c", script],
        cwd=tmp_path,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    ) as holder:
        if holder.stdout.readline() != b"ready\n":
            pytest.skip("needs root, a loop device and a kernel with btrfs")
        yield Path(f"/proc/{holder.pid}/root{tmp_path}/disk")


def take_every_block(disk):
    # After a sync, the next write to each mapped page needs a new block.
    for _ in range(2):
        subprocess.run(["sync", "-f", disk], check=True)
        fill_disk(disk)
    with open(disk / "filler", "ab", buffering=0) as filler:
        with contextlib.suppress(OSError):
            for _ in range(4096):
                filler.write(bytes(4096))


def test_a_moved_directory_keeps_its_pushes_on_a_full_btrfs(tmp_path, btrfs):
    server = tmp_path / "server-1"
    with StorageCluster(tmp_path, flags=["--log-buffer-bytes=64MiB"]) as nodes:
        nodes.start()
        with paramo.connect(nodes.address, deadline=TIMEOUT) as client:
            blocks = Blocks(client, "kept")
            blocks.push()
            # The directory has a buffer, as one of an earlier release does.
            nodes.kill("server-1")
            copy_sparse(server.rename(tmp_path / "before"), btrfs)
            server.symlink_to(btrfs)
            nodes.start()
            blocks.push()
            with frozen(nodes.processes["server-1"].pid):
                take_every_block(btrfs)
            blocks.push_until_refused()
            blocks.check()
            (btrfs / "filler").unlink()
            subprocess.run(["sync", "-f", btrfs], check=True)
            expect_recovery(nodes, blocks)
            for _ in range(2):
                # A write to it would race with the release of the reserve.
                assert not (server / "log/buffer").exists()
                assert "is incomplete" not in nodes.output("server-1")
                nodes.kill("server-1")
                nodes.start()
            blocks.check()
