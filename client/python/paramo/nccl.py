"""Collective operations on GPU arrays; see docs/train/gpu.md."""

from __future__ import annotations

import math
from typing import Any

import numpy as np

from paramo.group import (_TYPES, Array, Group, _invalid, _milliseconds, _op,
                          _unsigned)

_NCCL_TYPES = _TYPES[:5]  # the 16-bit types are for host memory only


class Nccl:
    """The operations of a `Group` on GPU memory, through NCCL.

    All ranks create it together, and again after `Group.reform`. A group has
    one NCCL connection at a time, which ends when the group is closed.

    Arrays are contiguous and have `__cuda_array_interface__`, as PyTorch
    tensors and CuPy arrays do. They are float32, float64, int32, int64 or
    uint8. Errors are those of `Group`. A call first waits for all work on the
    GPU, and makes it the thread's current one.

    A call blocks, and successive calls may come from different threads. Ranks
    compare their arguments over the group before each call and confirm
    success after it, so combine small arrays. The result goes through a scratch
    buffer of its size, so an aborted call leaves the output unchanged; only a
    GPU error in the final copy leaves it undefined.

    Args:
        group: provides ranks and failure detection.
        device: this rank's CUDA ordinal. Ranks cannot share a GPU.
        timeout: seconds that NCCL may take once all ranks have made a call.
        synchronize: with False, a call does not wait for other work on the GPU.
            The caller must have waited for all work on the call's arrays.

    Raises:
        FailedPrecondition: a rank lacks libparamo_nccl.so, a driver or its GPU.
    """

    def __init__(self, group: Group, device: int = 0, *,
                 timeout: float = 300.0, synchronize: bool = True) -> None:
        self._group = group
        with group._use():
            group._core.open_nccl(_unsigned(device, "device", bits=31),
                                  _milliseconds(timeout, "timeout"),
                                  bool(synchronize))

    def all_reduce(self, array: Array, op: str = "sum") -> Array:
        """Reduces `array` in place and returns it."""
        return self._run("all_reduce", array, array, _op(op))

    def reduce_scatter(self, array: Any, op: str = "sum", *,
                       out: Array) -> Array:
        """Reduces [size * n, ...]; `out` [n, ...] gets this rank's part."""
        return self._run("reduce_scatter", array, out, _op(op))

    def all_gather(self, array: Any, *, out: Array) -> Array:
        """Stacks the arrays of all ranks into `out` [size, ...]."""
        return self._run("all_gather", array, out, 0)

    def broadcast(self, array: Array, root: int = 0) -> Array:
        """Overwrites `array` with that of rank `root`, and returns it."""
        return self._run("broadcast", array, array, _unsigned(root, "root"))

    def send(self, array: Any, peer: int) -> None:
        """Sends `array`. Blocks until rank `peer` calls `receive`."""
        self._run("send", array, array, _unsigned(peer, "peer"))

    def receive(self, array: Array, peer: int) -> Array:
        """Overwrites `array` with what rank `peer` sends, and returns it."""
        return self._run("receive", array, array, _unsigned(peer, "peer"))

    def _run(self, name: str, array: Any, out: Array, argument: int) -> Array:
        with self._group._use():
            self._group._core.run_nccl(name, _raw(array, written=False),
                                       _raw(out, written=name != "send"),
                                       argument)
        return out


def _raw(array: Any, written: bool) -> tuple[int, int, int]:
    """Returns the address, element count and type of a GPU array."""
    view = array.detach() if hasattr(array, "detach") else array
    interface = getattr(view, "__cuda_array_interface__", None)
    if interface is None:
        raise _invalid("expected an array in GPU memory; the group's own "
                       "methods take arrays in host memory")
    dtype, shape = np.dtype(interface["typestr"]), interface["shape"]
    if dtype not in _NCCL_TYPES:
        raise _invalid(f"the array's type is {dtype}; convert it to one of "
                       + ", ".join(map(str, _NCCL_TYPES)))
    for axis, stride in enumerate(interface.get("strides") or ()):
        packed = math.prod(shape[axis + 1:]) * dtype.itemsize
        if shape[axis] > 1 and stride != packed:
            raise _invalid("the array is not contiguous")
    address, read_only = interface["data"]
    if written and read_only:
        raise _invalid("the array is read-only")
    return address, math.prod(shape), _TYPES.index(dtype)
