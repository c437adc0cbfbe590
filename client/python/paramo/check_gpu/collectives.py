"""Compares the operations of `paramo.Nccl` with NumPy.

`python -m paramo.check_gpu.collectives ADDRESS RANKS` is the process in which
that happens. Each rank has a thread and a GPU.
"""

import ctypes
import sys
import traceback
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import numpy as np
from numpy.typing import ArrayLike

import paramo
from paramo.check_gpu.outcome import Failed, run_program
from paramo.check_gpu.runtime import GpuArray, load_nccl

_TYPES = ("f4", "f8", "i4", "i8", "u1")


def check_collectives(address: str, ranks: int) -> str:
    run_program([sys.executable, "-m", __name__, address, str(ranks)])
    return f"equal to NumPy for {len(_TYPES)} types"


def run_ranks(
    address: str, size: int, body: Callable[[paramo.Group, paramo.Nccl], None]
) -> None:
    """Runs `body` on each rank of a new group. Rank N uses GPU N."""
    name = uuid.uuid4().hex

    def member(rank: int) -> None:
        with paramo.connect(address) as cluster:
            group = cluster.group(name, size, rank=rank, timeout=60, lease=20)
        try:
            body(group, paramo.Nccl(group, device=rank))
        except Exception as error:
            # Only the first rank's error is raised. Another may be its cause.
            cause = "".join(traceback.format_exception_only(error))
            print(f"rank {rank}: {cause}", end="", file=sys.stderr)
            raise
        finally:
            group.close()

    with ThreadPoolExecutor(size) as pool:
        list(pool.map(member, range(size)))


def _compare_operations(
    cuda: ctypes.CDLL, group: paramo.Group, nccl: paramo.Nccl, dtype: str
) -> None:
    rank, size, last = group.rank, group.size, group.size - 1
    # The sums of up to five ranks fit into a byte.
    inputs = np.random.default_rng(1).integers(0, 50, (size, size, 5))
    mine = inputs[rank]
    gpu = partial(GpuArray, cuda, dtype=dtype)

    def expect(name: str, result: GpuArray, expected: ArrayLike) -> None:
        actual = result.get()
        if not np.allclose(actual, expected):
            wanted = np.asarray(expected).tolist()
            raise Failed(f"{name} of {dtype} gave {actual}, not {wanted}")

    for op in ["sum", "min", "max"] + ["mean"] * (dtype[0] == "f"):
        reduced = getattr(inputs, op)(axis=0)
        expect(f"all_reduce({op})", nccl.all_reduce(gpu(mine), op), reduced)
        part = nccl.reduce_scatter(gpu(mine), op, out=gpu([0] * 5))
        expect(f"reduce_scatter({op})", part, reduced[rank])
    gathered = nccl.all_gather(gpu(mine), out=gpu(inputs * 0))
    expect("all_gather", gathered, inputs)
    expect("broadcast", nccl.broadcast(gpu(mine), root=last), inputs[last])
    if rank == 1:
        nccl.send(gpu(mine), 0)
    elif rank == 0 and size > 1:
        expect("receive", nccl.receive(gpu(mine), 1), inputs[1])
    expect("an empty all_reduce", nccl.all_reduce(gpu([])), [])


def _main(address: str, ranks: str) -> int:
    cuda = load_nccl()

    def body(group: paramo.Group, nccl: paramo.Nccl) -> None:
        for dtype in _TYPES:
            _compare_operations(cuda, group, nccl, dtype)

    try:
        run_ranks(address, int(ranks), body)
    except (Failed, paramo.ParamoError) as error:
        print(error, file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(_main(*sys.argv[1:]))
