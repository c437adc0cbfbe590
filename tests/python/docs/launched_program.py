"""The train.py of docs/train/launching.md. It trains in each of $PLACEMENTS
in turn, and compares the result with that of one process."""

import copy
import os

import torch
from torch import distributed, nn

import paramo
import paramo.torch


def loss_of(model, step, ranks):
    ids = torch.cat([torch.arange(4) * (step + 1) + rank for rank in ranks])
    return model(ids).square().mean()


def train(model, optimizer, ranks):
    for step in range(3):
        optimizer.zero_grad()
        loss_of(model, step, ranks).backward()
        optimizer.step()
    with torch.no_grad():
        return model(torch.arange(16))


def check(cluster, dense):
    torch.manual_seed(0)
    model = nn.Sequential(nn.Embedding(16, 4), nn.Linear(4, 1))
    plain, everyone = copy.deepcopy(model), range(distributed.get_world_size())
    expected = train(plain, torch.optim.SGD(plain.parameters(), 0.1), everyone)
    given = torch.optim.SGD(model.parameters(), 0.1)
    if dense == "external":
        model[1] = nn.parallel.DistributedDataParallel(model[1])
    with paramo.torch.distribute(
        model, given, cluster, name=dense, dense=dense
    ) as optimizer:
        found = train(model, optimizer, [distributed.get_rank()])
        torch.testing.assert_close(found, expected)
        print(f"{dense}: rank {optimizer.rank} of {optimizer.size}", flush=True)


distributed.init_process_group("gloo")
with paramo.connect() as cluster:
    for placement in os.environ["PLACEMENTS"].split():
        check(cluster, placement)
distributed.destroy_process_group()
