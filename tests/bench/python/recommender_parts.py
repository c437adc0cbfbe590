"""Milliseconds in each part of one worker's step in recommender_bench.py.

    deploy/python tests/bench/python/recommender_parts.py [STALENESS]

With a staleness it uses `prefetch`. Prints one JSON line of means. The CPU
times of the worker and the server overlap the other parts.
"""

import collections
import itertools
import json
import os
import sys
import time
from pathlib import Path

import torch
from recommender_bench import (
    BATCH,
    LR,
    ROWS,
    TABLES,
    WARM_UP,
    Model,
    PlainTables,
)
from torch.nn.functional import binary_cross_entropy_with_logits

import paramo
import paramo.torch

STEPS = 200


def cpu_seconds(pid):
    fields = Path(f"/proc/{pid}/stat").read_text().split()
    return (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")


def step(model, optimizer, ids):
    """Takes one step, and yields the name of each part as it ends."""
    yield "loader"
    labels, offsets = (ids[0] + ids[1] < 600).float(), torch.arange(BATCH)
    optimizer.zero_grad()
    outputs = [bag(ids[i], offsets) for i, bag in enumerate(model.tables)]
    yield "table_calls"
    pooled = torch.cat(outputs, 1)
    yield "pull"
    inputs = pooled.detach().requires_grad_()
    scores = model.top(inputs).squeeze(1)
    binary_cross_entropy_with_logits(scores, labels).backward()
    yield "mlp"
    pooled.backward(inputs.grad)
    yield "table_backward"
    optimizer.step()
    yield "step"


def main():
    torch.set_num_threads(1)
    torch.manual_seed(0)
    keys = (ROWS ** torch.rand(WARM_UP + STEPS, TABLES, BATCH) - 1).long()
    model = Model(PlainTables())
    plain = torch.optim.Adagrad(model.parameters(), LR)
    with (
        paramo.LocalCluster(shards=64) as local,
        paramo.connect(local) as cluster,
        paramo.torch.distribute(
            model, plain, cluster, sync=paramo.BSP()
        ) as optimizer,
    ):
        if len(sys.argv) > 1:
            keys = optimizer.prefetch(keys, staleness=int(sys.argv[1]))
        batches = iter(keys)
        for ids in itertools.islice(batches, WARM_UP):
            list(step(model, optimizer, ids))
        server = local.processes[-1]["pid"]
        seconds = collections.Counter()
        cpu, last = cpu_seconds(server), time.monotonic()
        own = time.process_time()
        for ids in batches:
            for part in step(model, optimizer, ids):
                now = time.monotonic()
                seconds[part] += now - last
                last = now
        seconds["worker_cpu"] = time.process_time() - own
        seconds["server_cpu"] = cpu_seconds(server) - cpu
    print(
        json.dumps({k: round(1e3 * v / STEPS, 1) for k, v in seconds.items()})
    )


if __name__ == "__main__":
    main()
