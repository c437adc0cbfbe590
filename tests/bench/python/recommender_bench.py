"""Trains one recommender with TorchRec, in one process, and with Paramo.

    deploy/python tests/bench/python/recommender_bench.py [SYSTEM...]

The model has 26 tables of 100,000 x 16 floats and a two-layer MLP. It trains
with Adagrad on Zipf keys, in global batches of 2,048. Every worker has one
thread, and Paramo has the default settings of a deployed cluster: 64 shards
and logged tables. The systems take turns in each
round, in new processes. Prints examples per second as JSON, with the ratios to
the first system. The system "model" is the MLP alone, without any table.
"""

import argparse
import contextlib
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time

import torch
from freed_memory import keep_freed_memory
from torch import distributed, nn

import paramo
import paramo.torch

TABLES, ROWS, DIM, BATCH, LR, WARM_UP = 26, 100_000, 16, 2048, 0.02, 20
# Paramo's servers, each with a replica of every shard, and the staleness.
PARAMO = {
    "paramo": (1, None),
    "prefetch": (1, 0),
    "stale": (1, 1),
    "replicated": (2, None),
    "replicated-prefetch": (2, 0),
    "replicated-stale": (2, 1),
}
SYSTEMS = ["model", "process", "torchrec", *PARAMO]


class Model(nn.Module):
    def __init__(self, tables):
        super().__init__()
        self.tables = tables
        self.top = nn.Sequential(
            nn.Linear(TABLES * DIM, 128), nn.ReLU(), nn.Linear(128, 1)
        )

    def forward(self, ids):
        return self.top(self.tables(ids)).squeeze(1)


class Tables(nn.ModuleList):
    def forward(self, ids):
        offsets = torch.arange(ids.shape[1])
        pooled = [bag(ids[i], offsets) for i, bag in enumerate(self)]
        return torch.cat(pooled, 1)


class PlainTables(Tables):
    def __init__(self):
        super().__init__(
            nn.EmbeddingBag(ROWS, DIM, mode="sum", sparse=True)
            for _ in range(TABLES)
        )
        for bag in self:
            nn.init.uniform_(bag.weight, -(ROWS**-0.5), ROWS**-0.5)


class NoTables(nn.Module):
    """Returns the same rows for all ids. The MLP computes their gradient."""

    def __init__(self, batch):
        super().__init__()
        self.rows = torch.randn(batch, TABLES * DIM) * ROWS**-0.5

    def forward(self, ids):
        return self.rows.detach().requires_grad_()


def zipf_ranks(rows, steps, batch):
    """Returns [steps, TABLES, batch] ranks below `rows`, with exponent 1."""
    return (rows ** torch.rand(steps, TABLES, batch) - 1).long()


def labels_of(ranks):
    return (ranks[:, 0] + ranks[:, 1] < 600).float()


def train_step(model, optimizer, ids, labels):
    optimizer.zero_grad()
    loss = nn.functional.binary_cross_entropy_with_logits(model(ids), labels)
    loss.backward()
    optimizer.step()
    return loss


