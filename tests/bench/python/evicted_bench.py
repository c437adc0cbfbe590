"""Trains a recommender whose tables exceed the servers' memory limit.

    deploy/python tests/bench/python/evicted_bench.py [CASE...] [--rounds 3]

A case is `resident`, a limit in MiB such as `512`, or `512-direct` for the same
with --direct-reads. `rocksdb` and `rocksdb-direct` measure a miss in plain
RocksDB, and need `ninja -C build/release rocksdb_misses`. `CASE@DIRECTORY` uses
the programs of another build. The cases take turns in each round.

With a limit, --warm-up steps first bring the merges to their steady state. A
trial then times --steps, and a third as many with a model that takes 100 ms.

Prints a JSON line for each trial, and then the medians with their ranges.
Ratios are to the first case. The data takes 9 GB under $TMPDIR, which must be
on a disk.
"""

import argparse
import functools
import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from unittest import mock

from evicted_training import FEATURES, PARTS, Counters, Workload
from recommender_parts import cpu_seconds
from trial_summary import summarize

from paramo.local import binary

sys.path.append(str(Path(__file__).parents[2] / "python"))
from support.storage_cluster import StorageCluster

Figures = dict[str, float]

MODEL_SECONDS = 0.1
SHORT_WARM_UP = 40  # steps, if no merges need to settle

METRICS = (
    "rows_fetched_total",
    "flushed_rows",
    "merged_bytes",
    "resident_rows",
    "resident_row_bytes",
    "store_runs",
    "store_bytes",
)


def read_counters(local: StorageCluster) -> Counters:
    """Returns the means over the servers."""
    sums = dict.fromkeys([*METRICS, "cpu", "peak", "written"], 0.0)
    for server in local.servers:
        for name in METRICS:
            sums[name] += local.metric(server, f"paramo_{name}")
        sums["cpu"] += cpu_seconds(local.processes[server].pid)
        sums["peak"] += 1024 * local.proc(server, "status", "VmHWM")
        sums["written"] += local.proc(server, "io", "write_bytes")
    means = {name: x / len(local.servers) for name, x in sums.items()}
    return means | {"wall": time.monotonic()}


def compute_figures(
    marks: list[Counters], workload: Workload, steps: int, limit: int
) -> Figures:
    first, last = marks[0], marks[-1]
    step = {name: (last[name] - first[name]) / steps for name in last}
    figures = {
        "step_ms": 1e3 * step["wall"],
        "server_cpu_ms": 1e3 * step["cpu"],
        "last_part_over_first": (last["cpu"] - marks[-2]["cpu"])
        / (marks[1]["cpu"] - first["cpu"]),
        "written_mb": step["written"] / 1e6,
        "peak_share_of_limit": last["peak"] / limit,
    }
    if step["rows_fetched_total"] < 1:
        return figures
    flushed_bytes = max(step["flushed_rows"] * workload.row_bytes, 1)
    return figures | {
        "misses": step["rows_fetched_total"],
        "fewest_misses": workload.count_fewest_misses(last["resident_rows"]),
        "rows_share_of_limit": last["resident_row_bytes"] / limit,
        "write_amplification": 1 + step["merged_bytes"] / flushed_bytes,
        "runs": last["store_runs"],
        "files_gb": last["store_bytes"] / 1e9,
    }


def measure_paramo(
    case: str, workload: Workload, args: argparse.Namespace
) -> Figures:
    table_bytes = FEATURES * workload.rows * workload.row_bytes
    size, _, mode = case.partition("-")
    limit = 2 * table_bytes if size == "resident" else int(size) << 20
    flags = [f"--memory-limit={limit}", *["--direct-reads"] * bool(mode)]
    steps = args.steps // PARTS * PARTS
    slow_steps = max(steps // 3 // PARTS, 1) * PARTS
    with (
        tempfile.TemporaryDirectory() as folder,
        StorageCluster(
            folder, servers=args.replicas, shards=args.shards, flags=flags
        ) as local,
    ):
        local.faults.environment = {}  # fault points cost time
        local.start()
        workload.fill(local.address)
        read = functools.partial(read_counters, local)
        warm_up = SHORT_WARM_UP if size == "resident" else args.warm_up
        marks, longest = workload.train(local.address, warm_up, steps, read)
        slow, _ = workload.train(
            local.address, SHORT_WARM_UP, slow_steps, read, MODEL_SECONDS
        )
    slow_ms = 1e3 * (slow[-1]["wall"] - slow[0]["wall"]) / slow_steps
    figures = compute_figures(marks, workload, steps, limit)
    return figures | {"longest_step_ms": 1e3 * longest, "slow_step_ms": slow_ms}


def measure_rocksdb(case: str, workload: Workload) -> Figures:
    """A tenth of the rows is in memory. The misses are those of 100 steps."""
    mode = "direct" if case.endswith("-direct") else "cached"
    sizes = FEATURES * workload.rows, workload.row_bytes, 0.1, 1_000_000
    with tempfile.TemporaryDirectory() as folder:
        command = [binary("rocksdb_misses"), folder, *map(str, sizes), mode]
        return {"miss_cpu_us": float(subprocess.check_output(command))}


def measure(case: str, workload: Workload, args: argparse.Namespace) -> Figures:
    name, _, programs = case.partition("@")
    if name.startswith("rocksdb"):
        return measure_rocksdb(name, workload)
    with mock.patch.dict(
        os.environ, {"PARAMO_BIN": programs} if programs else {}
    ):
        return measure_paramo(name, workload, args)


def compare(trial: Figures, base: Figures) -> Figures:
    if "server_cpu_ms" not in trial or "server_cpu_ms" not in base:
        return {}
    ratios = {
        "cpu_ratio": trial["server_cpu_ms"] / base["server_cpu_ms"],
        "speed_ratio": base["step_ms"] / trial["step_ms"],
        "slow_speed_ratio": base["slow_step_ms"] / trial["slow_step_ms"],
    }
    if "misses" in trial and "misses" not in base:
        extra_ms = trial["server_cpu_ms"] - base["server_cpu_ms"]
        ratios["miss_cpu_us"] = 1e3 * extra_ms / trial["misses"]
    return ratios


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    add = parser.add_argument
    add("cases", nargs="*", default=["resident", "512-direct", "512"])
    add("--rounds", type=int, default=1)
    add("--table-gb", type=float, default=2.68, help="of all tables together")
    add("--dim", type=int, default=32)
    add("--tables", type=int, default=FEATURES, choices=[1, 2, 13, 26])
    add("--exponent", type=float, default=1.0, help="of the Zipf keys")
    add("--steps", type=int, default=300)
    add("--warm-up", type=int, default=700, help="writes back about all rows")
    add("--shards", type=int, default=64)
    add("--replicas", type=int, default=1, choices=[1, 2])
    return parser.parse_args()


def main() -> None:
    args = parse_arguments()
    rows = int(args.table_gb * 1e9 / (32 + 8 * args.dim) / FEATURES)
    workload = Workload(rows, args.dim, args.tables, args.exponent)
    trials: dict[str, list[Figures]] = {case: [] for case in args.cases}
    for _ in range(args.rounds):
        for case in args.cases:
            trial = measure(case, workload, args)
            trials[case].append(trial)
            trial |= compare(trial, trials[args.cases[0]][-1])
            rounded = {name: round(x, 2) for name, x in trial.items()}
            print(json.dumps({"case": case} | rounded), flush=True)
    for case, runs in trials.items():
        print(f"\n{case}")
        for name in runs[0]:
            print(f"  {name:22}", summarize([run[name] for run in runs]))


if __name__ == "__main__":
    main()
