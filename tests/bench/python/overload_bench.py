"""Offers a serving process four times the lookups that it can answer.

    ninja -C build/release serving_load
    sudo PYTHONPATH=build/release/python \\
        deploy/python tests/bench/python/overload_bench.py

A control group limits the process to a share of one processor, so that callers
on another processor can overload it. Both processors also run an idle loop,
which keeps their speed independent of the load. A second process with the same
limit shares the first one's processor. During each overload it runs at its best
rate, with 1 to 512 calls in flight, so both get the same speed of the machine.
"""

import argparse
import contextlib
import json
import os
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np
from delayed_network import DelayedNetwork
from support.waiting import wait_until

import paramo
from paramo.local import binary

DIM, BATCH_ROWS, DEADLINE = 32, 100_000, 1.0
RECOVERY_SECONDS = 1.0  # the SDK holds calls back this long after a refusal
KEY_FACTOR = np.uint64(0x9E3779B97F4A7C15)  # as in serving_load.cc
OK, REFUSED = 0, 8  # status codes of gRPC
PERIOD_US, QUOTA_US_MIN = 10_000, 1000
SERVER_CPU, CALLER_CPU = sorted(os.sched_getaffinity(0))[:2]
SERVER_HOST, CALLER_HOST = "192.0.2.1", "192.0.2.2"


