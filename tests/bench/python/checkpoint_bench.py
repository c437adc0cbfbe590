"""Times the load of a checkpoint whose rows are in a snapshot.

A model with dense="external" trains hashed keys, saves a checkpoint and ends.
The next run loads it, trains some steps and saves. It then trains on, and loads
its own checkpoint, as a restart after a failure does.
"""

import argparse
import contextlib
import resource
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import paramo
import paramo.torch
import torch
from torch import nn

BATCH, STEPS = 50_000, 2
MULTIPLIER = 0x1E3779B97F4A7C15  # odd, so it gives distinct keys


class Run(contextlib.ExitStack):
    def __init__(self, address: str, store: str, label: str) -> None:
        super().__init__()
        cluster = self.enter_context(paramo.connect(address))
        table = paramo.torch.Embedding(
            None, 16, cluster=cluster, name="users", snapshots=store
        )
        self.model, self.store = nn.Sequential(table, nn.Linear(16, 1)), store
        self.optimizer = paramo.torch.distribute(
            self.model,
            torch.optim.Adagrad(self.model.parameters(), 0.1),
            cluster,
            name="daily",
            run=label,
            existing="resume",
            dense="external",
        )
        self.push(self.optimizer)

    def train(self, ids: torch.Tensor) -> None:
        for batch in ids.split(BATCH):
            self.optimizer.zero_grad()
            self.model(batch * MULTIPLIER).square().mean().backward()
            self.optimizer.step()

    def save(self, what: str) -> tuple[Any, Any]:
        before = size_of(self.store)
        with timed(what):
            saved = self.model.state_dict(), self.optimizer.state_dict()
        print(f"  wrote {(size_of(self.store) - before) / 1e6:.1f} MB")
        return saved

    def load(self, saved: tuple[Any, Any], what: str) -> None:
        with timed(what):
            self.model.load_state_dict(saved[0])
            self.optimizer.load_state_dict(saved[1])


def size_of(folder: str) -> int:
    return sum(x.stat().st_size for x in Path(folder).rglob("*") if x.is_file())


@contextlib.contextmanager
def timed(what: str) -> Iterator[None]:
    began = time.perf_counter()
    yield
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss >> 10
    seconds = time.perf_counter() - began
    print(f"{what}: {seconds:.2f} s; the worker's peak is {peak} MiB")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=10**7)
    keys = parser.parse_args().keys
    with (
        tempfile.TemporaryDirectory() as store,
        paramo.LocalCluster() as local,
    ):
        with Run(local.address, store, "monday") as run:
            run.train(torch.arange(keys))
            saved = run.save("first checkpoint")
        with Run(local.address, store, "tuesday") as run:
            run.load(saved, "load at the start of a day")
            run.train(torch.randint(keys, (STEPS * BATCH,)))
            saved = run.save("next checkpoint")
            run.train(torch.randint(keys, (STEPS * BATCH,)))
            run.load(saved, "load after further steps")
            run.save("next checkpoint")


if __name__ == "__main__":
    main()
