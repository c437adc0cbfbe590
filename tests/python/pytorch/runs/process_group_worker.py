"""A worker from DDP, which sums a metric in its process group at each step."""

import datetime
import os

import torch
from pytorch.fixtures.count_model import WAIT
from torch import distributed, nn

import paramo.torch

EXAMPLES = 48


def work(address, name, rank, store, last_step):
    """Dies after `last_step`, or else checks that each example has trained."""
    os.environ.update(RANK=str(rank), WORLD_SIZE="2", PARAMO_ADDRESS=address)
    timeout = datetime.timedelta(seconds=WAIT)
    distributed.init_process_group("gloo", f"file://{store}", timeout, 2, rank)
    model = nn.Embedding.from_pretrained(torch.zeros(EXAMPLES, 1), freeze=False)
    plain = torch.optim.SGD(model.parameters(), 1)
    options = {"name": name, "run": "a", "sync": paramo.BSP()}
    sampler = paramo.torch.Sampler(EXAMPLES, 2, workers=2)
    with paramo.torch.distribute(model, plain, **options) as optimizer:
        for ids in optimizer.batches(sampler):
            optimizer.zero_grad()
            (-model(torch.tensor(ids)).sum()).backward()
            optimizer.step()
            if optimizer.steps == last_step:
                model(torch.tensor(0)).item()  # waits for the step's round
                os._exit(9)
            if last_step is None:
                distributed.all_reduce(steps := torch.tensor(optimizer.steps))
                assert steps == 2 * optimizer.steps
        with torch.no_grad():
            counts = model(torch.arange(EXAMPLES))
    # A step of both workers adds their mean. Rank 1 has trained one batch
    # alone, and the last step divides the two examples that are then left.
    assert sorted(counts.flatten().tolist()) == [0.5] * 46 + [1] * 2