def with_torchrec(args):
    """Table-wise sharding, with FBGEMM's fused Adagrad."""
    import torchrec
    from torch.distributed.optim import _apply_optimizer_in_backward
    from torchrec.distributed import model_parallel, planner

    names = [f"f{i}" for i in range(TABLES)]
    lengths = torch.ones(TABLES * args.batch // args.workers, dtype=torch.int32)

    class Collection(nn.Module):
        def __init__(self):
            super().__init__()
            configs = [
                torchrec.EmbeddingBagConfig(ROWS, DIM, x, feature_names=[x])
                for x in names
            ]
            self.bags = torchrec.EmbeddingBagCollection(
                configs, device=torch.device("meta")
            )

        def forward(self, ids):
            keys = torchrec.KeyedJaggedTensor(
                names, ids.flatten(), lengths=lengths
            )
            return self.bags(keys).values()

    distributed.init_process_group(
        "gloo", args.address, rank=args.rank, world_size=args.workers
    )
    model = Model(Collection())
    _apply_optimizer_in_backward(
        torch.optim.Adagrad, model.tables.parameters(), {"lr": LR}
    )
    fused = planner.ParameterConstraints(
        sharding_types=["table_wise"], compute_kernels=["fused"]
    )
    plan = planner.EmbeddingShardingPlanner(
        planner.Topology(args.workers, "cpu"),
        batch_size=args.batch // args.workers,
        constraints=dict.fromkeys(names, fused),
    ).collective_plan(
        model, model_parallel.get_default_sharders(), distributed.group.WORLD
    )
    optimizer = torch.optim.Adagrad(model.top.parameters(), LR)
    return optimizer, model_parallel.DistributedModelParallel(
        model, device=torch.device("cpu"), plan=plan
    )


def work(system, args):
    torch.set_num_threads(1)
    torch.manual_seed(0)
    keys = zipf_ranks(ROWS, WARM_UP + args.steps, args.batch)
    keys = keys.chunk(args.workers, 2)[args.rank].contiguous()
    loader = zip(keys, labels_of(keys), strict=True)
    with contextlib.ExitStack() as stack:
        if system == "torchrec":
            optimizer, model = with_torchrec(args)
        else:
            if is_alone := system == "model":
                keep_freed_memory()
            model = Model(NoTables(args.batch) if is_alone else PlainTables())
            optimizer = torch.optim.Adagrad(model.parameters(), LR)
        if system in PARAMO:
            cluster = stack.enter_context(paramo.connect(args.address))
            optimizer = paramo.torch.distribute(
                model,
                optimizer,
                cluster,
                sync=paramo.BSP(),
                workers=args.workers,
            )
            stack.enter_context(optimizer)
            if (staleness := PARAMO[system][1]) is not None:
                loader = optimizer.prefetch(loader, staleness=staleness)
        for step, (ids, labels) in enumerate(loader):
            if step == WARM_UP:
                start = time.monotonic()
            loss = train_step(model, optimizer, ids, labels)
        print(args.steps * args.batch / (time.monotonic() - start), loss.item())


def measure(system, args):
    workers = 1 if system in ("model", "process") else args.workers
    with contextlib.ExitStack() as stack:
        if system in PARAMO:
            local = paramo.LocalCluster(PARAMO[system][0], shards=64)
            address = stack.enter_context(local).address
        else:
            folder = stack.enter_context(tempfile.TemporaryDirectory())
            address = f"file://{folder}/store"
        command = [sys.executable, __file__, system, f"--address={address}"]
        command += [f"--workers={workers}", f"--steps={args.steps}"]
        command += [f"--batch={args.batch}"]
        ranks = [
            subprocess.Popen([*command, f"--rank={i}"], stdout=subprocess.PIPE)
            for i in range(workers)
        ]
        outputs = [rank.communicate()[0] for rank in ranks]
    if any(rank.returncode for rank in ranks):
        sys.exit(f"a worker of {system} failed")
    rate, loss = map(float, outputs[0].split()[-2:])
    if not (loss < 0.6 or system == "model"):
        sys.exit(f"{system} did not learn: its last loss is {loss}")
    return round(rate)


def main():
    # Not at the top, because a test runs this file from another folder.
    from trial_summary import summarize_ratios

    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("systems", nargs="*", help=", ".join(SYSTEMS))
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--steps", type=int, default=200)
    parser.add_argument("--batch", type=int, default=BATCH)
    parser.add_argument("--workers", type=int, default=1)
    parser.add_argument("--rank", type=int, help=argparse.SUPPRESS)
    parser.add_argument("--address", help=argparse.SUPPRESS)
    args = parser.parse_args()
    if unknown := set(args.systems) - set(SYSTEMS):
        parser.error(f"unknown systems: {', '.join(unknown)}")
    if args.rank is not None:
        work(args.systems[0], args)
        return
    os.environ.update(GLOO_SOCKET_IFNAME="lo", PYTHONWARNINGS="ignore")
    runs = {system: [] for system in args.systems or SYSTEMS}
    for _ in range(args.rounds):
        for system, rates in runs.items():
            rates.append(measure(system, args))
    medians = {system: statistics.median(runs[system]) for system in runs}
    ratios = summarize_ratios(runs)
    print(json.dumps({"median": medians, "ratio": ratios, "runs": runs}))


if __name__ == "__main__":
    main()
