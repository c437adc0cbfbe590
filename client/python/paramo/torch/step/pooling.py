"""Pools rows into outputs, and sums the outputs' gradients by key.

Calls of one kind are a group, which takes one native call on the CPU.
`device_pooling` serves the other devices, and types other than float32.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from typing import Any

import numpy as np
import torch
from torch import Tensor

from paramo import _core
from paramo.torch.step.calls import Call, Summed, partition, wait_for_rows
from paramo.torch.step.device_pooling import DeviceGroup
from paramo.torch.table.group_gradient import GroupGradient


def fill(calls: Sequence[Call], outputs: Sequence[Tensor]) -> None:
    """Writes each call's output into its contiguous tensor."""
    wait_for_rows(calls)
    for indices in partition([x.is_native or x.kind for x in calls]):
        own = [calls[i] for i in indices]
        outs = [outputs[i] for i in indices]
        if own[0].is_native:
            _core.pool([x.arguments for x in own], [x.numpy() for x in outs])
        else:
            DeviceGroup(own).fill(outs)


def fill_columns(calls: Sequence[Call], matrix: Any, starts: list[int]) -> None:
    """Writes native calls to these columns of a float32 array."""
    wait_for_rows(calls)
    _core.pool_columns([x.arguments for x in calls], matrix, starts)


def joined(calls: Sequence[Call]) -> Tensor:
    """Returns the outputs side by side, in float32. The calls have the same
    device, type and number of bags."""
    first = calls[0]
    if first.is_native:
        *starts, width = itertools.accumulate(
            [x.rows.dim for x in calls], initial=0
        )
        shape = first.shape[0], width
        result = torch.empty(shape, dtype=first.dtype, device=first.device)
        fill_columns(calls, result.numpy(), starts)
        return result
    wait_for_rows(calls)
    outputs: dict[int, Tensor] = {}
    for indices in partition([x.kind for x in calls]):
        pooled = DeviceGroup([calls[i] for i in indices]).pool()
        pooled = pooled.to(first.dtype).float()
        parts = pooled.split_with_sizes([first.shape[0]] * len(indices))
        outputs.update(zip(indices, parts, strict=True))
    return torch.cat([outputs[i] for i in range(len(calls))], 1)


def sum_gradients(
    calls: Sequence[Call], grads: Sequence[Tensor]
) -> list[Summed]:
    """Takes the outputs' gradients in the order of their calls. Returns those
    of the rows, in float32 on the ids' device."""
    wait_for_rows(calls)
    results = []
    for indices in partition([x.kind for x in calls]):
        own = [calls[i] for i in indices]
        given = [grads[i] for i in indices]
        if own[0].is_native:
            group = _core.CallGroup([x.arguments for x in own], True)
            plans, firsts, count = group.layout()
            array = np.empty((count, own[0].rows.dim), np.float32)
            group.sum_gradients([x.numpy(force=True) for x in given], array)
            sums = torch.from_numpy(array)
        else:
            on_device = DeviceGroup(own, for_gradients=True)
            plans = on_device.plans
            firsts = on_device.firsts
            sums = on_device.sum_gradients(given)
        gradient = GroupGradient(plans, [own[i].table for i in firsts], sums)
        results.append(Summed([own[i].rows for i in firsts], gradient))
    return results
