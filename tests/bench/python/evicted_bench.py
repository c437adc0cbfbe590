"""Trains the recommender with all, half and a tenth of its rows in memory.

    deploy/python tests/bench/python/evicted_bench.py [--exponent 1.1]

The model is that of recommender_bench.py, on hashed Zipf keys, with one worker
and one server. The tables' memory budgets set the share. The server runs with
--direct-reads, so the page cache holds no rows. Data goes under $TMPDIR.

Prints a table, with the fewest misses that the keys allow and the step time
that docs/operate/sizing.md predicts, and then JSON.
"""

import argparse
import itertools
import json
import os
import sys
import tempfile
import time
from pathlib import Path

import numpy as np
import torch
from recommender_bench import (
    BATCH,
    DIM,
    LR,
    TABLES,
    Model,
    Tables,
    labels_of,
    train_step,
)
from recommender_parts import cpu_seconds
from zipf_stream import optimal_misses, ranks_at

import paramo
import paramo.torch

sys.path.append(str(Path(__file__).parents[2] / "python"))
from support.storage_cluster import StorageCluster

Figures = dict[str, float]

SERVER = "server-1"
NAMES = [f"feature{i}" for i in range(TABLES)]
ROW_BYTES = 32 + 2 * 4 * DIM  # header, value and Adagrad's sums
FILL_KEYS = 16_384


def hashed(ranks: torch.Tensor) -> torch.Tensor:
    return ranks * 0x1E3779B97F4A7C15 & (1 << 63) - 1


def open_model(
    cluster: paramo.Cluster,
) -> tuple[Model, paramo.torch.DistributedOptimizer]:
    options = {"mode": "sum", "init": paramo.Uniform(0.01), "cluster": cluster}
    bags = [
        paramo.torch.EmbeddingBag(None, DIM, name=x, **options) for x in NAMES
    ]
    model = Model(Tables(bags))
    plain = torch.optim.Adagrad(model.parameters(), LR)
    return model, paramo.torch.distribute(
        model, plain, cluster, sync=paramo.BSP(), existing="resume"
    )


def set_share(local: StorageCluster, share: float, rows: int) -> None:
    budget = 0 if share == 1 else round(share * rows * ROW_BYTES)
    for name in NAMES:
        local.cli("table", "alter", name, f"--memory-budget={budget}")


def fill(
    local: StorageCluster, share: float, rows: int, exponent: float
) -> None:
    """Creates the rows in the order in which long training last used them.

    The time since a row's last use is exponential, with a mean inverse to its
    frequency. Training would take thousands of steps to reach this state.
    """
    mean_ages = torch.arange(1, rows + 1) ** exponent
    ages = torch.empty(rows).exponential_() * mean_ages
    zeros = np.zeros((FILL_KEYS, DIM), np.float32)
    with paramo.connect(local.address, deadline=300) as cluster:
        open_model(cluster)[1].close()
        tables = [cluster.table(name) for name in NAMES]
        set_share(local, share, rows)
        for keys in hashed(ages.argsort(descending=True)).split(FILL_KEYS):
            for table in tables:
                table.push(keys.numpy(), zeros[: len(keys)])


def read_counters(local: StorageCluster) -> Figures:
    return {
        "misses": local.metric(SERVER, "paramo_rows_fetched_total"),
        "reads": local.metric(SERVER, "paramo_page_reads"),
        "read_bytes": local.proc(SERVER, "io", "read_bytes"),
        "write_bytes": local.proc(SERVER, "io", "write_bytes"),
        "server": cpu_seconds(local.processes[SERVER].pid),
        "worker": time.process_time(),
        "seconds": time.monotonic(),
    }


def train(
    local: StorageCluster, ranks: torch.Tensor, warm_up: int, prefetch: bool
) -> tuple[Figures, float]:
    """Returns the counters' increase per step, and the longest step."""
    loader = list(zip(hashed(ranks), labels_of(ranks), strict=True))
    with paramo.connect(local.address, deadline=300) as cluster:
        model, optimizer = open_model(cluster)
        with optimizer:
            batches = iter(optimizer.prefetch(loader) if prefetch else loader)
            for batch in itertools.islice(batches, warm_up):
                train_step(model, optimizer, *batch)
            before = read_counters(local)
            ends = [before["seconds"]]
            for batch in batches:
                loss = train_step(model, optimizer, *batch)
                ends.append(time.monotonic())
            after = read_counters(local)
    if not loss < 0.6:
        sys.exit(f"the model did not learn: its last loss is {loss}")
    steps = np.diff(ends)
    return {x: (after[x] - before[x]) / len(steps) for x in after}, steps.max()


