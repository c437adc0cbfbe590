"""Whole training steps with default settings, beside PyTorch's own tools.

    ninja -C build/release pull_bench
    deploy/python tests/bench/python/step_bench.py [CASE...] [--rounds N]

Prints one JSON line per comparison. Its sides take turns in each round.
"""

import argparse
import collections
import contextlib
import json
import os
import statistics
import subprocess
import time
from pathlib import Path

import numpy as np

import paramo
from paramo.local import binary

TABLES, DIM, BATCH, ROWS = 26, 16, 2048, 100_000


def rate(step, seconds):
    """Returns calls per second, after a warm-up."""
    for duration in (seconds / 4, seconds):
        calls, start = 0, time.monotonic()
        while (elapsed := time.monotonic() - start) < duration or not calls:
            step(calls)
            calls += 1
    return calls / elapsed


def zipf_batches():
    """Returns 16 batches, each with the distinct keys of every table."""
    odds = 1 / np.arange(1, ROWS + 1)
    keys = np.random.default_rng(1).choice(ROWS, (16, TABLES, BATCH),
                                           p=odds / odds.sum())
    return [[np.unique(ids) for ids in batch] for batch in keys]


@contextlib.contextmanager
def cluster_of(replicas=1, shards=64):
    with (paramo.LocalCluster(replicas, shards=shards) as local,
          paramo.connect(local.address) as cluster):
        yield cluster, [process["pid"] for process in local.processes]


def sparse_step(cluster):
    batches, grads = zipf_batches(), np.ones((BATCH, DIM), np.float32)
    tables = [cluster.table(f"t{i}", DIM, rule=paramo.Adagrad())
              for i in range(TABLES)]

    def step(number):
        keys = dict(zip(tables, batches[number % 16], strict=True))
        cluster.pull(keys)
        cluster.push({table: (ids, grads[:len(ids)])
                      for table, ids in keys.items()})

    return step


def sparse_steps(seconds, shards):
    with cluster_of(shards=shards) as (cluster, _):
        return rate(sparse_step(cluster), seconds)


def cpu_seconds(pids):
    return time.process_time() + sum(
        int(path.read_text().split()[0]) / 1e9
        for pid in pids
        for path in Path(f"/proc/{pid}").glob("task/*/schedstat"))


def push_cpu(seconds, replicas, dense):
    """Returns the CPU microseconds of all processes for one logged push."""
    keys = np.random.default_rng(1).permutation(1 << 16).reshape(-1, 1024)
    grads = np.ones((256 if dense else 1024, 64), np.float32)
    with cluster_of(replicas) as (cluster, pids):
        table = cluster.table("t", 64, rule=paramo.Adagrad())
        tensor = cluster.dense("d", {"w": grads})
        for calls in (len(keys), int(500 * seconds)):
            start = cpu_seconds(pids)
            for number in range(calls):
                if dense:
                    tensor.push({"w": grads})
                else:
                    table.push(keys[number % len(keys)], grads)
        return 1e6 * (cpu_seconds(pids) - start) / calls


def step_cpu(seconds, replicas):
    """Returns the CPU microseconds of all processes for one sparse step."""
    with cluster_of(replicas) as (cluster, pids):
        step = sparse_step(cluster)
        for calls in (32, int(100 * seconds)):
            start = cpu_seconds(pids)
            for number in range(calls):
                step(number)
        return 1e6 * (cpu_seconds(pids) - start) / calls


def pulls(seconds, language):
    with cluster_of(shards=8) as (cluster, _):
        if language == "c++":
            line = subprocess.check_output(
                [binary("pull_bench"), "1024", "64", str(int(8000 * seconds)),
                 "4"], env={**os.environ, "PARAMO_ADDRESS": cluster.address})
            return 1e6 / float(line.split(b": ")[1].split()[0])
        table = cluster.table("t", 64)
        keys = np.arange(1024, dtype=np.uint64)
        buffers = collections.deque(np.zeros((4, 1024, 64), np.float32))
        table.push(keys, buffers[0])
        flying = collections.deque(table.pull_async(keys, b) for b in buffers)
        return rate(lambda _: flying.append(
            table.pull_async(keys, flying.popleft().result())), seconds)


def mlp_steps(seconds, width, replicas):
    from step_peers import train_mlp

    if not replicas:
        return train_mlp(seconds, width, None)
    with cluster_of(replicas) as (cluster, _):
        return train_mlp(seconds, width, cluster.address)


def rpc_steps(seconds):
    from step_peers import train_over_rpc

    return train_over_rpc(seconds)


def mlp_sides(width):
    return {"DDP over Gloo": (mlp_steps, width, 0),
            "one server": (mlp_steps, width, 1),
            "two replicas": (mlp_steps, width, 2)}


def push_sides(dense):
    return {"one replica": (push_cpu, 1, dense),
            "two replicas": (push_cpu, 2, dense)}


CASES = {
    "sparse": ("steps/s", {"8 shards": (sparse_steps, 8),
                           "64 shards": (sparse_steps, 64),
                           "torch rpc": (rpc_steps,)}),
    "sparse-cpu": ("CPU us/step", {"one replica": (step_cpu, 1),
                                   "two replicas": (step_cpu, 2)}),
    "rows": ("CPU us/push", push_sides(False)),
    "dense": ("CPU us/push", push_sides(True)),
    "mlp1m": ("steps/s", mlp_sides(500)),
    "mlp10m": ("steps/s", mlp_sides(1580)),
    "pulls": ("pulls/s", {"C++": (pulls, "c++"), "Python": (pulls, "python")}),
}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("cases", nargs="*", help=", ".join(CASES))
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2)
    parser.add_argument("--side", default="", help="only sides with this text")
    args = parser.parse_args()
    if unknown := set(args.cases) - set(CASES):
        parser.error(f"unknown cases: {', '.join(unknown)}")
    for case in args.cases or CASES:
        unit, sides = CASES[case]
        runs = {side: [] for side in sides if args.side in side}
        for _ in range(args.rounds):
            for side, values in runs.items():
                measure, *arguments = sides[side]
                values.append(round(measure(args.seconds, *arguments), 1))
        medians = {side: statistics.median(runs[side]) for side in runs}
        print(json.dumps({"case": case, "unit": unit, "median": medians,
                          "runs": runs}), flush=True)


if __name__ == "__main__":
    main()
