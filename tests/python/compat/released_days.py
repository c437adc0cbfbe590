"""The store in RELEASE-history.tar.xz, whose model has had many daily runs.

Day N has taken one step, which adds one to all weights, and has published and
promoted version N. That is enough to archive the first runs and versions.
Committed archives depend on everything defined here.
"""

import torch
from torch import nn

import paramo
import paramo.torch

NAME, DAYS = "daily", 34
IDS = torch.arange(3)


def build():
    weight = torch.zeros(len(IDS), 1)
    return nn.Sequential(nn.Embedding.from_pretrained(weight, freeze=False))


def label(day):
    return f"day-{day}"


def train_day(cluster, store, day):
    """Returns the day's version."""
    model = build()
    plain = torch.optim.SGD(model.parameters(), 1.0)
    options = {"name": NAME, "run": label(day), "existing": "resume"}
    with paramo.torch.distribute(model, plain, cluster, **options) as optimizer:
        model(IDS).sum().neg().backward()
        optimizer.step()
        return optimizer.publish(store).result()


def write(directory):
    store = directory / "versions"
    with paramo.connect(paramo.LocalCluster(shards=1)) as cluster:
        for day in range(1, DAYS + 1):
            paramo.Versions(NAME, store).promote(train_day(cluster, store, day))
        cluster.snapshot("history", directory / "snapshots")
