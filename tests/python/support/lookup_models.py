"""A model with every kind of lookup, and a loop that trains it."""

import contextlib
import threading

import torch
from torch import nn

import paramo.torch
from support.local_cluster import PatientCluster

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


class Repeated(Tables):
    """Calls each table three times. Only `uses_all` trains the last call."""

    def __init__(self, uses_all):
        super().__init__()
        self.uses_all = uses_all

    def forward(self, ids):
        outputs = []
        for call in range(3):
            flat = [ids[(call + i) % KINDS].flatten() for i in range(5)]
            rows, mean, top, weighted, ended = self.sets[0]
            outputs += [
                rows(flat[0].view(BATCH, 2)).view(BATCH, 2 * DIM),
                mean(flat[1].view(BATCH, 2)),
                top(flat[2].view(BATCH, 2)),
                weighted(flat[3], self.starts[:-1], self.weights),
                ended(flat[4], self.starts),
            ]
        first, second = torch.cat(outputs[:5], 1), torch.cat(outputs[5:10], 1)
        if self.uses_all:
            second = second + torch.cat(outputs[10:], 1)
        return (self.top(first * second.sin()) - 1).square().mean()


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


def train_repeated(uses_all, device):
    """Returns the results of plain PyTorch, and of three ways to pull.

    With several shards, the order of the keys would depend on a table's id.
    """
    with (
        PatientCluster(servers=1, shards=1) as local,
        paramo.connect(local) as client,
    ):
        return _train_repeated(client, uses_all, device)


def _train_repeated(client, uses_all, device):
    results = []
    for way in ("pytorch", "each call", "together", "prefetch"):
        model, data = Repeated(uses_all), batches(4)
        model.to("cpu" if way == "pytorch" else device)
        optimizer = torch.optim.Adagrad(model.parameters(), 0.05, eps=1e-3)
        with contextlib.ExitStack() as stack:
            if way != "pytorch":
                optimizer = stack.enter_context(
                    paramo.torch.distribute(
                        model,
                        optimizer,
                        client,
                        name="repeated",
                        existing="reset",
                        defer=way != "each call",
                    )
                )
            data = optimizer.prefetch(data) if way == "prefetch" else data

            def clip(_, model=model):
                nn.utils.clip_grad_norm_(model.parameters(), 0.1)

            losses = train(model, optimizer, data, before_step=clip)
            results.append((losses, weights_of(model)))
    return results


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
