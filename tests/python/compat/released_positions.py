"""Models that stopped in the middle of an epoch, in RELEASE-positions.tar.xz.

Committed archives depend on everything defined here.
"""

import contextlib
import itertools

import torch
from torch import nn
from torch.utils.data import DataLoader

import paramo
import paramo.torch

PLACEMENTS = ["bsp", "async", "hybrid", "replicate"]
SOURCES = ["sampler", "stream", "loader"]
EXAMPLES, BATCH = 24, 4
# The second loop over a stream finds no new records.
PASSES = {"sampler": 2, "stream": 1, "loader": 2}
STORED_STEPS = {"sampler": 8, "stream": 4, "loader": 8}


class Counts(nn.Module):
    """A table and a dense parameter, which both count each example's steps."""

    def __init__(self):
        super().__init__()
        self.rows = nn.Embedding(EXAMPLES, 1, sparse=True)
        nn.init.zeros_(self.rows.weight)
        self.dense = nn.Parameter(torch.zeros(EXAMPLES))

    def forward(self, ids):
        """Returns the two counts of each example."""
        return torch.stack([self.rows(ids)[:, 0], self.dense[ids]])


class _Interrupted(Exception):
    """Leaves a run unfinished; `break` would end a plain loader's epoch."""


@contextlib.contextmanager
def opened(cluster, placement, source):
    """Yields the model and its optimizer."""
    model = Counts()
    call, options = paramo.torch.distribute, {}
    if placement == "replicate":
        call, options = paramo.torch.replicate, {"checkpoint_steps": 100}
    elif placement == "hybrid":
        options["dense"] = "allreduce"
    else:
        options["sync"] = paramo.BSP() if placement == "bsp" else paramo.Async()
    plain = torch.optim.SGD(model.parameters(), lr=1)
    name = f"{placement}-{source}"
    with call(
        model, plain, cluster, name=name, existing="resume", **options
    ) as optimizer:
        yield model, optimizer


def steps(model, optimizer, source):
    """Trains to the end of the second epoch, and yields after each step."""
    data = _data(source)
    while optimizer.epoch < 2:
        for ids in optimizer.batches(data):
            optimizer.zero_grad()
            (-model(ids).sum()).backward()
            optimizer.step()
            yield ids


def write(directory):
    with paramo.connect(paramo.LocalCluster(shards=1)) as cluster:
        for placement, source in itertools.product(PLACEMENTS, SOURCES):
            with (
                contextlib.suppress(_Interrupted),
                opened(cluster, placement, source) as (model, optimizer),
            ):
                for _ in (loop := steps(model, optimizer, source)):
                    if optimizer.steps == STORED_STEPS[source]:
                        optimizer.checkpoint()
                        raise _Interrupted
            loop.close()
        cluster.snapshot("positions", directory)


def _data(source):
    ids = torch.arange(EXAMPLES)
    if source == "loader":
        return DataLoader(ids, BATCH)
    if source == "sampler":
        sampler = paramo.torch.Sampler(ids, BATCH, seed=7)
        return DataLoader(ids, batch_sampler=sampler)

    def read(partition, offset):
        records = ids.chunk(2)[partition][offset:]
        return zip(records, itertools.count(offset + 1))

    return paramo.torch.Stream([0, 1], read, BATCH, follow=False)
