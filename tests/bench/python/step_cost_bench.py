"""Measures the processor time that the tables cost in one training step.

With a GPU, the dense layers take little of the host's time, so this cost limits
a worker's speed and decides how many server cores it needs. The model is
therefore only tables and a dot product. It trains with Adagrad on Zipf keys,
over TCP. Each trial runs in a new process, and the systems take turns.

The system "device" takes the path of a GPU job, on the tests' PyTorch device.
Its figures leave out the time of that device's kernels and copies.
"""

import argparse
import contextlib
import importlib
import itertools
import multiprocessing
import os
import statistics
import sys
import time
import warnings
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import Any

import paramo

FEATURES, ROWS, RATE, WARM_UP_STEPS = 26, 100_000, 0.02, 60
# The staleness of `prefetch` and the number of replicas, by system.
SYSTEMS = {
    "exact": (0, 1),
    "stale": (1, 1),
    "replicated": (1, 2),
    "device": (1, 1),
}
COLUMNS = "training thread", "worker", "servers"

Costs = list[float]  # processor milliseconds per step, by column


def read_clocks(servers: Sequence[int]) -> Costs:
    # Linux derives the id of a process's clock from its pid in this way.
    others = sum(time.clock_gettime(~pid << 3 | 2) for pid in servers)
    kernels = 0.0
    if device := sys.modules.get("counting_device"):
        emulated = sys.modules["batch_kinds"].kernel_nanoseconds()
        kernels = (device.totals().nanoseconds + emulated) / 1e9
    own = time.thread_time() - kernels, time.process_time() - kernels
    return [1e3 * x for x in (*own, others)]


def time_steps(
    step: Callable[[Any], None],
    batches: Iterable[Any],
    count: int,
    servers: Sequence[int],
) -> Costs:
    readings = []
    for number, batch in enumerate(batches):
        if number in (WARM_UP_STEPS, WARM_UP_STEPS + count):
            readings.append(read_clocks(servers))
        step(batch)
    return [(end - start) / count for start, end in zip(*readings, strict=True)]


def run_trial(system: str, args: argparse.Namespace) -> Costs:
    import torch
    from paramo.torch import distribute

    warnings.simplefilter("ignore")
    torch.set_num_threads(1)
    torch.manual_seed(0)
    each = FEATURES // args.tables  # features of a table
    shape = WARM_UP_STEPS + args.steps + 4, args.tables, each, args.batch
    ranks = (ROWS ** torch.rand(shape)).long() - 1
    batches = list((ranks + ROWS * torch.arange(each)[:, None]).flatten(2))
    device = "cpu"
    if system == "device":
        sys.path.append(str(Path(__file__).parents[2] / "python" / "devices"))
        device = importlib.import_module("counting_device").DEVICE
        patches = importlib.import_module("pytest").MonkeyPatch()
        importlib.import_module("batch_kinds").use_emulated_kernels(patches)
        batches = [x.to(device) for x in batches]
        torch.autograd.set_multithreading_enabled(False)
    top = torch.randn(args.tables * args.dim).to(device)
    if system == "fbgemm":
        fused = make_fused_tables(args.tables, each * ROWS, args.dim)
        bounds = torch.arange(args.tables * each * args.batch + 1)

        def fused_step(ids: Any) -> None:
            (fused(ids.flatten(), bounds) @ top).square().mean().backward()

        return time_steps(fused_step, batches, args.steps, ())
    tables = torch.nn.ModuleList(
        torch.nn.EmbeddingBag(each * ROWS, args.dim, mode="sum", sparse=True)
        for _ in range(args.tables)
    )
    offsets = torch.arange(each * args.batch).to(device)
    staleness, replicas = SYSTEMS[system]
    with contextlib.ExitStack() as stack:
        local = stack.enter_context(paramo.LocalCluster(replicas))
        cluster = stack.enter_context(paramo.connect(local))
        plain = torch.optim.Adagrad(tables.parameters(), RATE)
        optimizer = stack.enter_context(
            distribute(tables, plain, cluster, sync=paramo.BSP())
        )
        tables.to(device)

        def step(ids: Any) -> None:
            pairs = zip(tables, ids, strict=True)
            pooled = torch.cat([table(own, offsets) for table, own in pairs], 1)
            (pooled @ top).square().mean().backward()
            optimizer.step()
            optimizer.zero_grad()

        servers = [
            int(x["pid"])
            for x in local.processes
            if x["process"].startswith("server")
        ]
        loader = optimizer.prefetch(batches, staleness=staleness)
        return time_steps(step, loader, args.steps, servers)


def make_fused_tables(count: int, rows: int, dim: int) -> Any:
    """Returns FBGEMM's operator, which also updates the rows."""
    from fbgemm_gpu import split_table_batched_embeddings_ops_training as ops

    spec = rows, dim, ops.EmbeddingLocation.HOST, ops.ComputeDevice.CPU
    return ops.SplitTableBatchedEmbeddingBagsCodegen(
        [spec] * count,
        optimizer=ops.OptimType.EXACT_ADAGRAD,
        learning_rate=RATE,
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    names = ["fbgemm", *SYSTEMS]
    parser.add_argument("--systems", nargs="+", choices=names, default=names)
    parser.add_argument("--tables", type=int, choices=[1, 26], default=26)
    parser.add_argument("--batch", type=int, default=2048)
    parser.add_argument("--dim", type=int, default=16)
    parser.add_argument("--steps", type=int, default=200)
    parser.add_argument("--rounds", type=int, default=3)
    args = parser.parse_args()
    os.environ.update(OMP_NUM_THREADS="1", PARAMO_SHM="off")
    context = multiprocessing.get_context("spawn")
    trials: dict[str, list[Costs]] = {name: [] for name in args.systems}
    for _, name in itertools.product(range(args.rounds), trials):
        with ProcessPoolExecutor(1, context) as process:
            trials[name].append(process.submit(run_trial, name, args).result())
    print(f"{'ms per step':12}", *(f"{x:>16}" for x in COLUMNS))
    for name, own in trials.items():
        medians = map(statistics.median, zip(*own, strict=True))
        print(f"{name:12}", *(f"{x:16.1f}" for x in medians))


if __name__ == "__main__":
    main()
