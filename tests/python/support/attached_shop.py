"""A two-tower model for the tests of `attach`."""

import paramo.torch
import torch
from torch import nn

USERS = paramo.torch.feature_key("user", [f"user-{i}" for i in range(6)])
ITEMS = torch.arange(18).view(6, 3)


class Towers(nn.Module):
    """`between` runs after the user tower has read its rows and weights."""

    def __init__(self, name, cluster=None, items=10**9):
        super().__init__()
        users = paramo.torch.Embedding(
            None, 4, cluster=cluster, name=f"{name}.users"
        )
        self.user = nn.Sequential(users, nn.Linear(4, 4), nn.BatchNorm1d(4))
        with paramo.torch.building(min_bytes=0):
            self.items = nn.EmbeddingBag(items, 4, padding_idx=1)
        self.top = nn.Linear(4, 1)

    def forward(self, users, items, between=None):
        if between is None:
            return self.top(self.items(items) * self.user(users))
        user = self.user(users)
        between()
        return self.top(self.items(items) * user)


def distribute(model, cluster, name, **options):
    plain = torch.optim.Adagrad(model.parameters(), lr=0.1)
    return paramo.torch.distribute(model, plain, cluster, name=name, **options)


def step(model, optimizer):
    """Returns the predictions after one more step."""
    optimizer.zero_grad()
    (model.train()(USERS, ITEMS) - 9).square().mean().backward()
    optimizer.step()
    with torch.no_grad():
        return model.eval()(USERS, ITEMS)


def train(cluster, name, existing="reset"):
    """Returns a model after one step, and its predictions."""
    model = Towers(name, cluster)
    with distribute(model, cluster, name, existing=existing) as optimizer:
        return model, step(model, optimizer)
