"""Programs that get SIGTERM on their first day, and check it on the second."""

import os
import signal
import sys
import threading
import warnings

import torch
from pytorch.fixtures.count_model import WAIT, context
from torch import nn

import paramo
import paramo.torch
from paramo.torch.run import preemption


def run(program, workers, *arguments):
    """Returns the workers' exit statuses."""
    processes = [
        context.Process(target=program, args=(rank, *arguments))
        for rank in range(workers)
    ]
    for process in processes:
        process.start()
    for process in processes:
        process.join(WAIT)
        process.kill()
    return [process.exitcode for process in processes]


def start(address, name, placement, **options):
    warnings.simplefilter("error", paramo.torch.DifferenceWarning)
    torch.set_num_threads(1)
    cluster = paramo.connect(address, timeout=WAIT, deadline=WAIT)
    model = nn.Sequential(nn.Embedding(40, 1, _weight=torch.zeros(40, 1)))
    model.dense = nn.Parameter(torch.zeros(40))
    plain = torch.optim.SGD(model.parameters(), options.get("workers", 1))
    scheduler = torch.optim.lr_scheduler.StepLR(plain, 1000)
    options |= {"name": f"{name}-{placement}", "scheduler": scheduler}
    options |= {"existing": "resume", "timeout": WAIT}
    options |= {"lease": 60} if placement != "servers" else {}
    options |= {"dense": "allreduce"} if placement == "hybrid" else {}
    call = paramo.torch.distribute
    if placement == "replicate":
        call = paramo.torch.replicate
    optimizer = call(model, plain, cluster, **options)

    def step(ids):
        ids = torch.as_tensor(ids)
        optimizer.zero_grad()
        (-model(ids).sum() - model.dense[ids].sum()).backward()
        optimizer.step()
        scheduler.step()

    def check():
        assert model.dense.eq(1).all(), model.dense
        assert model(torch.arange(40)).eq(1).all()
        assert scheduler.last_epoch == optimizer.steps

    return optimizer, step, check


def own_loaders(rank, address, placement):
    """Worker 1 gets its signal two steps after worker 0."""
    preemption.AGREEMENT_SECONDS = WAIT
    optimizer, step, check = start(
        address, "own", placement, workers=2, rank=rank
    )
    assert optimizer.steps in (0, 8)
    for ids in optimizer.batches(torch.arange(rank, 40, 2)[:, None]):
        if optimizer.steps == 5 + 2 * rank:
            signal.raise_signal(signal.SIGTERM)
        step(ids)
    check()
    optimizer.close()


def with_handler(_, address, placement):
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(7))
    optimizer, step, check = start(address, "handler", placement)
    assert optimizer.steps in (0, 6)
    with optimizer:
        while optimizer.steps < 40:
            if optimizer.steps == 5:
                signal.raise_signal(signal.SIGTERM)
            step([optimizer.steps])
        check()


def with_loader_workers(_, address):
    os.setpgid(0, 0)
    optimizer, step, check = start(address, "group", "replicate")
    loader = torch.utils.data.DataLoader(
        range(40),
        batch_sampler=paramo.torch.Sampler(40),
        num_workers=1,
        multiprocessing_context="fork",
    )
    for ids in optimizer.batches(loader):
        if optimizer.steps == 5:
            os.killpg(0, signal.SIGTERM)
        step(ids)
    check()
    optimizer.close()


def stuck(_, address):
    preemption.GRACE_SECONDS = 0.1
    optimizer, step, check = start(address, "stuck", "replicate")
    with optimizer:
        is_first_day = not optimizer.steps
        assert is_first_day or optimizer.steps == 20
        for _ in range(20):
            step([optimizer.steps])
        if is_first_day:
            signal.raise_signal(signal.SIGTERM)
            threading.Event().wait()
        check()
