"""Steps per second of `replicate` and of DDP over Gloo, on two processes.

    deploy/python tests/bench/python/replica_bench.py [--rounds N]

Prints one JSON line per model size. Both sides live in the same processes and
take turns in each round. `ratio` is the median over the rounds.
"""

from __future__ import annotations

import argparse
import copy
import json
import statistics
import time
from typing import Any

import torch
from step_peers import on_two_ranks
from torch import distributed, nn

import paramo
import paramo.torch

WIDTHS = {"1M": 500, "10M": 1580}  # of four layers
BATCH = 128


def rate(model: nn.Module, optimizer: Any, width: int, steps: int) -> float:
    inputs, targets = torch.randn(2, BATCH, width)
    for count in (3, steps):  # the first is a warm-up
        start = time.monotonic()
        for _ in range(count):
            optimizer.zero_grad()
            nn.functional.mse_loss(model(inputs), targets).backward()
            optimizer.step()
    return round(steps / (time.monotonic() - start), 1)


def sgd(model: nn.Module) -> torch.optim.Optimizer:
    return torch.optim.SGD(model.parameters(), 0.01, momentum=0.9)


def measure(
    rank: int, store: str, address: str, width: int, rounds: int, seconds: float
) -> dict[str, list[float]]:
    model = nn.Sequential(
        *(x for _ in range(4) for x in (nn.Linear(width, width), nn.ReLU()))
    )
    distributed.init_process_group("gloo", store, rank=rank, world_size=2)
    ddp = nn.parallel.DistributedDataParallel(copy.deepcopy(model))
    views = nn.parallel.DistributedDataParallel(
        copy.deepcopy(model), gradient_as_bucket_view=True
    )
    steps = max(2, int(seconds * 2.4e7 / width**2))
    with (
        paramo.connect(address) as cluster,
        paramo.torch.replicate(
            model, sgd(model), cluster, workers=2, name=f"bench-{width}"
        ) as optimizer,
    ):
        sides = {
            "replicate": (model, optimizer),
            "ddp": (ddp, sgd(ddp)),
            "ddp with bucket views": (views, sgd(views)),
        }
        runs: dict[str, list[float]] = {side: [] for side in sides}
        for _ in range(rounds):
            for side, trained in sides.items():
                runs[side].append(rate(*trained, width, steps))
    distributed.destroy_process_group()
    return runs


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=2, help="roughly")
    args = parser.parse_args()
    with paramo.LocalCluster() as local:
        for case, width in WIDTHS.items():
            runs = on_two_ranks(
                measure, local.address, width, args.rounds, args.seconds
            )
            pairs = zip(runs["replicate"], runs["ddp"], strict=True)
            result = {
                "case": case,
                "unit": "steps/s",
                "ratio": round(statistics.median(a / b for a, b in pairs), 2),
                "median": {x: statistics.median(runs[x]) for x in runs},
                "runs": runs,
            }
            print(json.dumps(result), flush=True)


if __name__ == "__main__":
    main()
