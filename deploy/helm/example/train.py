"""Trains a recommender on the chart's workers, and promotes it if it is good.

The clicks are synthetic: a user clicks only the items of one of two genres.
"""

import argparse
import os

import torch
from torch import Tensor, nn
from torch.utils.data import DataLoader, TensorDataset

import paramo
import paramo.torch

ACCURACY_MIN = 0.9


class Recommender(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.users = nn.Embedding(10**9, 8, device="meta")
        self.items = nn.Embedding(10**9, 8, device="meta")
        self.tower = nn.Linear(8, 8)

    def forward(self, users: Tensor, items: Tensor) -> Tensor:
        """Returns the logit of a click for each pair."""
        user_rows, item_rows = self.users(users), self.items(items)
        return torch.sum(self.tower(user_rows) * item_rows, dim=1)


def make_clicks(count: int, seed: int) -> TensorDataset:
    random = torch.Generator().manual_seed(seed)
    users, items = torch.randint(100, (2, count), generator=random)
    return TensorDataset(users, items, (users % 2 == items % 2).float())


@torch.no_grad()
def evaluate(model: Recommender) -> float:
    users, items, clicked = make_clicks(1000, seed=1).tensors
    return float(((model(users, items) > 0) == clicked).float().mean())


def train(epochs: int, store: str) -> None:
    model, clicks = Recommender(), make_clicks(5000, seed=0)
    sampler = paramo.torch.Sampler(clicks, batch_size=100)
    loader = DataLoader(clicks, batch_sampler=sampler)
    with paramo.torch.distribute(
        model,
        torch.optim.Adagrad(model.parameters(), lr=0.2),
        name="shop",
        existing="resume",
        table_options={"init": paramo.Normal(0.1)},
        dense="allreduce",
        listen=f"{os.environ['POD_IP']}:0",
    ) as optimizer:
        print(f"starting at step {optimizer.steps}")
        while optimizer.epoch < epochs:
            for users, items, clicked in optimizer.batches(loader):
                optimizer.zero_grad()
                nn.functional.binary_cross_entropy_with_logits(
                    model(users, items), clicked
                ).backward()
                optimizer.step()
            print(f"epoch {optimizer.epoch} ended at step {optimizer.steps}")

        accuracy = evaluate(model)
        publishing = optimizer.publish(store, metrics={"accuracy": accuracy})
        version = publishing.result()  # None on all workers but one
        if version and accuracy >= ACCURACY_MIN:
            paramo.Versions("shop", store).promote(version)
            print(f"promoted version {version.number}")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--epochs", type=int, required=True)
    train(parser.parse_args().epochs, os.environ["MODEL_STORE"])
