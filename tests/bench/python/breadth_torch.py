"""The groups of breadth_bench.py that use a PyTorch model."""

import os
from collections.abc import Callable, Iterator
from typing import Any

import torch
from breadth_costs import COPY, Comparison, new_cluster, time_call, time_copy
from breadth_tables import DIM, ROWS
from torch import Tensor, nn

import paramo
import paramo.torch

BATCH = 300
SMALL_TABLES, SMALL_ROWS = 17, 900  # at scale 1
SCORED_BATCHES = 20

Wrap = Callable[[nn.Module, torch.optim.Optimizer], Any]


class Model(nn.Module):
    def __init__(self, tables: int, rows: int) -> None:
        super().__init__()
        self.tables = nn.ModuleList(
            nn.Embedding(rows, DIM, sparse=True) for _ in range(tables)
        )
        self.top = nn.Linear(tables * DIM, 1)

    def forward(self, ids: Tensor) -> Tensor:
        """Maps ids [tables, batch] to scores [batch, 1]."""
        rows = [table(x) for table, x in zip(self.tables, ids, strict=True)]
        return self.top(torch.cat(rows, 1))


class Program:
    """Makes the same calls on a plain model or on a distributed one."""

    def __init__(self, tables: int, rows: int, wrap: Wrap) -> None:
        self._shape = tables, rows
        self._wrap = wrap
        self._ids = torch.randint(rows, (tables, BATCH))

    def start(self) -> None:
        self.model = Model(*self._shape)
        plain = torch.optim.Adagrad(self.model.parameters())
        self.optimizer = self._wrap(self.model, plain)
        self.step()

    def step(self) -> None:
        self.optimizer.zero_grad()
        self.model(self._ids).square().mean().backward()
        self.optimizer.step()

    def save(self) -> None:
        states = self.model.state_dict(), self.optimizer.state_dict()
        torch.save(states, "saved.pt")

    def load(self) -> None:
        weights, moments = torch.load("saved.pt", weights_only=True)
        self.model.load_state_dict(weights)
        self.optimizer.load_state_dict(moments)

    @torch.no_grad()
    def evaluate(self) -> None:
        self.model(self._ids)

    @torch.no_grad()
    def score_all_items(self) -> None:
        for users in torch.ones(SCORED_BATCHES, 8, DIM):
            (users @ self.model.tables[0].weight.T).argmax(1)

    def time_features(self) -> dict[str, float]:
        costs = {"start and first step": time_call(self.start)}
        costs[f"evaluating {BATCH} examples"] = time_call(self.evaluate, 15)
        if len(self.model.tables) == 1:
            feature = f"{SCORED_BATCHES} times `users @ weight.T`"
            costs[feature] = time_call(self.score_all_items)
        costs["`torch.save`"] = time_call(self.save, 2)
        costs["loading the present state"] = time_call(self.load)
        self.step()
        costs["loading an earlier state"] = time_call(self.load)
        return costs


def time_large_table(scale: int) -> Iterator[Comparison]:
    return _compare_programs("One table", 1, ROWS * scale)


def time_many_tables(scale: int) -> Iterator[Comparison]:
    return _compare_programs("Many tables", SMALL_TABLES * scale, SMALL_ROWS)


def time_versions(scale: int) -> Iterator[Comparison]:
    """Compares each operation with a copy of the published version."""
    store = os.path.abspath("store")
    with new_cluster() as cluster:
        program = Program(1, ROWS * scale, _distribute_on(cluster))
        program.start()
        with program.optimizer as run:
            costs = {"Publish": time_call(lambda: run.publish(store).result())}
        copying = time_copy(store)
        costs["`models.copy`"] = time_call(
            lambda: cluster.models.copy("model", "twin")
        )
    replicas = paramo.LocalReplicas("model", store, version=1)
    costs["Start of a serving process"] = time_call(replicas.start)
    replicas.close()
    for feature, seconds in costs.items():
        yield Comparison(feature, seconds, COPY, copying)


def _distribute_on(cluster: paramo.Cluster) -> Wrap:
    return lambda model, plain: paramo.torch.distribute(
        model, plain, cluster, name="model"
    )


def _compare_programs(
    title: str, tables: int, rows: int
) -> Iterator[Comparison]:
    Program(1, 1, lambda _, plain: plain).start()  # imports parts of PyTorch
    theirs = Program(tables, rows, lambda _, plain: plain).time_features()
    with new_cluster() as cluster:
        program = Program(tables, rows, _distribute_on(cluster))
        ours = program.time_features()
        program.optimizer.close()
    for name, seconds in ours.items():
        yield Comparison(f"{title}: {name}", seconds, "PyTorch", theirs[name])
