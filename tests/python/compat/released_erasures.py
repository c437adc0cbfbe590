"""The data directories and the stores in RELEASE-erased.tar.xz.

The model `before` has the rows of KEYS in a version and in a snapshot. It was
then renamed to `after`, and the key ERASED was erased under that name.
Committed archives depend on everything defined here.
"""

from pathlib import Path

from archives import remove_scratch_files
from support.storage_cluster import StorageCluster
from support.versions import make_model
from support.waiting import TIMEOUT

import paramo

KEYS, ERASED = range(10), 7


def cluster_in(directory: Path) -> StorageCluster:
    return StorageCluster(
        directory, shards=2, flags=["--log-buffer-bytes=64MiB"]
    )


def erase(nodes: StorageCluster, key: int, *flags: str) -> None:
    nodes.cli("table", "erase", "after.rows", f"--key={key}", *flags)


def write(directory: Path) -> None:
    with cluster_in(directory) as nodes:
        nodes.start()
        with paramo.connect(nodes.address, timeout=TIMEOUT) as client:
            make_model(client, "before", rows=len(KEYS))
            client.models.publish("before", directory / "versions")
            client.snapshot("whole", directory / "snapshots")
            client.models.rename("before", "after")
        erase(nodes, ERASED)
        nodes.stop()
    remove_scratch_files(directory)
