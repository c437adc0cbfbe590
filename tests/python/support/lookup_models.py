"""A model with every kind of lookup, and a loop that trains it."""

import threading

import torch
from torch import nn

ROWS, BATCH, DIM, KINDS = 300, 32, 4, 6
_SEEDING = threading.Lock()  # workers are threads, and share the generator


class Tables(nn.Module):
    """Has `sets` tables of each kind, and calls the first kind twice."""

    def __init__(self, sets=1, dropout=0.0):
        super().__init__()
        with _SEEDING:
            torch.manual_seed(0)
            self.sets = nn.ModuleList(
                nn.ModuleList(
                    [
                        nn.Embedding(ROWS, DIM, padding_idx=1),
                        nn.EmbeddingBag(ROWS, DIM, mode="mean", padding_idx=0),
                        nn.EmbeddingBag(ROWS, DIM, mode="max"),
                        nn.EmbeddingBag(ROWS, DIM, mode="sum"),
                        nn.EmbeddingBag(ROWS, DIM, include_last_offset=True),
                    ]
                )
                for _ in range(sets)
            )
            self.weights = nn.Parameter(torch.rand(2 * BATCH))
            self.top = nn.Linear(sets * KINDS * DIM, 1)
        self.dropout = dropout
        starts = torch.arange(BATCH + 1) // 2 * 4  # every second bag is empty
        self.register_buffer("starts", starts, persistent=False)

    def forward(self, ids):
        outputs, flat = [], ids.flatten(1)
        for rows, mean, top, weighted, ended in self.sets:
            outputs += [
                rows(ids[0]).view(BATCH, 2 * DIM),
                mean(ids[1]),
                top(ids[2]),
                weighted(flat[3], self.starts[:-1], self.weights),
                ended(flat[4], self.starts),
            ]
        again = [tables[0](ids[5]) for tables in self.sets]
        joined = nn.functional.dropout(torch.cat(outputs, 1), self.dropout)
        return (self.top(joined) - sum(again).mean() - 1).square().mean()


def batches(count, seed=1):
    """Skewed ids, so that consecutive batches share some rows."""
    generator = torch.Generator().manual_seed(seed)
    shape = count, KINDS, BATCH, 2
    return list((ROWS ** torch.rand(shape, generator=generator) - 1).long())


def train(model, optimizer, loader, accumulate=1, before_step=lambda _: None):
    """Returns the losses."""
    losses = []
    for count, ids in enumerate(loader, 1):
        loss = model(ids.to(model.weights.device))
        loss.backward()
        losses.append(loss.detach())
        if count % accumulate == 0:
            before_step(count // accumulate)
            optimizer.step()
            optimizer.zero_grad()
    return torch.stack(losses).cpu()


def weights_of(model):
    return {k: x[:].detach().cpu().clone() for k, x in model.named_parameters()}


def count_waits(cluster):
    """Returns a function that counts the round trips that the loop waits for.

    The cluster's own `calls` also has the pulls in the background.
    """
    pull, pulls = cluster._pull, []

    def counted(*args, **options):
        pulls.append(None)
        pull(*args, **options)

    cluster._pull = counted
    return lambda: len(pulls) + cluster.stats["pushes"]