def measure(
    local: StorageCluster,
    rows: int,
    share: float,
    prefetch: bool,
    args: argparse.Namespace,
) -> Figures:
    uniform = torch.rand(args.warm_up + args.steps, TABLES, args.batch)
    ranks = ranks_at(uniform.double(), rows, args.exponent).long()
    optimum = TABLES * optimal_misses(
        rows, round(share * rows), args.batch, args.exponent
    )
    distinct_keys = sum(len(table.unique()) for table in ranks[0])
    # Resets the peak memory.
    Path(f"/proc/{local.processes[SERVER].pid}/clear_refs").write_text("5")
    step, longest = train(local, ranks, args.warm_up, prefetch)
    # The metric leaves out tables that have no budget.
    resident = local.metric(SERVER, "paramo_resident_rows") / (TABLES * rows)
    return {
        "resident_share": resident or 1,
        "examples_per_s": args.batch / step["seconds"],
        "step_ms": 1e3 * step["seconds"],
        "longest_step_ms": 1e3 * longest,
        "misses_per_step": step["misses"],
        "optimal_misses": optimum,
        "misses_per_optimal": step["misses"] / (optimum or 1),
        "miss_rate": step["misses"] / distinct_keys,
        "reads_per_miss": step["reads"] / (step["misses"] or 1),
        "reads_per_s": step["reads"] / step["seconds"],
        "disk_read_mb_per_s": step["read_bytes"] / step["seconds"] / 1e6,
        "disk_write_mb_per_s": step["write_bytes"] / step["seconds"] / 1e6,
        "worker_cpu_ms": 1e3 * step["worker"],
        "server_cpu_ms": 1e3 * step["server"],
        "server_peak_mib": local.proc(SERVER, "status", "VmHWM") / 1024,
    }


def compare(
    case: Figures, resident: Figures, prefetch: bool, args: argparse.Namespace
) -> Figures:
    misses, cores = case["misses_per_step"], len(os.sched_getaffinity(0))
    disk_ms = 1e3 * misses / args.disk_reads
    cpu_ms = misses * args.miss_cpu_us / 1e3
    if prefetch:
        cpu_ms += resident["worker_cpu_ms"] + resident["server_cpu_ms"]
        predicted = max(resident["step_ms"], disk_ms, cpu_ms / cores)
    else:
        predicted = resident["step_ms"] + max(disk_ms, cpu_ms / cores)
    extra_ms = case["server_cpu_ms"] - resident["server_cpu_ms"]
    return {
        "miss_cpu_us": 1e3 * extra_ms / (misses or 1),
        "predicted_step_ms": predicted,
        "predicted_rate_ratio": resident["step_ms"] / predicted,
        "rate_ratio": resident["step_ms"] / case["step_ms"],
    }


def run(local: StorageCluster, args: argparse.Namespace) -> dict[str, Figures]:
    rows, cases = int(args.rows) // TABLES, {}
    local.start()
    if "--direct-reads is ignored" in local.output(SERVER):
        sys.exit("direct reads are unavailable; set TMPDIR to a local disk")
    fill(local, 0.5, rows, args.exponent)
    for share in (0.5, 0.1, 1):
        set_share(local, share, rows)
        if share == 1:
            load_all_rows(local, rows)
        for prefetch in (False, True):
            print(f"{share=}, {prefetch=}", file=sys.stderr)
            cases[share, prefetch] = measure(local, rows, share, prefetch, args)
    return {
        f"{share}{' prefetch' * prefetch}": case
        | compare(case, cases[1, prefetch], prefetch, args)
        for (share, prefetch), case in sorted(cases.items(), reverse=True)
    }


def load_all_rows(local: StorageCluster, rows: int) -> None:
    """Pulls them in key order, which reads each page once."""
    keys = hashed(torch.arange(rows)).sort().values
    with paramo.connect(local.address, deadline=300) as cluster:
        for name, part in itertools.product(NAMES, keys.split(4 * FILL_KEYS)):
            cluster.table(name).pull(part.numpy())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--rows", type=float, default=1e7, help="of all tables together")
    add("--exponent", type=float, default=1.0, help="of the Zipf keys")
    add("--steps", type=int, default=250, help="measured in each case")
    add("--warm-up", type=int, default=100, help="steps before each case")
    add("--batch", type=int, default=BATCH)
    add("--shards", type=int, default=64)
    add("--memory-limit", default="4GiB", help="must hold all rows")
    add("--disk-reads", type=float, default=1e5, help="a second, to predict")
    add("--miss-cpu-us", type=float, default=15, help="to predict")
    args = parser.parse_args()
    torch.set_num_threads(1)
    torch.manual_seed(0)
    flags = ["--direct-reads", f"--memory-limit={args.memory_limit}"]
    with (
        tempfile.TemporaryDirectory() as folder,
        StorageCluster(folder, shards=args.shards, flags=flags) as local,
    ):
        cases = run(local, args)
    print(f"{'share in memory':20}", *(f"{name:>12}" for name in cases))
    for figure in cases["1"]:
        print(f"{figure:20}", *(f"{x[figure]:12.2f}" for x in cases.values()))
    print(json.dumps(cases))


if __name__ == "__main__":
    main()
