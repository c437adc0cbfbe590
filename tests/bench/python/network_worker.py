"""One worker of network_bench.py.

It reads one `Trial` per line as JSON, so that PyTorch is imported only once. It
prints a line when the timed steps begin, when they end, and when it is done.
"""

import contextlib
import gc
import json
import logging
import sys
import time
from collections.abc import Iterable

import torch
import torchrec
from network_bench import SHAPES, SYSTEMS, Shape, Trial
from torch import distributed, nn
from torch.distributed.optim import _apply_optimizer_in_backward
from torchrec.distributed import model_parallel, planner

import paramo
import paramo.torch

LR, WARM_UP, HIDDEN = 0.02, 10, 128
HISTORY_MAX, NEGATIVES = 200, 16
# Prefetching looks ahead, so the timed steps must not be the last ones.
COOL_DOWN = 3

Batch = tuple[torchrec.KeyedJaggedTensor, torch.Tensor]
Training = tuple[nn.Module, torch.optim.Optimizer, Iterable[Batch]]


def zipf_ids(rows: int, count: int) -> torch.Tensor:
    """Returns [count] ids below `rows`, with exponent 1."""
    return (rows ** torch.rand(count) - 1).long()


def top_layers(inputs: int, hidden: int) -> nn.Module:
    return nn.Sequential(
        nn.Linear(inputs, hidden), nn.Tanh(), nn.Linear(hidden, 1)
    )


class PooledModel(nn.Module):
    """Has one table for each bag, and scores the bags' sums."""

    def __init__(self, shape: Shape, hidden: int) -> None:
        super().__init__()
        self.shape = shape
        self.names = [f"f{i}" for i in range(len(shape.bags))]
        configs = [
            torchrec.EmbeddingBagConfig(
                shape.rows, shape.dim, name, feature_names=[name]
            )
            for name in self.names
        ]
        self.tables = torchrec.EmbeddingBagCollection(
            configs, device=torch.device("meta")
        )
        self.top = top_layers(len(configs) * shape.dim, hidden)

    def draw_ids(self, batch: int) -> torchrec.KeyedJaggedTensor:
        lengths = torch.tensor(self.shape.bags).repeat_interleave(batch)
        ids = zipf_ids(self.shape.rows, int(lengths.sum()))
        return torchrec.KeyedJaggedTensor(
            self.names, ids, lengths=lengths.int()
        )

    def forward(self, ids: torchrec.KeyedJaggedTensor) -> torch.Tensor:
        return self.top(self.tables(ids).values()).squeeze(1)


class SequenceModel(nn.Module):
    """Scores every row of a history and of uniform negatives, in one table."""

    FEATURES = ["history", "negatives"]

    def __init__(self, shape: Shape, hidden: int) -> None:
        super().__init__()
        self.shape = shape
        self.names = ["videos"]
        config = torchrec.EmbeddingConfig(
            shape.rows, shape.dim, "videos", feature_names=self.FEATURES
        )
        self.tables = torchrec.EmbeddingCollection(
            [config], device=torch.device("meta")
        )
        self.top = top_layers(shape.dim, hidden)

    def draw_ids(self, batch: int) -> torchrec.KeyedJaggedTensor:
        histories = torch.randint(1, HISTORY_MAX + 1, (batch,))
        ids = [
            zipf_ids(self.shape.rows, int(histories.sum())),
            torch.randint(self.shape.rows, (batch * NEGATIVES,)),
        ]
        lengths = torch.cat([histories, torch.full((batch,), NEGATIVES)])
        return torchrec.KeyedJaggedTensor(
            self.FEATURES, torch.cat(ids), lengths=lengths.int()
        )

    def forward(self, ids: torchrec.KeyedJaggedTensor) -> torch.Tensor:
        rows = self.tables(ids)
        history, negatives = (
            torch.segment_reduce(
                self.top(rows[x].values()), "mean", lengths=rows[x].lengths()
            )
            for x in self.FEATURES
        )
        return (history - negatives).squeeze(1)


def with_torchrec(
    trial: Trial, stack: contextlib.ExitStack, training: Training
) -> Training:
    """Shards the tables table-wise, with FBGEMM's fused optimizer."""
    model, optimizer, batches = training
    distributed.init_process_group(
        "gloo", trial.address, rank=trial.rank, world_size=trial.workers
    )
    stack.callback(distributed.destroy_process_group)
    fused = planner.ParameterConstraints(
        sharding_types=["table_wise"], compute_kernels=["fused"]
    )
    plan = planner.EmbeddingShardingPlanner(
        planner.Topology(trial.workers, "cpu"),
        batch_size=trial.batch,
        constraints=dict.fromkeys(model.names, fused),
    ).collective_plan(
        model, model_parallel.get_default_sharders(), distributed.group.WORLD
    )
    sharded = model_parallel.DistributedModelParallel(
        model, device=torch.device("cpu"), plan=plan
    )
    return sharded, optimizer, batches


def with_paramo(
    trial: Trial, stack: contextlib.ExitStack, training: Training
) -> Training:
    model, optimizer, batches = training
    dense, staleness = SYSTEMS[trial.system]
    cluster = paramo.connect(trial.address, tls_dir=trial.tls_dir)
    stack.enter_context(cluster)
    options = (
        {"listen": f"{trial.host}:0", "insecure_listen": True}
        if dense == "allreduce"
        else {"sync": paramo.BSP()}
    )
    optimizer = paramo.torch.distribute(
        model, optimizer, cluster, dense=dense, workers=trial.workers, **options
    )
    stack.enter_context(optimizer)
    if staleness is not None:
        batches = optimizer.prefetch(batches, staleness=staleness)
    return model, optimizer, batches


def prepare(trial: Trial) -> Training:
    """Returns the model, its dense optimizer and this worker's batches."""
    shape = SHAPES[trial.shape]
    torch.manual_seed(0)
    # A simulated device leaves the CPU almost no dense work.
    hidden = 1 if trial.device_ms else HIDDEN
    model = (PooledModel if shape.bags else SequenceModel)(shape, hidden)
    _apply_optimizer_in_backward(
        torchrec.optim.RowWiseAdagrad, model.tables.parameters(), {"lr": LR}
    )
    torch.manual_seed(trial.rank)
    batches = [
        (model.draw_ids(trial.batch), torch.rand(trial.batch).round())
        for _ in range(WARM_UP + trial.steps + COOL_DOWN)
    ]
    return model, torch.optim.Adagrad(model.top.parameters(), LR), batches


def train(trial: Trial) -> None:
    convert = with_torchrec if trial.system == "torchrec" else with_paramo
    end = WARM_UP + trial.steps
    with contextlib.ExitStack() as stack:
        model, optimizer, batches = convert(trial, stack, prepare(trial))
        for step, (ids, labels) in enumerate(batches):
            if step in (WARM_UP, end):
                print(time.monotonic(), flush=True)
            optimizer.zero_grad()
            loss = nn.functional.binary_cross_entropy_with_logits(
                model(ids), labels
            )
            # The last step of the warm-up is like a timed one, so that the
            # timed steps inherit no backlog.
            if WARM_UP - 1 <= step < end:
                time.sleep(trial.device_ms / 1000)
            loss.backward()
            optimizer.step()
    if not loss.isfinite():
        sys.exit(f"the last loss of {trial.system} is {loss.item()}")


if __name__ == "__main__":
    torch.set_num_threads(1)
    logging.getLogger("torchrec").setLevel(logging.ERROR)
    for line in sys.stdin:
        train(Trial(**json.loads(line)))
        gc.collect()  # The next trial inherits no tables or threads.
        print(time.monotonic(), flush=True)
