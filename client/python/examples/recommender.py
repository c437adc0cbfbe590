"""A two-tower recommender whose tables have 10^9 rows each.

    torchrun --standalone --nproc-per-node=2 --max-restarts=3 \\
        recommender.py train
    python recommender.py serve

The clicks are synthetic: a user clicks only the items of one of ten genres.
"""

import argparse
import os

import torch
from torch import Tensor, nn
from torch.utils.data import DataLoader, Dataset

import paramo
import paramo.torch

ROWS, USERS, ITEMS, GENRES = 10**9, 2000, 500, 10


class Recommender(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        # 128 GB each, if they were allocated. The servers store used rows only.
        self.users = nn.Embedding(ROWS, 32, device="meta")
        self.items = nn.Embedding(ROWS, 32, device="meta")
        self.tower = nn.Linear(32, 32)

    def forward(self, users: Tensor, items: Tensor) -> Tensor:
        """Scores every user of a batch against every item of it."""
        user_rows, item_rows = self.users(users), self.items(items)
        scores: Tensor = self.tower(user_rows) @ item_rows.T
        return scores


def spread(numbers: Tensor) -> Tensor:
    """Returns ids from the whole range; an id's last digit is its genre."""
    return (numbers // GENRES * 48_271_133 * GENRES + numbers % GENRES) % ROWS


class Clicks(Dataset[tuple[Tensor, Tensor]]):
    def __getitem__(self, batch: list[int]) -> tuple[Tensor, Tensor]:
        indices = torch.tensor(batch)
        users = indices % USERS
        choice = (indices // USERS * 7 + users // GENRES) % (ITEMS // GENRES)
        return spread(users), spread(choice * GENRES + users % GENRES)


def train(cluster: paramo.Cluster, examples: int) -> None:
    model = Recommender()
    with paramo.torch.distribute(
        model,
        torch.optim.Adagrad(model.parameters(), lr=0.05),
        cluster,
        name="shop",
        existing="resume",
        table_options={"init": paramo.Normal(0.1)},
        sync=paramo.BSP(),
    ) as optimizer:
        sampler = paramo.torch.Sampler(examples, batch_size=128)
        loader = DataLoader(Clicks(), sampler=sampler, batch_size=None)
        # The model remembers the trained examples, also through a restart.
        while optimizer.epoch < 1:
            for users, items in optimizer.batches(optimizer.prefetch(loader)):
                loss = nn.functional.cross_entropy(
                    model(users, items), torch.arange(len(users))
                )
                optimizer.zero_grad()
                loss.backward()
                optimizer.step(examples=len(users), loss=loss)
                if (step := optimizer.steps) % 100 == 0:
                    print(
                        f"pid {os.getpid()}, step {step}: loss {loss:.2f}",
                        flush=True,
                    )


def serve(cluster: paramo.Cluster) -> None:
    model = Recommender()
    paramo.torch.attach(model, "shop", cluster)
    users = spread(torch.arange(100))
    queries = model.tower(model.users(users))
    _, items = model.items.topk(queries, k=5)  # type: ignore[operator]
    hits = (items % GENRES == users[:, None] % GENRES).float().mean()
    print(f"user {users[42]}: {items[42].tolist()}")
    print(f"{hits:.0%} of the top 5 are in the user's genre")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mode", choices=["train", "serve"])
    parser.add_argument("--examples", type=int, default=128_000)
    arguments = parser.parse_args()
    with paramo.connect() as connection:
        if arguments.mode == "train":
            train(connection, arguments.examples)
        else:
            serve(connection)
