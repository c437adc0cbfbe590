"""Runs of two workers, in which the second one is slow or hangs."""

import os
import time
import traceback
from concurrent.futures import ThreadPoolExecutor

import torch
from torch import distributed, nn
from torch.distributed.fsdp import fully_shard

import paramo
import paramo.torch
from support.waiting import wait_until

OPTIONS = {
    "bsp": {"sync": paramo.BSP(), "workers": 2},
    "ssp": {"sync": paramo.SSP(1), "workers": 2},
    "hybrid": {"dense": "allreduce", "workers": 2},
    "evaluating": {"dense": "allreduce", "workers": 2},
    "replicate": {"workers": 2},
    "local": {"workers": 2, "local_steps": 1},
    "external": {"dense": "external"},
}
SLOW_STEPS, SLOW_SECONDS = 6, 0.2
# Far longer than the delays of a busy machine, which count as compute too.
FSDP_STEPS, FSDP_SECONDS = 3, 1.5


def train(kind, address, folder):
    """The second worker hangs after its slow steps, until there is a file."""
    is_second = distributed.get_rank() == 1
    model = nn.Sequential(nn.Embedding(10, 2), nn.Linear(2, 1))
    plain, forward = torch.optim.SGD(model.parameters(), 0.01), model
    is_dense = kind in ("replicate", "local")
    wrap = paramo.torch.replicate if is_dense else paramo.torch.distribute
    with (
        paramo.connect(address) as cluster,
        wrap(model, plain, cluster, name=kind, **OPTIONS[kind]) as optimizer,
    ):
        if kind == "external":
            forward = nn.parallel.DistributedDataParallel(model)
        for step in range(SLOW_STEPS + 4):
            if is_second and step == SLOW_STEPS:
                model.train(kind != "evaluating")
                wait_until((folder / "resume").exists, period=0.2)
                model.train()
            time.sleep(SLOW_SECONDS * (is_second and step < SLOW_STEPS))
            optimizer.zero_grad()
            forward(torch.arange(4)).sum().backward()
            optimizer.step()


def time_fsdp(address):
    """Returns the rank's milliseconds of compute and of waiting per step."""
    model = nn.Sequential(nn.Embedding(10, 2), nn.Linear(2, 2), nn.Linear(2, 2))
    for layer in model[1:]:
        fully_shard(layer, mesh=distributed.init_device_mesh("cpu", (2,)))
    plain = torch.optim.SGD(model.parameters(), 0.01)
    with (
        paramo.connect(address) as cluster,
        paramo.torch.distribute(
            model, plain, cluster, name="fsdp", dense="external"
        ) as optimizer,
    ):
        for _ in range(FSDP_STEPS):
            optimizer.zero_grad()
            rows = model[0](torch.arange(4))
            time.sleep(FSDP_SECONDS / 2 * distributed.get_rank())
            loss = model[1:](rows).sum()
            time.sleep(FSDP_SECONDS / 2 * distributed.get_rank())
            loss.backward()
            optimizer.step()
        times = cluster._meter().summarize()
    return times["compute"], times["wait"]


def train_all(address, folder):
    """Trains all kinds at once, so that they share the time until a warning."""
    rank = distributed.get_rank()
    (folder / f"pid{rank}").write_text(str(os.getpid()))
    with open(folder / f"log{rank}", "w") as log:
        os.dup2(log.fileno(), 2)

    def train_and_report(kind):
        try:
            train(kind, address, folder)
        except BaseException:
            traceback.print_exc()  # the other threads delay the result
            raise

    with ThreadPoolExecutor(len(OPTIONS)) as pool:
        list(pool.map(train_and_report, OPTIONS))
