"""Does the table work of any calls, through the batches of their devices."""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from typing import Any

import torch
from torch import Tensor

from paramo.torch.batch import cuda_queue
from paramo.torch.batch.call import Call, partition, wait_for_rows
from paramo.torch.batch.cpu import CpuBatch
from paramo.torch.batch.cuda import CudaBatch
from paramo.torch.batch.operators import OperatorBatch
from paramo.torch.batch.table_batch import Inputs, Summed, TableBatch
from paramo.torch.tensor import transfer


def new_batch(device: torch.device, inputs: Inputs) -> TableBatch:
    """Chooses the implementation. The caller plans the result."""
    if device == transfer.CPU:
        return CpuBatch(device, inputs)
    if cuda_queue.has_kernels(device):
        return CudaBatch(device, inputs)
    return OperatorBatch(device, inputs)


def plan(calls: Sequence[Call]) -> dict[TableBatch, list[Call]]:
    """Returns a batch for the calls of each device, without rows."""
    batches = {}
    for indices in partition([x.device for x in calls]):
        own = [calls[i] for i in indices]
        batch = new_batch(own[0].device, Inputs.of(own))
        batch.plan_calls(own)
        batches[batch] = own
    return batches


def fill(calls: Sequence[Call], outputs: Sequence[Tensor]) -> None:
    """Writes each call's output into its contiguous tensor."""
    wait_for_rows(calls)
    for indices in partition([x.batch for x in calls]):
        own = [calls[i] for i in indices]
        own[0].batch.pool(own, [outputs[i] for i in indices])


def fill_columns(calls: Sequence[Call], matrix: Any, starts: list[int]) -> None:
    """Writes float32 calls of the CPU to these columns of an array."""
    wait_for_rows(calls)
    for indices in partition([x.batch for x in calls]):
        own = [calls[i] for i in indices]
        own[0].batch.pool_columns(own, matrix, [starts[i] for i in indices])


def joined(calls: Sequence[Call]) -> Tensor:
    """Returns the outputs side by side, in float32. The calls have the same
    device, type and number of bags."""
    first = calls[0]
    bags = first.shape[0]
    dims = [x.rows.dim for x in calls]
    *starts, width = itertools.accumulate(dims, initial=0)
    memory = torch.empty(bags * width, dtype=first.dtype, device=first.device)
    if memory.is_cpu and first.dtype is torch.float32:
        result = memory.resize_(bags, width)
        fill_columns(calls, result.numpy(), starts)
        return result
    parts = memory.split_with_sizes([bags * dim for dim in dims])
    outputs = [x.view(bags, dim) for x, dim in zip(parts, dims, strict=True)]
    fill(calls, outputs)
    return torch.cat(outputs, 1).float()


def sum_gradients(
    calls: Sequence[Call], grads: Sequence[Tensor]
) -> list[Summed]:
    """Takes the outputs' gradients in the order of their calls. Returns those
    of the rows, in float32 on the ids' device.

    One batch adds all terms of a table, so the bits of a sum do not depend on
    which calls have shared a pull.
    """
    wait_for_rows(calls)
    results = []
    for indices in _summed_together(calls):
        own = [calls[i] for i in indices]
        given = [grads[i] for i in indices]
        batch, *others = sources = {x.batch for x in own}
        summed = None
        if not others:
            summed = batch.sum(own, [x.index for x in own], given)
        if summed is None:
            for source in sources:
                source.enter()
            [batch] = plan(own)
            summed = batch.sum(own, list(range(len(own))), given)
        assert summed is not None
        results.append(summed)
    return results


def weight_gradients(
    calls: Sequence[Call], grads: Sequence[Tensor], like: Tensor
) -> dict[Call, Tensor]:
    """Returns the gradient of each call's per-sample weights."""
    wait_for_rows(calls)
    results: dict[Call, Tensor] = {}
    for indices in partition([(x.batch, x.rows.dim, x.dtype) for x in calls]):
        own = [calls[i] for i in indices]
        given = [grads[i] for i in indices]
        found = own[0].batch.weight_gradients(own, given, like)
        results.update(zip(own, found, strict=True))
    return results


def _summed_together(calls: Sequence[Call]) -> list[list[int]]:
    """Groups the calls by device and width. On the CPU, a new plan costs more
    than further groups do, so batches without a common table stay apart."""
    uses = {(x.rows, x.batch) for x in calls}
    are_apart = len(uses) == len({rows for rows, _ in uses})
    return partition(
        [
            (x.device, x.rows.dim, are_apart and x.tensors is None and x.batch)
            for x in calls
        ]
    )
