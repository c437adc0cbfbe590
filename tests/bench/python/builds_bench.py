"""Compares builds, such as Debian's and the wheel, on steps and small pulls.

    deploy/python tests/bench/python/builds_bench.py PYTHON...

Each argument starts the Python of one build, and may begin with variables.
The builds take turns. Prints medians of the microseconds per call, as elapsed
time and as the CPU time of the client and its cluster.
"""

import argparse
import contextlib
import json
import shlex
import subprocess
import sys
import time

import numpy as np
from step_bench import cluster_of, cpu_seconds, sparse_step

import paramo

CALLS = {"step": 8, "pull": 400, "push": 100}  # per turn


def take_turns(replicas: int) -> None:
    """Measures the case that each line of the input names."""
    with cluster_of(replicas) as (cluster, pids):
        table = cluster.table("small", 16, rule=paramo.Adagrad())
        key, gradient = np.array([1]), np.ones((1, 16), np.float32)
        cases = {
            "step": sparse_step(cluster),
            "pull": lambda _: table.pull(key),
            "push": lambda _: table.push(key, gradient),
        }
        for name in map(str.strip, sys.stdin):
            before, times = cpu_seconds(pids), [time.perf_counter()]
            for number in range(CALLS[name]):
                cases[name](number)
                times.append(time.perf_counter())
            cpu = (cpu_seconds(pids) - before) / CALLS[name]
            print(json.dumps([np.median(np.diff(times)), cpu]), flush=True)


def measure(side: subprocess.Popen, case: str) -> list[float]:
    print(case, file=side.stdin, flush=True)
    return json.loads(side.stdout.readline())


def compare(builds: list[str], replicas: int, rounds: int) -> None:
    command = [__file__, f"--replicas={replicas}", "-"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with contextlib.ExitStack() as stack:
        sides = [
            stack.enter_context(
                subprocess.Popen(["env", *shlex.split(x), *command], **pipes)
            )
            for x in builds
        ]
        for case in CALLS:
            turns = [[measure(x, case) for x in sides] for _ in range(rounds)]
            medians = 1e6 * np.median(turns[1:], axis=0)  # after a warm-up
            for build, (wall, cpu) in zip(builds, medians, strict=True):
                print(f"{case} {wall:8.0f} elapsed {cpu:8.0f} CPU  {build}")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("builds", nargs="+")
    parser.add_argument("--replicas", type=int, default=1)
    parser.add_argument("--rounds", type=int, default=16)
    options = parser.parse_args()
    if options.builds == ["-"]:
        take_turns(options.replicas)
    else:
        compare(options.builds, options.replicas, options.rounds)
