"""Helpers for tests that damage the files of a StorageCluster."""

import contextlib
import json
import os
import subprocess

import numpy as np
from support.storage_cluster import CLI_PERIOD
from support.waiting import TIMEOUT, wait_until

import paramo
from paramo.local import binary

KEYS = np.arange(2000)
DIM = 64
EVICTED = {"memory_budget": 1 << 14}  # options of a counter


def run(cluster, *args):
    return subprocess.run(
        [binary("paramo"), *args, f"--address={cluster.address}"],
        capture_output=True,
        text=True,
    )


def status(cluster):
    return json.loads(run(cluster, "status", "--output=json").stdout or "{}")


def wait_until_healthy(cluster):
    cluster.settle()
    wait_until(lambda: status(cluster).get("health") == "ok", CLI_PERIOD)


@contextlib.contextmanager
def counter(cluster, name="counts", **options):
    """Opens a table whose values count the calls of `add_one`."""
    with paramo.connect(
        cluster.address, timeout=TIMEOUT, deadline=TIMEOUT
    ) as client:
        yield client.table(name, dim=DIM, rule=paramo.SGD(lr=1), **options)


def add_one(table, keys=KEYS):
    table.push(keys, np.full((len(keys), DIM), -1, np.float32))


def counts(table, keys=KEYS):
    values = table.pull(keys)
    first = values.item(0)
    return {first, *values[values != first].tolist()}


def lead_all_shards(cluster, server):
    """Makes `server` the primary, so that new connections read its replicas."""
    identity = (cluster.root / server / "PARAMO").read_text()
    number = identity.split("\nserver ")[1].split()[0]
    for shard in range(cluster.shards):
        cluster.cli("shard", "transfer", str(shard), f"--to={number}")


def counts_on(cluster, server, keys=KEYS):
    """Returns the counts in the replicas of `server`."""
    lead_all_shards(cluster, server)
    with paramo.connect(cluster.address, deadline=TIMEOUT) as client:
        return counts(client.table("counts"), keys)


def in_sync_counts(cluster):
    shards = cluster.cli("shard", "list")
    return {len(str(shard["in_sync"]).split()) for shard in shards}


def formats(folder):
    """Returns the formats of RocksDB's table files below `folder`."""
    return {path.read_bytes()[-12] for path in folder.rglob("*.sst")}


def row_files(cluster, server="server-1"):
    """The files of pages. The others, of entries, are much smaller."""
    files = (cluster.root / server / "rows").glob("*.sst")
    return [file for file in files if file.stat().st_size > 20_000]


def damage_rows(cluster, server="server-1"):
    """Damages every file of pages, and returns these files."""
    files = row_files(cluster, server)
    assert files
    for file in files:
        flip_bits(file)
    return files


def flip_bits(path, places=(1, 3, 5, 7)):
    """Flips a bit at each of the given eighths of the file, in place."""
    with open(path, "r+b") as file:
        size = os.fstat(file.fileno()).st_size
        for eighth in places:
            at = size * eighth // 8
            byte = os.pread(file.fileno(), 1, at)[0]
            os.pwrite(file.fileno(), bytes([byte ^ 1]), at)
