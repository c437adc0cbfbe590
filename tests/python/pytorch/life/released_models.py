"""Writes and checks the models in tests/compat/RELEASE-torch.tar.xz.

compat/record_data.py calls `write` with the package of a release.
"""

import contextlib
import warnings

import torch
from torch import nn

import paramo
import paramo.torch

IDS = torch.tensor([1, 2, 2, 4])
STEPS = 3
SYNC = {"bsp": paramo.BSP(), "async": paramo.Async()}


def kinds(release):
    if release == "a2f3b90":
        return ["servers"]
    if release == "d2cd986c":
        return ["servers", "pair", "hybrid", "replicate"]
    return ["servers", "pair", "hybrid", "replicate", *SYNC]


def build(kind, seed):
    """Returns a model and its optimizers.

    Before release 0.4.0, a model on the servers did not save its buffers.
    """
    norm = nn.Tanh() if kind in ("servers", "pair") else nn.BatchNorm1d(3)
    model = nn.Sequential(nn.Embedding(5, 3), norm, nn.Linear(3, 2))
    for index, parameter in enumerate(model.parameters()):
        values = torch.arange(parameter.numel()) + 7 * index + seed
        parameter.data.copy_(values.sin().view_as(parameter))
    parts = [model[0], model[2]] if kind == "pair" else [model]
    return model, [
        torch.optim.Adagrad(part.parameters(), 0.1, eps=1e-2) for part in parts
    ]


def train(model, optimizers, steps):
    for _ in range(steps):
        for optimizer in optimizers:
            optimizer.zero_grad()
        model(IDS).square().mean().backward()
        for optimizer in optimizers:
            optimizer.step()


def run(cluster, kind, seed, prefix=""):
    """Trains for STEPS more steps, and returns the state."""
    model, optimizers = build(kind, seed)
    call, options = paramo.torch.distribute, {"existing": "resume"}
    if kind == "hybrid":
        options["dense"] = "allreduce"
    elif kind in SYNC:
        options["sync"] = SYNC[kind]
    elif kind == "replicate":
        call, options = paramo.torch.replicate, {"checkpoint_steps": 100}
    with contextlib.ExitStack() as stack:
        wrapped = [
            stack.enter_context(
                call(model, plain, cluster, name=prefix + name, **options)
            )
            for plain, name in zip(optimizers, [kind, "head"], strict=False)
        ]
        train(model, wrapped, STEPS)
        return model.state_dict()


def check(cluster, release, prefix="", resumes=2):
    """Serves and resumes each model, which must match plain PyTorch."""
    for kind in kinds(release):
        plain, optimizers = build(kind, 0)
        train(plain, optimizers, STEPS)
        if release != "a2f3b90" and kind != "pair":
            served = build(kind, 1)[0]
            paramo.torch.attach(served, prefix + kind, cluster)
            torch.testing.assert_close(served.state_dict(), plain.state_dict())
        if kind in ("hybrid", "replicate"):
            paramo.torch.continue_run(prefix + kind, cluster)
        for seed in range(1, 1 + resumes):
            train(plain, optimizers, STEPS)
            found = run(cluster, kind, seed, prefix)
            torch.testing.assert_close(found, plain.state_dict())
            paramo.torch.continue_run(prefix + kind, cluster)


def write(release, directory):
    warnings.simplefilter("ignore")
    with paramo.connect(paramo.LocalCluster(shards=1)) as cluster:
        for kind in kinds(release):
            run(cluster, kind, 0)
        cluster.snapshot("models", directory)
