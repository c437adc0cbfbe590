"""The labelled runs in RELEASE-runs.tar.xz, and their model.

Each placement has two models. Both have finished the run "monday", and the
second was then interrupted in the run "tuesday".
Committed archives depend on everything defined here.
"""

import contextlib
import itertools

import torch
from torch import nn
from torch.utils.data import DataLoader

import paramo
import paramo.torch

PLACEMENTS = {
    "servers": {},
    "bsp": {"sync": paramo.BSP()},
    "async": {"sync": paramo.Async()},
    "hybrid": {"dense": "allreduce"},
    "replicate": {"checkpoint_steps": 100},
}
ROWS, DIM = 5, 3
EXAMPLES, BATCH, EPOCHS = torch.arange(12), 4, 2  # BATCH is of all workers
RUN_STEPS = EPOCHS * len(EXAMPLES) // BATCH
STORED_STEPS = 4  # of an unfinished run, which is then in its second epoch
ADAGRAD = {"lr": 0.1, "weight_decay": 0.05, "initial_accumulator_value": 0.1}


class Interrupted(Exception):
    """Leaves a run unfinished."""


class Net(nn.Module):
    """Every example uses every row, so the rows decay as in plain PyTorch."""

    def __init__(self, seed):
        super().__init__()
        self.items, self.head = nn.Embedding(ROWS, DIM), nn.Linear(DIM, 2)
        for index, parameter in enumerate(self.parameters()):
            values = torch.arange(parameter.numel()) + 7 * index + seed
            parameter.data.copy_(values.sin().view_as(parameter))

    def rows(self):
        return self.items(torch.arange(ROWS))

    def forward(self, examples):
        """Returns the loss."""
        shares = torch.outer(examples + 1, torch.arange(1, ROWS + 1)).cos()
        return (self.head(shares @ self.rows()) - 1).square().mean()

    @torch.no_grad()
    def weights(self):
        """Returns copies, which are the same for a table and an embedding."""
        return [x + 0 for x in (self.rows(), *self.head.parameters())]


def plain_optimizer(model):
    """Returns the optimizer and its scheduler."""
    plain = torch.optim.Adagrad(model.parameters(), **ADAGRAD)
    return plain, torch.optim.lr_scheduler.ExponentialLR(plain, 0.9)


def expected(model, *runs):
    """Returns the weights of plain PyTorch after runs of these many steps.

    Each run keeps the moments, and begins its schedule and its data anew.
    """
    moments = {}
    for count in runs:
        plain, scheduler = plain_optimizer(model)
        plain.state.update(moments)
        for examples in (EXAMPLES.split(BATCH) * EPOCHS)[:count]:
            _step(model, plain, scheduler, examples)
        moments = plain.state
    return model.weights()


def train(model, optimizer, scheduler, after_step=lambda: None):
    """Trains to the end of the run, and returns the number of steps taken."""
    sampler = paramo.torch.Sampler(
        EXAMPLES, BATCH // optimizer.size, shuffle=False
    )
    loader, first = DataLoader(EXAMPLES, batch_sampler=sampler), optimizer.steps
    while optimizer.epoch < EPOCHS:
        for examples in optimizer.batches(loader):
            _step(model, optimizer, scheduler, examples)
            after_step()
    return optimizer.steps - first


@contextlib.contextmanager
def opened(cluster, placement, ending, label, seed, existing="resume"):
    """Yields the model, its optimizer and its scheduler."""
    model = Net(seed)
    plain, scheduler = plain_optimizer(model)
    call, options = paramo.torch.distribute, {"tables": ["items"]}
    if placement == "replicate":
        call, options = paramo.torch.replicate, {}
    options |= {"name": f"{placement}-{ending}", **PLACEMENTS[placement]}
    options |= {"run": label, "existing": existing, "scheduler": scheduler}
    with call(model, plain, cluster, **options) as optimizer:
        yield model, optimizer, scheduler


def write(directory):
    endings = "finished", "unfinished"
    with paramo.connect(paramo.LocalCluster(shards=1)) as cluster:
        for placement, ending in itertools.product(PLACEMENTS, endings):
            with opened(cluster, placement, ending, "monday", 0) as run:
                train(*run)
        for placement in PLACEMENTS:
            _interrupt_tuesday(cluster, placement)
        cluster.snapshot("runs", directory)


def _interrupt_tuesday(cluster, placement):
    def interrupt():
        if optimizer.run_steps == STORED_STEPS:
            optimizer.checkpoint()
            raise Interrupted

    with (
        contextlib.suppress(Interrupted),
        opened(cluster, placement, "unfinished", "tuesday", 0) as run,
    ):
        optimizer = run[1]
        train(*run, interrupt)


def _step(model, optimizer, scheduler, examples):
    optimizer.zero_grad()
    model(examples).backward()
    optimizer.step()
    scheduler.step()
