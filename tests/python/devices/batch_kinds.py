"""Chooses the implementation of a table batch for the tests' device.

On a GPU, the kind "cuda" is the real module. On the test device, it is the same
kernels compiled for the CPU (tests/device/emulated_batch.cc).
"""

import ctypes
import functools
from pathlib import Path

import pytest
import torch
from counting_device import DEVICE, touch

from paramo import _core
from paramo.torch.batch import cuda_queue
from paramo.torch.batch.cuda import CudaBatch

ON_DEVICE = "operators", "cuda"


@pytest.fixture(name="kind", params=ON_DEVICE)
def each_kind(request, monkeypatch):
    """Runs a test with each kind. Returns the device of the ids."""
    if request.param == "cpu":
        return torch.device("cpu")
    if request.param == "operators":
        monkeypatch.setattr(cuda_queue, "has_kernels", lambda _: False)
    elif DEVICE.type == "cuda":
        assert cuda_queue.has_kernels(DEVICE)
    else:
        _emulate(monkeypatch)
    return DEVICE


def kinds(*names):
    return pytest.mark.parametrize("kind", names, indirect=True)


@functools.cache
def _emulated_queue(_stream):
    allocate = functools.partial(torch.empty, dtype=torch.uint8, device=DEVICE)
    return _core.CudaQueue("paramo_emulated_batch", 0, 0, allocate)


def use_emulated_kernels(monkeypatch):
    monkeypatch.setattr(cuda_queue, "has_kernels", lambda _: True)
    monkeypatch.setattr(cuda_queue, "queue_of", _emulated_queue)


def kernel_nanoseconds():
    """Returns the processor time that the emulated kernels have taken."""
    path = Path(_core.__file__).with_name("libparamo_emulated_batch.so")
    read = ctypes.CDLL(path).ParamoKernelNanoseconds
    read.restype = ctypes.c_int64
    return read()


def _emulate(monkeypatch):
    """Also tells the device's race detector what the kernels read and write."""

    def watch(name, used):
        method = getattr(CudaBatch, name)

        def watched(batch, *args, **options):
            result = method(batch, *args, **options)
            touch(*used(batch, result, *args))
            return result

        monkeypatch.setattr(CudaBatch, name, watched)

    def arguments(calls):
        return [x for call in calls for x in call.tensors if x is not None]

    use_emulated_kernels(monkeypatch)
    watch("plan", lambda batch, *_: (batch._arrays, []))
    watch("plan_calls", lambda _, __, calls: (arguments(calls), []))
    watch("_check", lambda _, __, pairs: (arguments(dict(pairs)), []))
    watch(
        "_pool",
        lambda _, __, calls, rows, outputs: (
            [rows, *arguments(calls)],
            outputs,
        ),
    )
    watch(
        "_sum",
        lambda _, sums, calls, __, grads, ___: (
            [*grads, *arguments(calls)],
            [sums],
        ),
    )
