"""The worker of servers_bench.py that trains the dense layers alone."""

import torch
from freed_memory import keep_freed_memory
from servers_data import Dataset
from servers_deepfm import LR, ROW_SCALE, WIDTH, DeepFM, initial_dense
from servers_torch import OPERATORS
from torch import nn


class Trainer:
    """Gives every batch the same rows, and discards their gradient."""

    def __init__(self, data: Dataset) -> None:
        self._data = data

    def prepare(self) -> None:
        keep_freed_memory()
        batches = self._data.read("train").hashed().batches()
        self._batches = [list(map(torch.from_numpy, x)) for x in batches]
        self._dense = nn.ParameterList(map(torch.from_numpy, initial_dense()))
        self._optimizer = torch.optim.Adagrad(self._dense.parameters(), LR)
        rows = torch.empty(*self._batches[0][2].shape, WIDTH)
        self._rows = rows.uniform_(-ROW_SCALE, ROW_SCALE).flatten(1)

    def train(self) -> None:
        deepfm, loss = DeepFM(OPERATORS), nn.BCEWithLogitsLoss()
        for labels, numbers, _ in self._batches:
            self._optimizer.zero_grad()
            rows = self._rows[: len(labels)].requires_grad_()
            logits = deepfm.logits(rows, numbers, self._dense).squeeze(1)
            loss(logits, labels).backward()
            self._optimizer.step()
