"""Measures what one worker's step costs as servers and shards are added.

Every setting takes the same BSP steps: a pull and a push of Zipf ids in 26
tables, over TCP. The measured steps create no rows, and nothing is flushed. The
counts are those of the loopback device, so run this on an otherwise idle
machine. The settings take turns in each of --rounds, and each trial prints a
JSON line.
"""

import argparse
import contextlib
import itertools
import json
import multiprocessing
import os
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
from trial_summary import summarize, summarize_ratios

import paramo
from paramo.local import binary

TABLES, ROWS, BATCHES = 26, 100_000, 4
ADDRESS = "127.0.0.1:7700"
COLUMNS = "servers_cpu_ms", "worker_cpu_ms", "tcp_messages", "mb"


@contextlib.contextmanager
def start_cluster(
    servers: int, shards: int, replicas: int
) -> Iterator[list[int]]:
    """Yields the servers' process ids."""
    with contextlib.ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory())

        def start(program: str, name: str, *flags: str) -> int:
            common = f"--data-dir={folder}/{name}", "--log-level=error"
            process = subprocess.Popen(
                [binary(program), *common, *flags], stdout=subprocess.DEVNULL
            )
            stack.enter_context(process)
            stack.callback(process.kill)
            return process.pid

        start(
            "paramo-coordinator",
            "coordinator",
            f"--listen={ADDRESS}",
            f"--servers={servers}",
            f"--shards={shards}",
            f"--replicas={replicas}",
            "--failure-timeout=10s",
        )
        flags = (
            f"--coordinator={ADDRESS}",
            "--memory-limit=1GiB",
            "--threads=2",
            "--flush-interval=1h",
            "--flush-log-bytes=2GiB",
        )
        yield [start("paramo-server", f"s{x}", *flags) for x in range(servers)]


def read_counters(servers: list[int], workers: list[int]) -> Any:
    def milliseconds(pids: list[int]) -> float:
        # Linux derives the id of a process's clock from its pid in this way.
        return 1e3 * sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)

    names, values = Path("/proc/net/netstat").read_text().splitlines()[:2]
    messages = values.split()[names.split().index("TCPOrigDataSent")]
    sent = Path("/proc/net/dev").read_text().partition("lo:")[2].split()[0]
    times = milliseconds(servers), milliseconds(workers)
    return np.array([*times, int(messages), int(sent) / 1e6])


def draw_batches(rank: int, ids: int) -> list[list[Any]]:
    ranks = ROWS ** np.random.default_rng(rank).random((BATCHES, TABLES, ids))
    return [[np.unique(x.astype(np.uint64)) for x in batch] for batch in ranks]


def work(rank: int, ids: int, args: argparse.Namespace, gate: Any) -> None:
    with (
        paramo.connect(ADDRESS, deadline=120, timeout=120) as cluster,
        cluster.job(
            "scale", sync=paramo.BSP(), workers=args.workers, lease=60
        ) as job,
    ):
        rule = paramo.Adagrad(lr=0.01)
        tables = [
            cluster.table(f"t{x}", dim=args.dim, rule=rule)
            for x in range(TABLES)
        ]
        batches = draw_batches(rank, ids)
        for step in range(BATCHES + args.steps):
            if step == BATCHES:
                gate.wait()
                gate.wait()
            batch = dict(zip(tables, batches[step % BATCHES], strict=True))
            rows = cluster.pull(batch)
            # The push also ends the step, as it does under PyTorch.
            parts = [x._push_part(batch[x], rows[x] + 1, 1.0) for x in tables]
            job._end_step(parts, None, None)
        gate.wait()
        gate.wait()


def measure(
    servers: int, shards: int, replicas: int, ids: int, args: argparse.Namespace
) -> Any:
    """Returns the costs of one worker's step, by column."""
    context = multiprocessing.get_context("fork")
    gate = context.Barrier(args.workers + 1, timeout=300)
    with start_cluster(servers, shards, replicas) as pids:
        workers = [
            context.Process(target=work, args=(x, ids, args, gate), daemon=True)
            for x in range(args.workers)
        ]
        for worker in workers:
            worker.start()
        readings = []
        for _ in range(2):
            gate.wait()
            readings.append(read_counters(pids, [x.pid or 0 for x in workers]))
            gate.wait()
        for worker in workers:
            worker.join()
    return (readings[1] - readings[0]) / (args.workers * args.steps)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--servers", type=int, nargs="+", default=[2, 8, 16])
    parser.add_argument("--shards", type=int, nargs="+", default=[64, 256])
    parser.add_argument("--ids", type=int, nargs="+", default=[2048])
    parser.add_argument("--replicas", type=int, nargs="+", default=[2])
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--dim", type=int, default=16)
    parser.add_argument("--workers", type=int, default=4)
    parser.add_argument("--steps", type=int, default=10)
    args = parser.parse_args()
    os.environ["PARAMO_SHM"] = "off"
    names = "servers", "shards", "replicas", "keys"
    settings = args.servers, args.shards, args.replicas, args.ids
    times: dict[str, list[float]] = {}
    for _, servers, shards, replicas, ids in itertools.product(
        range(args.rounds), *settings
    ):
        keys = sum(map(len, draw_batches(0, ids)[0]))
        setting = servers, shards, replicas, keys
        costs = measure(servers, shards, replicas, ids, args)
        times.setdefault(str(setting), []).append(costs[0])
        values = *setting, *costs.round(2).tolist()
        trial = dict(zip((*names, *COLUMNS), values, strict=True))
        print(json.dumps(trial), flush=True)
    print(f"\n{COLUMNS[0]}, median (range):")
    summaries = {name: summarize(own, 1) for name, own in times.items()}
    for name, text in (summaries | summarize_ratios(times)).items():
        print(f"{name}: {text}")


if __name__ == "__main__":
    main()
