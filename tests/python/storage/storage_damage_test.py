"""A flipped bit in any file of a server is either detected or harmless.

STORAGE_SEED chooses the bits and STORAGE_FLIPS their number per kind of file.
"""

import collections
import os
import random
import re
import shutil

import pytest
import storage_sample as sample
from support.storage_cluster import (
    FAILOVER,
    StartFailed,
    StorageCluster,
    copy_sparse,
)

import paramo

pytestmark = pytest.mark.in_memory

SEED = int(os.environ.get("STORAGE_SEED", "1"))
FLIPS = int(os.environ.get("STORAGE_FLIPS", "1"))
# These files do not depend on how the server has ended, so the default run
# damages them after only one ending.
SAME_FOR_ALL_ENDINGS = r"/(CURRENT|IDENTITY|OPTIONS|LOG)"


@pytest.fixture(scope="module", params=sample.ENDINGS)
def original(request, tmp_path_factory):
    root = tmp_path_factory.mktemp(request.param, numbered=False)
    with StorageCluster(root, flags=sample.FLAGS) as cluster:
        sample.write(cluster, request.param)
    return root


def start_with_flip(original, root, file, bit):
    """Returns what became of the server; fails if it serves a wrong value."""
    shutil.rmtree(root)
    copy_sparse(original, root)
    with open(root / file.relative_to(original), "r+b") as damaged:
        byte = os.pread(damaged.fileno(), 1, bit // 8)[0] ^ (1 << bit % 8)
        os.pwrite(damaged.fileno(), bytes([byte]), bit // 8)
    # A damaged server registers anew once its old incarnation counts as down.
    with StorageCluster(root, flags=sample.FLAGS,
                        failure_timeout=FAILOVER) as cluster:
        try:
            cluster.start()
        except StartFailed as failed:
            assert cluster.processes["server-1"].returncode == 1
            assert re.search("DATA_LOSS|FAILED_PRECONDITION", str(failed))
            return "refused"
        reported = "is incomplete" in cluster.output("server-1")
        try:
            with paramo.connect(cluster.address, timeout=1 if reported else 30,
                                deadline=1 if reported else 30) as client:
                sample.check(client)
        except (paramo.Unavailable, paramo.DeadlineExceeded):
            assert reported
            return "offline"
    return "harmless"


@pytest.mark.parametrize(
    "exhaustive", [False, pytest.param(True, marks=pytest.mark.soak)])
def test_random_flips_in_every_kind_of_file(original, tmp_path, exhaustive):
    server = original / "server-1"
    kinds = collections.defaultdict(list)
    for file in sorted(server.rglob("*")):
        if file.is_file() and file.stat().st_size > 0:
            name = str(file.relative_to(server))
            kinds[re.sub(r"\d[\da-f]*", "N", name)].append(file)
    assert {"PARAMO", "log/buffer", "log/N-N.log", "marks/log", "marks/meta",
            "marks/rows", "meta/N.log", "meta/N.sst", "rows/MANIFEST-N",
            "rows/N.sst"} <= set(kinds)
    rng = random.Random(SEED)
    if original.name != sample.ENDINGS[0] and not exhaustive:
        kinds = {kind: files for kind, files in kinds.items()
                 if not re.search(SAME_FOR_ALL_ENDINGS, kind)}
    for files in list(kinds.values()) * FLIPS:
        file = rng.choice(files)
        # Most of the log buffer is unused; its header comes first.
        size = 88 if file.name == "buffer" else file.stat().st_size
        bit = rng.randrange(size * 8)
        print(f"seed {SEED}: {file.relative_to(server)} bit {bit}", end=" ")
        print(start_with_flip(original, tmp_path, file, bit))


def test_a_torn_looking_metadata_log_is_detected(original, tmp_path):
    wal = max(original.glob("server-1/meta/*.log"))
    # Bytes 4 and 5 hold the length of the first record.
    assert start_with_flip(original, tmp_path, wal, 5 * 8 + 6) == "offline"


def test_rolled_back_rows_are_served_by_the_other_replica(tmp_path):
    with StorageCluster(tmp_path, servers=2, flags=sample.FLAGS,
                        failure_timeout=FAILOVER) as cluster:
        cluster.start()
        with paramo.connect(cluster.address, timeout=60) as client:
            table = client.table("t", dim=4, rule=paramo.SGD(lr=1))
            table.push(sample.KEYS, -sample.gradient(1))
        cluster.stop()
        manifest = max(tmp_path.glob("server-1/rows/MANIFEST-*"))
        manifest.write_bytes(manifest.read_bytes()[:-1])
        cluster.start()
        assert "has lost writes" in cluster.output("server-1")
        assert list(tmp_path.glob("server-1/rows.damaged-1/*.sst"))
        with paramo.connect(cluster.address, timeout=60) as client:
            rows = client.table("t").pull(sample.KEYS)
            assert (rows == sample.gradient(1)).all()
        cluster.stop()
        cluster.start()
        assert "the store is damaged" not in cluster.output("server-1")
