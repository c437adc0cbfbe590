"""A small model that trains in every placement, and in plain PyTorch."""

import functools

import paramo
import paramo.torch as remote
import pytest
import torch
from torch import nn
from toy_placement import ToyOptimizer

PLACEMENTS = {
    "servers": remote.distribute,
    "job": functools.partial(remote.distribute, sync=paramo.BSP()),
    "hybrid": functools.partial(remote.distribute, dense="allreduce"),
    "replicate": functools.partial(remote.replicate, checkpoint_steps=200),
    "toy": ToyOptimizer,
}
BATCHES = torch.arange(24).view(6, 4)

released = pytest.mark.parametrize(
    "placement", ["servers", "job", "hybrid", "replicate"]
)
shared = pytest.mark.parametrize("placement", ["job", "hybrid", "replicate"])
with_tables = pytest.mark.parametrize(
    "placement", ["servers", "job", "hybrid", "toy"]
)


class Net(nn.Module):
    def __init__(self, seed=0, width=3):
        super().__init__()
        self.words, self.out = nn.Embedding(24, 2), nn.Linear(2, width)
        self.register_buffer("calls", torch.tensor(0))
        random = torch.Generator().manual_seed(seed)
        for parameter in self.parameters():
            parameter.data.normal_(generator=random)

    def forward(self, ids):
        self.calls += self.training
        return self.out(self.words(torch.as_tensor(ids))).square().mean()


class Trainer:
    """A model with SGD and a scheduler; `wrap` returns the optimizer to use."""

    def __init__(self, wrap=lambda _, plain, scheduler: plain, **shape):
        self.model = Net(**shape)
        plain = torch.optim.SGD(self.model.parameters(), lr=0.1)
        self.scheduler = torch.optim.lr_scheduler.StepLR(plain, 1000)
        self.optimizer = wrap(self.model, plain, scheduler=self.scheduler)

    def train(self, batches):
        for ids in batches:
            self.optimizer.zero_grad()
            self.model(ids).backward()
            self.optimizer.step()
            self.scheduler.step()
        return self

    def assert_has(self, batches, **shape):
        expected = Trainer(**shape).train(batches).model.state_dict()
        torch.testing.assert_close(dict(self.model.state_dict()), expected)
        assert self.optimizer.steps == self.scheduler.last_epoch == len(batches)


def attached(client, name, **options):
    remote.attach(model := Net(seed=9), name, client, **options).close()
    return model


def saved_step(client, name):
    return client.models.show(name)["step"]


def epoch_of(run, examples=24, until=None):
    """The manual's loop. Returns the examples that it has trained."""
    seen, sampler = [], remote.Sampler(examples, 4, shuffle=False)
    while run.optimizer.epoch < 1:
        for ids in run.optimizer.batches(sampler):
            seen += ids
            if run.train([ids]).optimizer.run_steps == until:
                raise ZeroDivisionError
    return seen


def finished(run, batches):
    with run.optimizer:
        return run.train(batches)


def assert_weights(model, batches, **shape):
    expected = Trainer(**shape).train(batches).model.state_dict()
    torch.testing.assert_close(dict(model.state_dict()), expected)
