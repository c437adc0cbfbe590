"""Compares a short training of each placement with plain PyTorch on the CPU.

`python -m paramo.check_gpu.pytorch PLACEMENT DEVICE ADDRESS STORE RANK RANKS`
is one rank. Only those processes import PyTorch.
"""

import contextlib
import ctypes
import datetime
import importlib.util
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import numpy as np

import paramo
from paramo.check_gpu.outcome import Failed, Skipped, run_program
from paramo.check_gpu.training import DIFFERENCE_MAX as DIFFERENCE_MAX
from paramo.check_gpu.training import judge

PLACEMENTS = ("servers", "allreduce", "replicate", "external")
_ROWS, _STEPS = 50, 8
_TIMEOUT = 120.0  # seconds to wait for a rank that may have failed
_RESULT = "paramo-result:"  # libraries print to the same output
_COUNT = f"import torch; print('{_RESULT}', torch.cuda.device_count())"


def count_gpus() -> int:
    """Returns how many GPUs PyTorch can use, or raises Skipped."""
    if not importlib.util.find_spec("torch"):
        raise Skipped("PyTorch is not installed")
    try:
        driver = ctypes.CDLL("libcuda.so.1")
    except OSError:
        raise Skipped("PyTorch needs an NVIDIA driver") from None
    if hasattr(driver, "EmulatorFailCall"):
        raise Skipped("PyTorch does not run on the emulator")
    if not (count := int(_result([sys.executable, "-c", _COUNT]))):
        raise Skipped("PyTorch finds no GPU")
    return count


def check_placement(
    placement: str, address: str, ranks: int, device: str = "cuda"
) -> str:
    """Starts a process for each rank. Rank N uses GPU N."""

    def run(rank: int) -> float | Failed:
        words = [placement, device, address, f"{folder}/store", rank, ranks]
        try:
            return _result([sys.executable, "-m", __name__, *map(str, words)])
        except Failed as error:
            return error

    with tempfile.TemporaryDirectory() as folder, ThreadPoolExecutor() as pool:
        results = list(pool.map(run, range(ranks)))
    if any(isinstance(x, Failed) for x in results):  # one may cause the other
        raise Failed("\n".join(f"rank {i}: {x}" for i, x in enumerate(results)))
    worst = float(np.array(results).max())  # unlike `max`, it keeps a NaN
    figures = judge("largest difference", worst, DIFFERENCE_MAX)
    return f"{figures}, {ranks} rank{'s' * (ranks > 1)}"


def compare(placement: str, device: str, address: str) -> float:
    """Returns the largest difference of a weight. All ranks of the default
    process group call it."""
    import torch

    import paramo.torch as remote

    rank = torch.distributed.get_rank()
    ranks = torch.distributed.get_world_size()
    random = torch.Generator().manual_seed(1)
    batches = torch.randint(_ROWS, (_STEPS, ranks, 16, 3), generator=random)
    expected, plain = _build("cpu")
    _train(expected, plain, batches.flatten(1, 2))
    model, plain = _build(device)
    options: dict[str, Any] = {"name": f"check-{placement}", "workers": ranks}
    options |= {"existing": "reset", "timeout": _TIMEOUT}
    options |= {"sync": paramo.BSP()} if placement == "servers" else {}
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(paramo.connect(address))
        wrap: Any = remote.replicate
        if placement != "replicate":
            wrap, options["dense"] = remote.distribute, placement
        optimizer = stack.enter_context(wrap(model, plain, cluster, **options))
        module = model
        if placement == "external":
            module = torch.nn.parallel.DistributedDataParallel(model)
        own = [ids.to(device) for ids in batches[:, rank]]
        _train(module, optimizer, own[: _STEPS // 2])
        _train(module, optimizer, optimizer.prefetch(own[_STEPS // 2 :]))
        found = model.state_dict()
        gaps = [found[k].cpu() - x for k, x in expected.state_dict().items()]
        return float(torch.cat([x.flatten() for x in gaps]).abs().max())


def _build(device: str) -> tuple[Any, Any]:
    import torch
    from torch import nn

    torch.manual_seed(0)
    layers = nn.Linear(8, 8), nn.Tanh(), nn.Linear(8, 1)
    model = nn.Sequential(nn.EmbeddingBag(_ROWS, 8), *layers).to(device)
    # The epsilon keeps the rounding errors of tiny gradients small.
    return model, torch.optim.Adagrad(model.parameters(), 0.1, eps=0.1)


def _train(model: Any, optimizer: Any, batches: Any) -> None:
    for ids in batches:
        optimizer.zero_grad()
        (model(ids) - ids[:, :1] % 2).square().mean().backward()
        optimizer.step()


def _result(command: list[str]) -> float:
    output = run_program(command)
    return float(output.rpartition(_RESULT)[2].split()[0])


def _main(
    placement: str, device: str, address: str, store: str, rank: str, ranks: str
) -> None:
    import torch

    if device == "cuda":
        torch.cuda.set_device(int(rank))
    torch.set_float32_matmul_precision("highest")
    torch.distributed.init_process_group(
        "nccl" if device == "cuda" else "gloo",
        f"file://{store}",
        datetime.timedelta(seconds=_TIMEOUT),
        int(ranks),
        int(rank),
    )
    print(_RESULT, compare(placement, device, address), flush=True)
    torch.distributed.destroy_process_group()


if __name__ == "__main__":
    _main(*sys.argv[1:])
