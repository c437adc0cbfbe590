"""Offers a serving process four times the lookups that it can answer.

    ninja -C build/release serving_load
    sudo deploy/python tests/bench/python/overload_bench.py

A control group limits the process to a share of one processor, so that callers
on another processor can overload it. Both processors also run an idle loop,
which keeps their speed independent of the load. Each overload is compared with
the best rate of 1 to 512 sequential callers, measured just before and after it.
"""

import argparse
import contextlib
import json
import os
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np

import paramo
from paramo.local import binary

DIM, BATCH_ROWS, DEADLINE = 32, 100_000, 1.0
OK, REFUSED = 0, 8  # status codes of gRPC
PERIOD_US, QUOTA_US_MIN = 10_000, 1000
SERVER_CPU, CALLER_CPU = sorted(os.sched_getaffinity(0))[:2]


def publish(store, rows):
    entry = {"kind": "parameter", "placement": "table", "table": "m.rows"}
    manifest = {"format": 1, "origin": "m", "dense": "servers"}
    manifest["entries"] = {"rows": entry | {"shape": [None, DIM]}}
    random = np.random.default_rng(0)
    with paramo.connect(paramo.LocalCluster()) as cluster:
        table = cluster.table("m.rows", DIM)
        for keys in np.array_split(np.arange(rows), -(-rows // BATCH_ROWS)):
            table.assign(keys, random.random((len(keys), DIM), np.float32))
        records = paramo.Records(cluster, "m.model")
        records.commit({"manifest": json.dumps(manifest).encode()})
        cluster.models.publish("m", store)


def create_group(stack, share):
    """Returns a control group that allows `share` of a processor."""
    period = max(PERIOD_US, round(QUOTA_US_MIN / share))
    quota, root = round(share * period), Path("/sys/fs/cgroup")
    is_version_1 = (root / "cpu/cpu.cfs_quota_us").exists()
    group = (root / "cpu" if is_version_1 else root) / f"paramo-{os.getpid()}"
    group.mkdir()
    stack.callback(group.rmdir)
    if is_version_1:
        (group / "cpu.cfs_period_us").write_text(str(period))
        (group / "cpu.cfs_quota_us").write_text(str(quota))
    else:
        (group / "cpu.max").write_text(f"{quota} {period}")
    return group


def start_server(stack, store, args):
    group = create_group(stack, args.share)
    os.sched_setaffinity(0, {SERVER_CPU})
    local = paramo.LocalReplicas(
        "m", store, version=1, shards=args.shards, flags=args.flag
    )
    stack.enter_context(local)
    os.sched_setaffinity(0, {CALLER_CPU})
    for pid in local.pids:
        (group / "cgroup.procs").write_text(str(pid))
    for cpu in SERVER_CPU, CALLER_CPU:
        loop = ["chrt", "--idle", "0", "sh", "-c", "while :; do :; done"]
        idle = subprocess.Popen(["taskset", "-c", str(cpu), *loop])
        stack.enter_context(idle)
        stack.callback(idle.kill)
    return local


def send(target, threads, rate, seconds, callers=1):
    """Returns the code, the due time and the latency of each lookup."""
    words = [*target, threads // callers, rate / callers, seconds]
    command = [binary("serving_load"), *map(str, words)]
    with ThreadPoolExecutor(callers) as pool:
        outputs = pool.map(subprocess.check_output, [command] * callers)
    return np.array(b"".join(outputs).split(), float).reshape(-1, 3).T


def timely_rate(outcomes, seconds):
    codes, due, latency = outcomes
    is_timely = (codes == OK) & (latency <= DEADLINE)
    return np.sum(is_timely & (due + latency <= seconds)) / seconds


def measure(target, callers, seconds):
    # Small lookups reach their best rate only with hundreds in flight.
    counts = 1, 4, 16, 64, 256, 512
    rates = {n: timely_rate(send(target, n, 0, 1), 1) for n in counts}
    threads = max(rates, key=rates.get)
    before = timely_rate(send(target, threads, 0, 2), 2)
    # Every lookup may wait until its deadline. The SDK needs a thread for each.
    waiting = round(4 * before * DEADLINE) + 64
    if target[1] == "sdk":
        waiting = min(waiting, 8192)
    outcomes = send(target, waiting, 4 * before, seconds, callers)
    best = (before + timely_rate(send(target, threads, 0, 2), 2)) / 2
    codes, _, latency = outcomes
    kept, refusals = timely_rate(outcomes, seconds), latency[codes == REFUSED]
    late = np.mean((codes != OK) & (codes != REFUSED) | (latency > DEADLINE))
    refusal_ms = np.median(refusals) * 1e3 if len(refusals) else np.nan
    print(
        f"{target[1]}, {target[3]} keys, {callers} callers: {kept:.0f} of "
        f"{best:.0f} a second ({kept / best:.2f}); {late:.1%} late; "
        f"median refusal {refusal_ms:.2f} ms",
        flush=True,
    )


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=10**7)
    parser.add_argument("--store", help="keeps the rows for later runs")
    parser.add_argument("--share", type=float, default=0.1)
    parser.add_argument("--shards", type=int, default=1, help="in that share")
    parser.add_argument("--seconds", type=int, default=10)
    parser.add_argument(
        "--flag", action="append", default=[], help="for `paramo serve`"
    )
    parser.add_argument(
        "loads",
        nargs="*",
        metavar="sdk|grpc:KEYS:CALLERS",
        default=["sdk:100:1", "grpc:100:1", "sdk:20000:1", "grpc:20000:1"],
    )
    args = parser.parse_args()
    with contextlib.ExitStack() as stack:
        store = args.store or stack.enter_context(tempfile.TemporaryDirectory())
        if not Path(store, "models", "m").exists():
            publish(store, args.rows)
        local = start_server(stack, store, args)
        for load in args.loads:
            client, keys, callers = load.split(":")
            target = local.addresses[0], client, args.rows, keys
            measure(target, int(callers), args.seconds)


if __name__ == "__main__":
    main()
