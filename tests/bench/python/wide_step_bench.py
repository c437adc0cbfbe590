"""Measures the hosts' cost of one push and one pull of a GPU's batch of rows.

    deploy/python tests/bench/python/wide_step_bench.py [--build ENV]... CASE...

Needs no GPU. A case is `shm`, or settings such as `tcp,dim=64`; see `Case`. A
build is a list of variables, such as "PARAMO_BIN=... PYTHONPATH=...". Each
trial runs in a new process, and the builds take turns. Times are milliseconds
in a step, and `memcpy` is one copy of the step's gradients.
"""

import argparse
import contextlib
import dataclasses
import importlib
import json
import os
import shlex
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import numpy as np
from trial_summary import summarize

import paramo

BATCHES, SHARDS = 20, 64
TABLE_BATCHES = 10  # the table has this many times the rows of a step

Step = Callable[[int], object]


@dataclasses.dataclass
class Case:
    keys: int = 70_000
    dim: int = 128
    replicas: int = 1
    dense: int = 0  # MB of dense layers, in place of the rows
    threads: int = 0  # of the client and of each server; 0 for their defaults
    shm: int = 1
    tcp: int = 0
    tls: int = 0
    bf16: int = 0  # the codec of pushes and pulls
    bsp: int = 0

    @classmethod
    def parse(cls, text: str) -> "Case":
        pairs = (x.partition("=") for x in text.split(","))
        return cls(**{name: int(value or 1) for name, _, value in pairs})


def make_gradients(case: Case) -> list[Any]:
    shape = (case.dense * 250, 1000) if case.dense else (case.keys, case.dim)
    random = np.random.default_rng(0)
    return [random.random(shape, np.float32) for _ in range(4)]


def make_step(case: Case, cluster: Any, gradients: Sequence[Any]) -> Step:
    rule, rows = paramo.Adagrad(0.01), np.ones_like(gradients[0])
    if case.dense:
        layers = cluster.dense("layers", {"w": rows}, rule=rule)
        return lambda n: (
            layers.push({"w": gradients[n % 4]}),
            layers.pull({"w": rows}),
        )
    codec = "bf16" if case.bf16 else "f32"
    table = cluster.table("rows", case.dim, rule=rule, codec=codec)
    random = np.random.default_rng(0)
    batches = [
        random.choice(TABLE_BATCHES * case.keys, case.keys, replace=False)
        for _ in range(BATCHES)
    ]
    job = cluster.job("steps").__enter__() if case.bsp else None

    def step(number: int) -> None:
        table.push(batches[number % BATCHES], gradients[number % 4])
        if job is not None:
            job.clock()
        table.pull(batches[(number + 1) % BATCHES], out=rows)

    return step


def read_threads(pids: Sequence[int]) -> dict[str, float]:
    """Returns the CPU seconds of each thread."""
    seconds = {}
    for pid in pids:
        for task in Path(f"/proc/{pid}/task").iterdir():
            with contextlib.suppress(OSError):
                name = (task / "comm").read_text().strip()
                used = int((task / "schedstat").read_text().split()[0])
                seconds[f"{name}/{task.name}"] = used / 1e9
    return seconds


def read_clocks(pids: Sequence[int]) -> dict[str, float]:
    # Linux derives the id of a process's clock from its pid in this way.
    return {
        "elapsed": time.monotonic(),
        "caller": time.thread_time(),
        "client": time.process_time(),
        "servers": sum(time.clock_gettime(~pid << 3 | 2) for pid in pids),
    }


def time_steps(step: Step, steps: int, pids: Sequence[int]) -> dict[str, Any]:
    for number in range(BATCHES):  # creates the rows
        step(number)
    threads, before, times = read_threads(pids), read_clocks(pids), []
    for number in range(steps):
        began = time.monotonic()
        step(number)
        times.append(time.monotonic() - began)
    used = {name: x - before[name] for name, x in read_clocks(pids).items()}
    seconds, busiest = max(
        (x - threads.get(name, 0), name)
        for name, x in read_threads(pids).items()
    )
    return {name: 1e3 * x / steps for name, x in used.items()} | {
        "longest": 1e3 * max(times),
        "busiest_share": seconds / used["servers"],
        "busiest": busiest.partition("/")[0],
    }


def time_memcpy(gradients: Sequence[Any]) -> float:
    copy = gradients[0].copy()
    began = time.thread_time()
    for number in range(BATCHES):
        np.copyto(copy, gradients[number % 4])
    return 1e3 * (time.thread_time() - began) / BATCHES


def connect(case: Case, stack: contextlib.ExitStack) -> tuple[Any, list[int]]:
    """Starts a cluster. Returns a connection and the cluster's process ids."""
    if not case.threads:
        local = paramo.LocalCluster(
            case.replicas, shards=SHARDS, tls=bool(case.tls)
        )
        pids = [x["pid"] for x in stack.enter_context(local).processes]
        return stack.enter_context(paramo.connect(local)), pids
    sys.path.append(str(Path(__file__).parents[2] / "python"))
    servers = importlib.import_module("support.storage_cluster").StorageCluster(
        stack.enter_context(tempfile.TemporaryDirectory()),
        servers=case.replicas,
        shards=SHARDS,
        flags=[f"--threads={case.threads}"],
    )
    stack.enter_context(servers).start()
    cluster = paramo.connect(servers.address, threads=min(case.threads, 8))
    pids = [process.pid for process in servers.processes.values()]
    return stack.enter_context(cluster), pids


def run_trial(case: Case, steps: int) -> dict[str, Any]:
    if case.tcp or case.tls or case.replicas > 1:
        os.environ["PARAMO_SHM"] = "off"
    gradients = make_gradients(case)
    with contextlib.ExitStack() as stack:
        cluster, pids = connect(case, stack)
        trial = time_steps(make_step(case, cluster, gradients), steps, pids)
    return trial | {"memcpy": time_memcpy(gradients)}


def compare(case: str, args: argparse.Namespace) -> None:
    command = [sys.executable, __file__, "--trial", f"--steps={args.steps}"]
    trials: dict[str, list[Any]] = {build: [] for build in args.build or [""]}
    for _ in range(args.rounds):
        for build, own in trials.items():
            line = ["env", *shlex.split(build), *command, case]
            own.append(json.loads(subprocess.check_output(line)))
    for build, own in trials.items():
        print(case, build)
        for name, first in own[0].items():
            values = [trial[name] for trial in own]
            text = values if isinstance(first, str) else summarize(values)
            print(f"  {name:14} {text}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("cases", nargs="+")
    parser.add_argument("--build", action="append")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--steps", type=int, default=40)
    parser.add_argument("--trial", action="store_true", help="prints one trial")
    args = parser.parse_args()
    for case in args.cases:
        if args.trial:
            print(json.dumps(run_trial(Case.parse(case), args.steps)))
        else:
            compare(case, args)


if __name__ == "__main__":
    main()
