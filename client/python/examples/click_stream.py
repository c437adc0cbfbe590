"""Trains a click model from files that keep growing.

    torchrun --standalone --nproc-per-node=2 click_stream.py DIRECTORY

Each DIRECTORY/*.csv has lines of "user,item,clicked", such as "17,4005,1".
Stop the run with SIGTERM, and start it again with any number of workers. Each
line is trained once.
"""

import argparse
import os
from collections.abc import Iterator
from pathlib import Path

import torch
from torch import Tensor, nn

import paramo
import paramo.torch

ROWS = 10**9


class ClickModel(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.users = nn.Embedding(ROWS, 8, device="meta")
        self.items = nn.Embedding(ROWS, 8, device="meta")
        self.views = nn.Embedding(ROWS, 1, device="meta")  # lines per item
        self.head = nn.Linear(9, 1)

    def forward(self, users: Tensor, items: Tensor) -> tuple[Tensor, Tensor]:
        """Returns the logits of a click, and the items' views."""
        match, views = self.users(users) * self.items(items), self.views(items)
        features = torch.cat([match, views.detach().log1p() / 10], dim=1)
        return self.head(features)[:, 0], views


def distribute(
    model: ClickModel, cluster: paramo.Cluster
) -> paramo.torch.DistributedOptimizer:
    learned = [model.users.weight, model.items.weight, *model.head.parameters()]
    optimizer = torch.optim.SGD(learned, lr=0.5)
    optimizer.add_param_group({"params": [model.views.weight], "lr": 1.0})
    return paramo.torch.distribute(
        model,
        optimizer,
        cluster,
        name="clicks",
        existing="resume",
        table_options={
            "users": {"init": paramo.Normal(0.5)},
            "items": {"init": paramo.Normal(0.5)},
            "views": {"init": paramo.Zeros()},
        },
    )


def read_lines(path: Path, offset: int) -> Iterator[tuple[list[int], int]]:
    """Yields each line after `offset` bytes, with the position of its end."""
    with path.open("rb") as file:
        file.seek(offset)
        for line in file:
            if not line.endswith(b"\n"):  # the writer has yet to finish it
                return
            offset += len(line)
            yield [int(field) for field in line.split(b",")], offset


def train(cluster: paramo.Cluster, directory: Path) -> None:
    stream = paramo.torch.Stream(
        lambda: sorted(path.name for path in directory.glob("*.csv")),
        lambda name, offset: read_lines(directory / name, offset),
        batch_size=64,
    )
    model, workers = ClickModel(), int(os.getenv("WORLD_SIZE", "1"))
    with (
        cluster.job("clicks", sync=paramo.Async(), workers=workers, lease=30),
        distribute(model, cluster) as optimizer,
    ):
        for step, batch in enumerate(optimizer.batches(stream)):
            users, items, clicked = batch
            logits, views = model(users, items)
            loss = nn.functional.binary_cross_entropy_with_logits(
                logits, clicked.float()
            )
            optimizer.zero_grad()
            # At a rate of 1, the second term adds 1 to `views` for each line.
            (loss - views.sum()).backward()
            optimizer.step(examples=len(users), loss=loss)
            if step % 100 == 0:
                print(f"step {step}: loss {loss:.2f}", flush=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path)
    arguments = parser.parse_args()
    with paramo.connect() as connection:
        train(connection, arguments.directory)
