"""A process group that, like NCCL, takes only tensors of the device.

It moves them through Gloo. With real GPUs, the tests use NCCL instead.
"""

import contextlib
import functools
import os

import torch
from counting_device import DEVICE
from torch import distributed
from torch._C._distributed_c10d import _create_work_from_future

_SUM, _AVG = distributed.ReduceOp.SUM, distributed.ReduceOp.AVG


def _completed(method):
    """Returns a finished work, whose result is the first argument."""

    @functools.wraps(method)
    def call(self, *args, **kwargs):
        self.calls += 1
        with torch.no_grad():
            method(self, *args, **kwargs)
        (future := torch.futures.Future()).set_result(args[0] if args else None)
        return _create_work_from_future(future)

    return call


class DeviceGroup(distributed.ProcessGroup):
    """`calls` counts the collectives."""

    _device_types = [torch.device(DEVICE.type)]
    takes_cpu = False

    def __init__(self, store, rank, size, timeout):
        super().__init__(rank, size)
        self._gloo = distributed.ProcessGroupGloo(store, rank, size, timeout)
        self.calls = 0

    def getBackendName(self):  # noqa: N802
        return "device"

    @property
    def group_name(self):
        return distributed.distributed_c10d._world.pg_names[self]

    @_completed
    def barrier(self, opts=None):
        self._gloo.barrier().wait()

    @_completed
    def allreduce(self, tensors, opts=None):
        for tensor in tensors:
            _put(tensor, self._reduce(tensor, opts))

    @_completed
    def allgather(self, outputs, inputs, opts=None):
        for out, part in zip(outputs[0], self._gather(inputs[0]), strict=True):
            _put(out, part)

    @_completed
    def all_gather_single(self, out, tensor, opts=None):
        _put(out, torch.stack(self._gather(tensor)))

    @_completed
    def all_gather_single_coalesced(self, outputs, inputs, opts=None):
        for out, tensor in zip(outputs, inputs, strict=True):
            self.all_gather_single(out, tensor)

    @_completed
    def reduce_scatter_single(self, out, tensor, opts=None):
        parts = self._reduce(tensor, opts).flatten().chunk(self.size())
        _put(out, parts[self.rank()])

    @_completed
    def broadcast(self, tensors, opts):
        for tensor in tensors:
            _put(tensor, self._gather(tensor)[opts.rootRank])

    @_completed
    def gather(self, outputs, inputs, opts):
        parts = self._gather(inputs[0])
        if self.rank() == opts.rootRank:
            for out, part in zip(outputs[0], parts, strict=True):
                _put(out, part)

    @_completed
    def scatter(self, outputs, inputs, opts):
        is_root = self.rank() == opts.rootRank
        parts = inputs[0] if is_root else outputs * self.size()
        sent = self._gather(torch.stack(parts))[opts.rootRank]
        _put(outputs[0], sent[self.rank()])

    allreduce_coalesced = allreduce
    _allgather_base = all_gather_single
    allgather_into_tensor_coalesced = all_gather_single_coalesced
    _reduce_scatter_base = reduce_scatter_single

    def _reduce(self, tensor, options):
        kind = options.reduceOp if options else _SUM
        values = self._to_host(tensor)
        self._gloo.allreduce([values], _SUM if kind == _AVG else kind).wait()
        return values / self.size() if kind == _AVG else values

    def _gather(self, tensor):
        own = self._to_host(tensor)
        parts = [torch.empty_like(own) for _ in range(self.size())]
        self._gloo.allgather([parts], [own]).wait()
        return parts

    def _to_host(self, tensor):
        if tensor.is_cpu and not self.takes_cpu:
            raise RuntimeError("No backend type associated with device cpu")
        return tensor.detach().to("cpu", copy=True).contiguous()


def _put(tensor, values):
    tensor.data.copy_(values.view(tensor.shape))


@contextlib.contextmanager
def taking_cpu_tensors(is_needed):
    """For the calls that need a backend for the CPU in plain PyTorch too."""
    DeviceGroup.takes_cpu = is_needed
    try:
        yield
    finally:
        DeviceGroup.takes_cpu = False


BACKEND = "nccl" if DEVICE.type == "cuda" else "device"
if BACKEND == "device":
    # The flight recorder of PyTorch 2.16 needs a group with a native backend.
    os.environ["TORCH_FR_BUFFER_SIZE"] = "0"
    distributed.Backend.register_backend(
        BACKEND, DeviceGroup, devices=[DEVICE.type]
    )