def publish(store, rows):
    entry = {"kind": "parameter", "placement": "table", "table": "m.rows"}
    manifest = {"format": 1, "origin": "m", "dense": "servers"}
    manifest["entries"] = {"rows": entry | {"shape": [None, DIM]}}
    random = np.random.default_rng(0)
    with paramo.connect(paramo.LocalCluster()) as cluster:
        table = cluster.table("m.rows", DIM)
        hashed = np.arange(rows, dtype=np.uint64) * KEY_FACTOR
        for keys in np.array_split(hashed, -(-rows // BATCH_ROWS)):
            table.assign(keys, random.random((len(keys), DIM), np.float32))
        records = paramo.Records(cluster, "m.model")
        records.commit({"manifest": json.dumps(manifest).encode()})
        cluster.models.publish("m", store)


def create_group(stack, share):
    """Returns a control group that allows `share` of a processor."""
    period = max(PERIOD_US, round(QUOTA_US_MIN / share))
    quota, root = round(share * period), Path("/sys/fs/cgroup")
    is_version_1 = (root / "cpu/cpu.cfs_quota_us").exists()
    parent = root / "cpu" if is_version_1 else root
    group = Path(tempfile.mkdtemp(prefix="paramo-", dir=parent))
    stack.callback(group.rmdir)
    if is_version_1:
        (group / "cpu.cfs_period_us").write_text(str(period))
        (group / "cpu.cfs_quota_us").write_text(str(quota))
    else:
        (group / "cpu.max").write_text(f"{quota} {period}")
    return group


def start_on_loopback(stack, store, args):
    """Returns the process ids, and the first words of a caller's command."""
    local = paramo.LocalReplicas(
        "m", store, version=1, shards=args.shards, flags=args.flag
    )
    stack.enter_context(local)
    return local.pids, [binary("serving_load"), local.addresses[0]]


def start_on_test_host(stack, store, args):
    """As above. The network's router shares the serving process's processor."""
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    # Like a network card's interrupt, the router goes before that process.
    os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
    network = DelayedNetwork(folder, stack, [SERVER_HOST, CALLER_HOST])
    os.sched_setscheduler(0, os.SCHED_OTHER, os.sched_param(0))
    network.rtt, address = args.rtt / 1000, f"{SERVER_HOST}:7730"
    flags = ["--model=m", "--model-version=1", f"--store={store}", *args.flag]
    flags += [f"--listen={address}", "--insecure-listen", "--log-level=error"]
    server = network.hosts[SERVER_HOST].start(
        binary("paramo-serve"), *flags, stdout=subprocess.DEVNULL
    )
    caller = ["nsenter", "--net", f"--target={network.hosts[CALLER_HOST].pid}"]
    caller += [binary("serving_load"), address]
    one_lookup = [*caller, "sdk", "1", "1", "0", "0", "0"]
    wait_until(lambda: subprocess.call(one_lookup) == 0, period=0.5)
    return [server.pid], caller


def start_server(stack, store, args):
    group = create_group(stack, args.share)
    os.sched_setaffinity(0, {SERVER_CPU})
    start = start_on_test_host if args.rtt else start_on_loopback
    pids, caller = start(stack, store, args)
    os.sched_setaffinity(0, {CALLER_CPU})
    for pid in pids:
        (group / "cgroup.procs").write_text(str(pid))
    return caller


def start_idle_loops(stack):
    """Returns a function that gives the callers' unused processor seconds."""
    for cpu in SERVER_CPU, CALLER_CPU:
        loop = ["chrt", "--idle", "0", "sh", "-c", "while :; do :; done"]
        idle = subprocess.Popen(["taskset", "-c", str(cpu), *loop])
        stack.enter_context(idle)
        stack.callback(idle.kill)
    times = Path(f"/proc/{idle.pid}/schedstat")
    return lambda: int(times.read_text().split()[0]) / 1e9


def send(target, threads, rate, seconds, callers=1):
    """Returns the code, the due time and the latency of each lookup."""
    words = [*target, threads // callers, rate / callers, seconds]
    command = list(map(str, words))
    with ThreadPoolExecutor(callers) as pool:
        outputs = pool.map(subprocess.check_output, [command] * callers)
    return np.array(b"".join(outputs).split(), float).reshape(-1, 3).T


def timely_rate(outcomes, seconds):
    codes, due, latency = outcomes
    is_timely = (codes == OK) & (latency <= DEADLINE)
    return np.sum(is_timely & (due + latency <= seconds)) / seconds


def find_best_count(target):
    """Returns the calls in flight that give the best rate without refusals."""
    rates = {}
    # Small lookups reach their best rate only with hundreds in flight.
    for count in 1, 4, 16, 64, 256, 512:
        outcomes = send(target, count, 0, 1)
        if rates and (outcomes[0] != OK).any():
            break
        rates[count] = timely_rate(outcomes, 1)
    return max(rates, key=rates.get)


def measure(target, control, callers, seconds, idle_seconds):
    client, _, keys = target[-3:]
    threads = find_best_count(control)
    time.sleep(RECOVERY_SECONDS)
    with ThreadPoolExecutor(2) as pool:
        both = pool.map(lambda x: send(x, threads, 0, 3), (target, control))
    before = np.mean([timely_rate(x, 3) for x in both])
    # Every lookup may wait until its deadline. The SDK needs a thread for each.
    waiting = round(4 * before * DEADLINE) + 64
    if client == "sdk":
        waiting = min(waiting, 8192)
    time.sleep(RECOVERY_SECONDS)
    idle_before = idle_seconds()
    with ThreadPoolExecutor(1) as pool:
        compared = pool.submit(send, control, threads, 0, seconds)
        outcomes = send(target, waiting, 4 * before, seconds, callers)
    spare = (idle_seconds() - idle_before) / seconds
    best = timely_rate(compared.result(), seconds)
    # The machine's speed has changed, or the callers lack processor time.
    is_valid = 3.5 <= 4 * before / best <= 4.5
    is_valid &= spare >= 0.2 or client == "http2"  # which never sleeps
    is_valid &= (compared.result()[0] == OK).all()
    codes, _, latency = outcomes
    kept, refusals = timely_rate(outcomes, seconds), latency[codes == REFUSED]
    late = np.mean((codes != OK) & (codes != REFUSED) | (latency > DEADLINE))
    refusal_ms = np.median(refusals) * 1e3 if len(refusals) else np.nan
    print(
        f"{client}, {keys} keys, {callers} callers: {kept:.0f} of "
        f"{best:.0f} a second ({kept / best:.2f}) at "
        f"{4 * before / best:.1f} times that rate; {late:.1%} late; "
        f"median refusal {refusal_ms:.2f} ms; longest wait "
        f"{latency.max():.2f} s; callers idle {spare:.0%}"
        f"{'' if is_valid else '; not a valid trial'}",
        flush=True,
    )


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=10**7)
    parser.add_argument("--store", help="keeps the rows for later runs")
    parser.add_argument("--share", type=float, default=0.1)
    layout = parser.add_mutually_exclusive_group()
    layout.add_argument("--shards", type=int, default=1, help="in that share")
    layout.add_argument("--rtt", type=float, help="in ms, between test hosts")
    parser.add_argument("--seconds", type=int, default=10)
    parser.add_argument(
        "--flag", action="append", default=[], help="for `paramo serve`"
    )
    parser.add_argument(
        "loads",
        nargs="*",
        metavar="sdk|grpc|http2:KEYS:CALLERS",
        default=["sdk:100:1", "grpc:100:1", "sdk:20000:1", "grpc:20000:1"],
    )
    args = parser.parse_args()
    with contextlib.ExitStack() as stack:
        store = args.store or stack.enter_context(tempfile.TemporaryDirectory())
        if not Path(store, "models", "m").exists():
            publish(store, args.rows)
        commands = [start_server(stack, store, args) for _ in range(2)]
        idle_seconds = start_idle_loops(stack)
        for load in args.loads:
            client, keys, callers = load.split(":")
            targets = [(*x, client, args.rows, keys) for x in commands]
            measure(*targets, int(callers), args.seconds, idle_seconds)


if __name__ == "__main__":
    main()
