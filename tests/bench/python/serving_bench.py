"""Measures a serving replica beside Redis, with the same rows in both.

    deploy/python tests/bench/python/serving_bench.py [--rows 10000000]

It needs Debian's redis-server, `deploy/python -m pip install redis hiredis`,
and about 7 GiB of memory and 6 GiB of disk at the default size.
"""

import argparse
import contextlib
import json
import re
import socket
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np
import redis

import paramo

DIM, LOOKUP_KEYS, BATCH_ROWS = 32, 500, 50_000
RANDOM = np.random.default_rng(0)


def redis_command(name, *columns):
    """Encodes a command whose arguments are the rows of `columns`, in turn."""
    count, parts = len(columns[0]), []
    for column in columns:
        data = column.view(np.uint8).reshape(count, -1)
        before, after = (
            np.tile(np.frombuffer(text, np.uint8), (count, 1))
            for text in (b"$%d\r\n" % data.shape[1], b"\r\n")
        )
        parts += before, data, after
    head = b"*%d\r\n$4\r\n%s\r\n" % (count * len(columns) + 1, name)
    return head + np.hstack(parts).tobytes()


class RedisRows:
    """A private Redis without persistence, with binary keys and values."""

    def __init__(self, stack, folder):
        with socket.create_server(("127.0.0.1", 0)) as free:
            address = free.getsockname()
        self.process = subprocess.Popen(
            ["redis-server", "--bind", address[0], "--port", str(address[1])]
            + ["--save", "", "--dir", folder],
            stdout=subprocess.PIPE,
        )
        stack.enter_context(self.process)
        stack.callback(self.process.kill)
        assert any(b"Ready to accept" in line for line in self.process.stdout)
        self.client = redis.Redis(*address)
        self.link = stack.enter_context(socket.create_connection(address))

    def assign(self, keys, rows):
        self.link.sendall(redis_command(b"MSET", keys, rows))
        assert self.link.recv(5, socket.MSG_WAITALL) == b"+OK\r\n"

    def lookup(self, keys):
        values = self.client.mget(keys.view("V8").tolist())
        return np.frombuffer(b"".join(values), np.float32).reshape(-1, DIM)

    def exchange(self, command):
        """Sends an encoded MGET, and reads the reply without parsing it."""
        row_bytes = len(f"${4 * DIM}\r\n\r\n") + 4 * DIM
        size = len(f"*{LOOKUP_KEYS}\r\n") + LOOKUP_KEYS * row_bytes
        self.link.sendall(command)
        self.link.recv(size, socket.MSG_WAITALL)


def create_model(cluster):
    table = cluster.table("m.rows", DIM, rule=paramo.RowwiseAdagrad(lr=0.1))
    entry = {"kind": "parameter", "placement": "table", "table": table.name}
    manifest = {"format": 1, "origin": "m", "dense": "servers"}
    manifest["entries"] = {"rows": entry | {"shape": [None, DIM]}}
    records = paramo.Records(cluster, "m.model")
    records.commit({"manifest": json.dumps(manifest).encode()})
    return table


def assign(keys, *stores):
    for first in range(0, len(keys), BATCH_ROWS):
        batch = keys[first : first + BATCH_ROWS]
        rows = RANDOM.random((len(batch), DIM), np.float32)
        for store in stores:
            store.assign(batch, rows)


def sample(keys):
    return keys[RANDOM.integers(len(keys), size=LOOKUP_KEYS)]


def timed(call, *args):
    start = time.perf_counter()
    call(*args)
    return time.perf_counter() - start


def compare_lookups(lookup, cache, keys, count):
    """Takes turns, so that all see the same load, and uses fresh keys."""
    batch = sample(keys)
    assert np.array_equal(lookup(batch), cache.lookup(batch))
    times = [
        (
            timed(lookup, sample(keys)),
            timed(cache.lookup, sample(keys)),
            timed(cache.exchange, redis_command(b"MGET", sample(keys))),
        )
        for _ in range(count)
    ]
    names = "Paramo", "Redis, redis-py", "Redis, socket only"
    results = np.percentile(times, [50, 99], axis=0).T * 1e3
    for name, (median, p99) in zip(names, results, strict=True):
        print(f"  {name}: median {median:.2f} ms, p99 {p99:.2f} ms")


def switch_under_load(label, move, local, lookup, keys):
    longest = 0
    with ThreadPoolExecutor(1) as pool:
        switch = pool.submit(timed, lambda: local.wait_for(move().version))
        while not switch.done():
            longest = max(longest, timed(lookup, sample(keys)))
    print(f"{label}: {switch.result():.2f} s, longest lookup {longest:.3f} s")


def peak_mib(pid):
    status = Path(f"/proc/{pid}/status").read_text()
    return int(re.search(r"VmHWM:\s*(\d+)", status)[1]) >> 10


def measure(stack, args):
    folder = stack.enter_context(tempfile.TemporaryDirectory())
    cluster = stack.enter_context(paramo.connect(paramo.LocalCluster()))
    table, cache = create_model(cluster), RedisRows(stack, folder)
    keys = RANDOM.integers(2**64, size=args.rows, dtype=np.uint64)
    assign(keys, table, cache)
    versions = paramo.Versions("m", folder)

    def release():
        return versions.promote(cluster.models.publish("m", folder))

    def lookup(batch):
        return client.lookup({"rows": batch}).rows["rows"]

    print(f"first publish of {args.rows} rows: {timed(release):.1f} s")
    flags = ["--poll-interval=1s", *args.flag]
    local = paramo.LocalReplicas("m", folder, shards=args.shards, flags=flags)
    stack.callback(local.close)
    print(f"start of the replicas: {timed(local.start):.1f} s")
    client = paramo.Replicas(local)
    for _ in range(args.updates):
        assign(RANDOM.choice(keys, len(keys) // 100, False), table, cache)
        switch_under_load("publish to served", release, local, lookup, keys)
    cluster.close()
    print(f"{LOOKUP_KEYS} keys:")
    compare_lookups(lookup, cache, keys, args.lookups)
    switch_under_load("rollback", versions.rollback, local, lookup, keys)
    ours, theirs = sum(map(peak_mib, local.pids)), peak_mib(cache.process.pid)
    print(f"peak memory: Paramo {ours} MiB, Redis {theirs} MiB")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=10**7)
    parser.add_argument("--updates", type=int, default=5, help="of 1 %% each")
    parser.add_argument("--lookups", type=int, default=3000)
    parser.add_argument("--shards", type=int, default=1)
    parser.add_argument(
        "--flag", action="append", default=[], help="for `paramo serve`"
    )
    with contextlib.ExitStack() as stack:
        measure(stack, parser.parse_args())


if __name__ == "__main__":
    main()
