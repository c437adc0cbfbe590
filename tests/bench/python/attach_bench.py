"""Compares the processor time of an attached forward pass with a plain one.

    deploy/python tests/bench/python/attach_bench.py [--trials 9]

The model is that of recommender_bench.py. The times are those of this process,
without the serving process. "by hand" calls `Replicas.lookup` and the MLP.
"""

import argparse
import copy
import statistics
import tempfile
import time

import numpy as np
import torch
from torch import nn

import paramo
import paramo.torch

TABLES, ROWS, DIM = 26, 100_000, 16
NAMES = [f"tables.{i}.weight" for i in range(TABLES)]


class Recommender(nn.Module):
    def __init__(self):
        super().__init__()
        self.tables = nn.ModuleList(
            nn.EmbeddingBag(ROWS, DIM, mode="sum") for _ in range(TABLES)
        )
        self.top = nn.Sequential(
            nn.Linear(TABLES * DIM, 128), nn.ReLU(), nn.Linear(128, 1)
        )

    def forward(self, ids):
        offsets = torch.arange(ids.shape[1])
        rows = [x(y, offsets) for x, y in zip(self.tables, ids, strict=True)]
        return self.top(torch.cat(rows, 1))


def publish(model, store):
    optimizer = torch.optim.SGD(model.parameters())
    with (
        paramo.LocalCluster() as local,
        paramo.connect(local) as cluster,
        paramo.torch.distribute(model, optimizer, cluster, name="shop") as run,
    ):
        paramo.Versions("shop", store).promote(run.publish(store).result())


def by_hand(replicas, top):
    def predict(ids):
        found = replicas.lookup(dict(zip(NAMES, ids.numpy(), strict=True)))
        rows = np.concatenate([found.rows[name] for name in NAMES], 1)
        return top(torch.from_numpy(rows))

    return predict


@torch.inference_mode()
def compare(models, batch, trials):
    """Returns the median milliseconds of each model, which take turns."""
    times = {name: [] for name in models}
    for _ in range(trials):
        batches = (ROWS ** torch.rand(40, TABLES, batch) - 1).long()
        results = [model(batches[0]) for model in models.values()]
        assert all(x.allclose(results[0], atol=1e-5) for x in results)
        for name, model in models.items():
            began = time.process_time()
            for ids in batches:
                model(ids)
            times[name].append((time.process_time() - began) / len(batches))
    return {name: 1000 * statistics.median(x) for name, x in times.items()}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--trials", type=int, default=9)
    trials = parser.parse_args().trials
    torch.set_num_threads(1)
    plain = Recommender().eval()
    with torch.device("meta"):
        served = Recommender()
    with tempfile.TemporaryDirectory() as store:
        publish(copy.deepcopy(plain), store)
        with (
            paramo.LocalReplicas("shop", store) as local,
            paramo.Replicas(local, deadline=60) as replicas,
            paramo.torch.attach(served, "shop", replicas=replicas),
        ):
            models = {"plain": plain, "attached": served}
            models["by hand"] = by_hand(replicas, plain.top)
            for batch in 1, 100, 1000:
                found = compare(models, batch, trials)
                print(
                    f"batch {batch}:",
                    *(
                        f"{name} {x:.2f} ms ({x / found['plain']:.2f});"
                        for name, x in found.items()
                    ),
                )


if __name__ == "__main__":
    main()
