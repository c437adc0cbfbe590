"""The worker of servers_bench.py that uses Paramo from PyTorch."""

import contextlib

import numpy as np
import torch
from servers_data import Dataset
from servers_deepfm import (
    LR,
    ROW_SCALE,
    WIDTH,
    DeepFM,
    Operators,
    initial_dense,
)
from torch import nn

import paramo
import paramo.torch

OPERATORS = Operators(
    torch.from_numpy, torch.mm, torch.square, torch.relu, torch.cat
)


class Model(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        init = paramo.Uniform(ROW_SCALE)
        self.table = paramo.torch.Embedding(None, WIDTH, init=init)
        self.dense = nn.ParameterList(map(torch.from_numpy, initial_dense()))
        self._deepfm = DeepFM(OPERATORS)

    def forward(
        self, numbers: torch.Tensor, keys: torch.Tensor
    ) -> torch.Tensor:
        rows = self.table(keys).flatten(1)
        return self._deepfm.logits(rows, numbers, self.dense).squeeze(1)


def distribute(model: Model) -> paramo.torch.DistributedOptimizer:
    """Continues the model of the cluster at $PARAMO_ADDRESS, if it has one."""
    return paramo.torch.distribute(
        model,
        torch.optim.Adagrad(model.parameters(), LR),
        name="clicks",
        sync=paramo.Async(),
        workers=1,
        existing="resume",
    )


class Trainer:
    def __init__(self, data: Dataset) -> None:
        self._data = data
        self._job = contextlib.ExitStack()

    def prepare(self) -> None:
        batches = self._data.read("train").hashed().batches()
        self._batches = [list(map(torch.from_numpy, x)) for x in batches]
        self._model = Model()
        self._optimizer = self._job.enter_context(distribute(self._model))

    def train(self) -> None:
        loss = nn.BCEWithLogitsLoss()
        batches = self._optimizer.prefetch(self._batches, staleness=1)
        with self._job:
            for labels, numbers, keys in batches:
                self._optimizer.zero_grad()
                loss(self._model(numbers, keys), labels).backward()
                self._optimizer.step()

    def score(self, path: str) -> None:
        test = self._data.read("test").hashed()
        _, numbers, keys = map(torch.from_numpy, test)
        model = Model()
        with distribute(model), torch.no_grad():
            np.save(path, model(numbers, keys).numpy())
