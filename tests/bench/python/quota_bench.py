"""Measures a team's speed beside a flooder, with and without a quota.

The phases alternate within one run, so that other load affects all alike.
Usage: python3 quota_bench.py [--rounds 5] [--seconds 2]
"""

import argparse
import collections
import multiprocessing
import statistics
import subprocess
import time
from collections.abc import Callable
from typing import Any

import numpy as np

import paramo
from paramo.local import binary

FLOOD_KEYS, FLOOD_DIM, FLOOD_PUSHES_IN_FLIGHT = 8192, 64, 8
FLOOD_BYTES = FLOOD_KEYS * (8 + 4 * FLOOD_DIM)
TEAM_KEYS, TEAM_DIM = 2048, 32


def flood(address: str, is_on: Any, pushes: Any) -> None:
    keys = np.arange(FLOOD_KEYS, dtype=np.uint64)
    grads = np.ones((FLOOD_KEYS, FLOOD_DIM), np.float32)
    with paramo.connect(address) as cluster:
        table = cluster.table("flood.rows", FLOOD_DIM)
        flying: collections.deque[Any] = collections.deque()
        while True:
            while is_on.is_set() and len(flying) < FLOOD_PUSHES_IN_FLIGHT:
                flying.append(table.push_async(keys, grads))
            if flying:
                flying.popleft().result()
                pushes.value += 1
            else:
                is_on.wait()


def measure(
    step: Callable[[], Any], pushes: Any, seconds: float
) -> tuple[float, float]:
    """Returns the steps and the flooder's bytes per second."""
    time.sleep(1)  # lets the flooder's queue fill or drain
    began, before, steps = time.monotonic(), pushes.value, 0
    while (elapsed := time.monotonic() - began) < seconds:
        step()
        steps += 1
    return steps / elapsed, (pushes.value - before) * FLOOD_BYTES / elapsed


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=2)
    options = parser.parse_args()
    context = multiprocessing.get_context("spawn")
    is_on, pushes = context.Event(), context.Value("q", 0)
    keys = np.arange(TEAM_KEYS, dtype=np.uint64)
    with paramo.LocalCluster(2) as local, paramo.connect(local) as cluster:
        table = cluster.table("team.rows", TEAM_DIM, rule=paramo.Adagrad())

        def team() -> tuple[float, float]:
            return measure(
                lambda: table.push(keys, table.pull(keys) + 1),
                pushes,
                options.seconds,
            )

        def limit(rate: str) -> None:
            subprocess.run(
                [
                    binary("paramo"),
                    "quota",
                    "set",
                    "flood.",
                    f"--rate={rate}",
                    f"--address={local.address}",
                ],
                check=True,
                stdout=subprocess.DEVNULL,
            )

        flooder = context.Process(
            target=flood, args=(local.address, is_on, pushes), daemon=True
        )
        flooder.start()
        ratios = []
        for _ in range(options.rounds):
            alone, _ = team()
            is_on.set()
            _, capacity = measure(
                lambda: time.sleep(0.1), pushes, options.seconds
            )
            unlimited, _ = team()
            limit(str(round(capacity / 5)))
            limited, granted = team()
            limit("none")
            is_on.clear()
            ratios.append((unlimited / alone, limited / alone))
            print(
                f"alone {alone:.0f} steps/s; beside the flooder {unlimited:.0f}"
                f"; with its quota {limited:.0f}. The flooder alone "
                f"{capacity / 1e6:.0f} MB/s; limited {granted / 1e6:.0f} MB/s"
            )
        flooder.kill()
        without, within = map(statistics.median, zip(*ratios, strict=True))
        print(
            f"median share of the speed: {without:.2f} without a quota, "
            f"{within:.2f} with it"
        )


if __name__ == "__main__":
    main()
