"""What the tests of the data position share: a model that counts its ids."""

import itertools

import pytest
import torch
from pytorch.fixtures.count_model import WAIT
from support.replicas import die, step_and_save

import paramo
import paramo.torch
from paramo.torch.open_runs import Reason

MARKS = [
    pytest.mark.leases_expire,
    pytest.mark.filterwarnings(
        "ignore:'set_vital' is deprecated",  # in torchdata
    ),
]
numbers = itertools.count()


class Stopped(Exception):
    pass


@pytest.fixture
def client(address):
    with paramo.connect(address, timeout=WAIT, deadline=WAIT) as client:
        yield client


def plain_model(cluster, name, placement="servers", **options):
    model = torch.nn.Embedding(50, 1, _weight=torch.zeros(50, 1))
    plain = torch.optim.SGD(model.parameters(), 1)
    options = {"name": name, "existing": "resume", **options}
    options |= {"dense": "external"} if placement == "external" else {}
    if placement in ("servers", "external"):
        return model, paramo.torch.distribute(model, plain, cluster, **options)
    options |= {"checkpoint_steps": 1, "lease": 60}
    if placement == "replicate":
        return model, paramo.torch.replicate(model, plain, cluster, **options)
    options |= {"dense": "allreduce"}
    return model, paramo.torch.distribute(model, plain, cluster, **options)


def step(model, optimizer, ids):
    optimizer.zero_grad()
    (-model(torch.as_tensor(ids) % 50).sum()).backward()
    step_and_save(optimizer)


def kill(optimizer):
    if isinstance(optimizer, paramo.torch.DistributedOptimizer):
        optimizer._paramo_run.end(Reason.LEAVE, OSError("killed"))
    else:
        die(optimizer)


def take(cluster, name, loader, steps, placement="servers", **options):
    """Returns the batches of so many steps, and the position after them."""
    model, optimizer = plain_model(cluster, name, placement, **options)
    taken = []
    for ids in (batches := optimizer.batches(loader)):
        step(model, optimizer, ids)
        taken.append(torch.as_tensor(ids).tolist())
        if len(taken) == steps:
            break
    position = optimizer.position()
    kill(optimizer)
    batches.close()
    return taken, position
