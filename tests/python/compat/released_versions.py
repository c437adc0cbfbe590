"""The version store in RELEASE-versions.tar.xz, and its model.

Version N is of step N * STEPS. The first is full, and the others incremental.
Committed archives depend on everything defined here.
"""

import torch
from torch import nn

import paramo
import paramo.torch

NAME = "shop"
ROWS, STEPS, VERSIONS = 200, 2, 3
ALIASES = {"production": 3, "canary": 2}


def build(seed):
    """Returns a model with a table, dense layers and buffers."""
    model = nn.Sequential(
        nn.Embedding(ROWS, 3), nn.BatchNorm1d(3), nn.Linear(3, 2)
    )
    for index, parameter in enumerate(model.parameters()):
        values = torch.arange(parameter.numel()) + 7 * index + seed
        parameter.data.copy_(values.sin().view_as(parameter))
    return model, torch.optim.Adagrad(model.parameters(), 0.1, eps=1e-2)


def train(model, optimizer, version):
    """Takes the steps that lead to `version`. Each trains a row of its own."""
    for step in range((version - 1) * STEPS, version * STEPS):
        optimizer.zero_grad()
        model(torch.tensor([0, 1, 1, 10 + step])).square().mean().backward()
        optimizer.step()


def expected(version):
    """Returns the state that plain PyTorch gives."""
    model, optimizer = build(0)
    for number in range(1, version + 1):
        train(model, optimizer, number)
    return model.state_dict()


def distribute(model, plain, cluster):
    return paramo.torch.distribute(
        model, plain, cluster, name=NAME, existing="resume"
    )


def write(directory):
    model, plain = build(0)
    versions = paramo.Versions(NAME, directory)
    with (
        paramo.connect(paramo.LocalCluster(shards=2)) as cluster,
        distribute(model, plain, cluster) as optimizer,
    ):
        for number in range(1, VERSIONS + 1):
            train(model, optimizer, number)
            optimizer.publish(
                directory, metrics={"loss": 1 / number}, notes=f"day {number}"
            ).result()
            versions.promote(number)
    versions.promote(ALIASES["canary"], "canary")
