"""The PyTorch processes of step_bench.py, with one compute thread each."""

import contextlib
import multiprocessing
import os
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor

import torch
from step_bench import DIM, ROWS, TABLES, rate, zipf_batches
from torch import distributed, nn
from torch.distributed import rpc

import paramo
import paramo.torch

os.environ.update(GLOO_SOCKET_IFNAME="lo", TP_SOCKET_IFNAME="lo")
torch.set_num_threads(1)
_tables = []  # weights and squares of all tables, in the RPC server


def on_two_ranks(function, *arguments):
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload(["torch", "torch._dynamo"])
    with (tempfile.TemporaryDirectory() as folder,
          ProcessPoolExecutor(2, context) as pool):
        ranks = [pool.submit(function, rank, f"file://{folder}/store",
                             *arguments) for rank in range(2)]
        return [rank.result() for rank in ranks][0]


def train_mlp(seconds, width, address):
    """Returns steps per second, with DDP if there is no cluster address."""
    return on_two_ranks(mlp_rank, max(2, int(seconds * 1.2e7 / width**2)),
                        width, address)


def mlp_rank(rank, store, steps, width, address):
    model = nn.Sequential(*(layer for _ in range(4) for layer in (
        nn.Linear(width, width), nn.ReLU())))
    optimizer = torch.optim.SGD(model.parameters(), 0.01, momentum=0.9)
    inputs, targets = torch.randn(2, 128, width)
    with contextlib.ExitStack() as stack:
        if address:
            optimizer = stack.enter_context(paramo.torch.DistributedOptimizer(
                optimizer, stack.enter_context(paramo.connect(address)),
                sync=paramo.BSP(), workers=2))
        else:
            distributed.init_process_group("gloo", store, rank=rank,
                                           world_size=2)
            stack.callback(distributed.destroy_process_group)
            model = nn.parallel.DistributedDataParallel(model)
        for count in (3, steps):
            start = time.monotonic()
            for _ in range(count):
                optimizer.zero_grad()
                nn.functional.mse_loss(model(inputs), targets).backward()
                optimizer.step()
        return steps / (time.monotonic() - start)


def train_over_rpc(seconds):
    """Returns steps per second against an unlogged Adagrad server."""
    return on_two_ranks(rpc_rank, seconds)


def serve_pull(keys):
    return _tables[0].index_select(0, keys)


def serve_push(keys, grads):
    weights, squares = _tables
    total = squares.index_select(0, keys).addcmul_(grads, grads)
    squares.index_copy_(0, keys, total)
    weights.index_add_(0, keys, -0.01 * grads / (total.sqrt() + 1e-10))


def rpc_rank(rank, store, seconds):
    if rank == 1:
        _tables.extend(torch.zeros(2, TABLES * ROWS, DIM))
    rpc.init_rpc(f"rank{rank}", rank=rank, world_size=2,
                 rpc_backend_options=rpc.TensorPipeRpcBackendOptions(
                     init_method=store, _transports=["uv"],
                     _channels=["basic"]))
    # One key space, so that each message has one tensor of keys.
    batches = [torch.cat([torch.from_numpy(ids) + table * ROWS
                          for table, ids in enumerate(batch)])
               for batch in zipf_batches()]
    grads = [torch.ones(len(keys), DIM) for keys in batches]

    def step(number):
        keys = batches[number % 16]
        rpc.rpc_sync("rank1", serve_pull, (keys,))
        rpc.rpc_sync("rank1", serve_push, (keys, grads[number % 16]))

    result = rate(step, seconds) if rank == 0 else None
    rpc.shutdown()
    return result
