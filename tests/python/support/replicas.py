"""A model, its data and one process that trains as a group should."""

from __future__ import annotations

import copy
import time
from collections.abc import Callable, Collection, Iterable
from typing import Any

import torch
from support.jobs import run_workers
from torch import Tensor, nn

import paramo
import paramo.torch

WAIT = 300  # seconds; only a hang takes that long
Batch = tuple[Tensor, Tensor, Tensor]


class Net(nn.Module):
    """Has a table, BatchNorm, a mask, and a counter that it reassigns."""

    mask: Tensor
    calls: Tensor

    def __init__(self, seed: int = 0, width: int = 6) -> None:
        super().__init__()
        self.words = nn.Embedding(20, 4)
        self.hidden = nn.Linear(7, width, bias=False)
        self.norm = nn.BatchNorm1d(width)
        self.out = nn.Linear(width, 1)
        random = torch.Generator().manual_seed(seed)
        for parameter in self.parameters():
            parameter.data.normal_(0, 0.5, generator=random)
        self.register_buffer("mask", torch.rand(width, generator=random) < 0.8)
        self.register_buffer("calls", torch.tensor(2**60 + seed))

    def forward(self, batch: Batch) -> Tensor:
        """Returns the mean loss."""
        keys, features, labels = batch
        self.calls = self.calls + 1
        inputs = torch.cat([self.words(keys), features], 1)
        hidden = self.norm(self.hidden(inputs)).tanh() * self.mask
        return nn.functional.mse_loss(self.out(hidden)[:, 0], labels)


def batch_of(step: int, member: int) -> Batch:
    """Members have batches of different sizes."""
    random, size = (
        torch.Generator().manual_seed(100 * step + member),
        4 + member,
    )
    return (
        torch.randint(20, (size,), generator=random),
        torch.randn(size, 3, generator=random),
        torch.randn(size, generator=random),
    )


def optimizer_of(model: Any, hybrid: bool) -> tuple[Any, Any]:
    """Returns an optimizer with two groups, and its scheduler."""
    rest = [p for p in model.parameters() if p is not model.words.weight]
    groups = [{"params": [model.words.weight], "lr": 0.1}, {"params": rest}]
    kind = torch.optim.Adagrad if hybrid else torch.optim.AdamW
    optimizer = kind(groups, lr=0.03, eps=1e-3)
    return optimizer, torch.optim.lr_scheduler.StepLR(optimizer, 3, 0.8)


def wrap(model: Any, cluster: Any, hybrid: bool, **options: Any) -> Any:
    """Returns the wrapped optimizer and the scheduler."""
    optimizer, scheduler = optimizer_of(model, hybrid)
    options = {"timeout": WAIT, "lease": 60, "scheduler": scheduler, **options}
    if hybrid:
        options = {"dense": "allreduce", "existing": "resume", **options}
    join: Any = paramo.torch.distribute if hybrid else paramo.torch.replicate
    return join(model, optimizer, cluster, **options), scheduler


def train(model: Any, optimizer: Any, scheduler: Any, member: int, end: int):
    while optimizer.steps < end:
        batch = batch_of(optimizer.steps, member)
        optimizer.zero_grad()
        optimizer.weigh(len(batch[0]))
        model(batch).backward()
        step_and_save(optimizer)
        scheduler.step()


def await_save(optimizer: Any) -> None:
    """Returns once the periodic saves that have begun are stored."""
    optimizer._paramo_run.state.model.writer.wait()


def step_and_save(optimizer: Any) -> None:
    """Takes a step whose save, if one is due, is not put off to a later one."""
    await_save(optimizer)
    optimizer.step()
    await_save(optimizer)


def member_of(optimizer: Any) -> Any:
    """Returns the worker's side of the group's rounds."""
    return optimizer._paramo_run.placement.team.member


def die(optimizer: Any) -> None:
    """Leaves without a last save, as a killed worker does."""
    member_of(optimizer).is_leader = False
    optimizer.leave()


class Reference:
    """Plain PyTorch, which takes the members' batches one after another."""

    def __init__(self, hybrid: bool, model: Any = None) -> None:
        self.model = model or Net()
        self.optimizer, self.scheduler = optimizer_of(self.model, hybrid)

    def step(
        self,
        step: int,
        members: Collection[int],
        without_rows: Collection[int] = (),
        clip: float | None = None,
    ) -> None:
        self.optimizer.zero_grad()
        sizes = {x: len(batch_of(step, x)[0]) for x in members}
        total = sum(sizes.values())
        row_total = total - sum(sizes.get(x, 0) for x in without_rows)
        copies = {x: copy.deepcopy(self.model) for x in members}
        for member, model in copies.items():
            model(batch_of(step, member)).backward()
            for name, parameter in self.model.named_parameters():
                if (grad := model.get_parameter(name).grad) is None:
                    continue
                share = sizes[member] / total
                if name == "words.weight":
                    share = (
                        sizes[member] / row_total * (member not in without_rows)
                    )
                before = 0 if parameter.grad is None else parameter.grad
                parameter.grad = before + share * grad
        for name, buffer in self.model.named_buffers():
            values = {x: copies[x].get_buffer(name) for x in members}
            if buffer.is_floating_point():
                buffer.copy_(sum(values[x] * sizes[x] / total for x in members))
            else:
                buffer.copy_(values[min(members)])
        if clip:
            nn.utils.clip_grad_norm_(self.model.parameters(), clip)
        self.optimizer.step()
        self.scheduler.step()


def reference(hybrid: bool, steps: Iterable[Collection[int]], **options: Any):
    """Returns the state after steps that these members contribute to."""
    one = Reference(hybrid)
    for step, members in enumerate(steps):
        one.step(step, members, **options)
    return one.model.state_dict()


def assert_matches(states: Iterable[Any], expected: Any = None) -> None:
    """The states have the same bits, and match `expected` up to rounding."""
    first, *others = states
    for other in others:
        torch.testing.assert_close(other, first, rtol=0, atol=0)
    if expected is not None:
        assert list(first) == list(expected)
        for name, tensor in expected.items():
            if not tensor.is_floating_point():
                assert first[name].equal(tensor), name
        torch.testing.assert_close(dict(first), expected, rtol=1e-4, atol=1e-5)


def in_threads(address: str, count: int, work: Callable[..., Any]) -> list[Any]:
    """Runs `work(cluster, member)` with one connection per member."""
    return run_workers(address, count, work, timeout=WAIT, deadline=WAIT)


def await_size(optimizer: Any, size: int) -> None:
    """Takes part in rounds until all members see this size."""
    while optimizer.mean(optimizer.size) != size:
        time.sleep(0.02)
