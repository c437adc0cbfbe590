"""A server on an imitation of a kernel with pages of 64 KiB."""

import subprocess
from pathlib import Path

import numpy as np
from support.storage_cluster import StorageCluster
from support.waiting import TIMEOUT, wait_until

import paramo

DIM = 248  # A row takes 1 KiB, so 32 rows fill a block of half a page.
BLOCKS = 100


def connect(cluster):
    return paramo.connect(cluster.address, timeout=TIMEOUT, deadline=TIMEOUT)


def append(table, batch, rows):
    keys = np.arange(rows) + batch * rows
    table.push(keys, np.ones((rows, table.dim), np.float32))


def is_intact(client):
    return (client.table("kept").pull(np.arange(32 * BLOCKS)) == -1).all()


def test_rows_survive_the_release_of_their_neighbours(tmp_path):
    library = tmp_path / "page_size.so"
    source = Path(__file__).with_name("page_size_preload.cc")
    subprocess.check_call(["c++", "-shared", "-fPIC", "-o", library, source])
    with StorageCluster(tmp_path, shards=1,
                        flags=["--memory-limit=256MiB", "--threads=2"],
                        wrapper=["env", f"LD_PRELOAD={library}"]) as cluster:
        cluster.start()
        with connect(cluster) as client:
            kept, dropped = (client.table(name, dim=DIM, rule=paramo.SGD(lr=1))
                             for name in ("kept", "dropped"))
            for batch in range(BLOCKS):
                append(kept, batch, 32)
                append(dropped, batch, 96)
            client.drop("dropped")
            server = cluster.processes["server-1"]
            wait_until(lambda: server.poll() is not None or cluster.output(
                "server-1").count("page size: released") > BLOCKS / 2)
            assert server.poll() is None
            assert is_intact(client)
        cluster.kill()
        cluster.start()  # Recovery maps the log.
        with connect(cluster) as client:
            assert is_intact(client)
