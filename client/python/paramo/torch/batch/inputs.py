"""Checks and copies the tensors that an embedding module gets."""

from __future__ import annotations

import torch
from torch import Tensor

from paramo.torch import private
from paramo.torch.batch.call import Call, Pooling, refuse
from paramo.torch.batch.cuda_queue import view_of
from paramo.torch.messages import invalid
from paramo.torch.table.rows import Rows


def check_keys(rows: Rows, ids: Tensor) -> None:
    """Raises InvalidArgument unless `ids` can be looked up now."""
    if not isinstance(ids, Tensor):
        raise invalid(
            f"the keys for {rows.name} are a {type(ids).__name__}",
            "pass a tensor. A table cannot be traced, so replace a TorchRec "
            "train pipeline by optimizer.batches(optimizer.prefetch(loader))",
        )
    if ids.dtype.is_floating_point or ids.dtype is torch.bool:
        raise invalid(
            f"the keys for {rows.name} have type {ids.dtype}",
            "convert them with .long()",
        )
    if private.tracing_state():
        raise invalid(
            f"the lookup in {rows.name} cannot be traced",
            "load the state_dict into a plain model first",
        )
    rows.checks.saved_rows.check_lookup()
    rows.checks.check_saved(is_lookup=True)
    if rows.role.is_detached:
        rows.check_current(is_lookup=True)
    if rows.role.awaits_load:
        if (match := rows.role.match()) and match.is_refused:
            raise match.error()


def make_call(
    rows: Rows,
    pooling: Pooling,
    dtype: torch.dtype,
    ids: Tensor,
    offsets: Tensor | None = None,
    weights: Tensor | None = None,
    owner: int | None = None,
) -> Call:
    """Copies the arguments, which the program may change after the call.

    Raises:
        ValueError, RuntimeError, IndexError: as PyTorch does for these
            arguments. The call's batch checks values on a device.
    """
    shape: tuple[int, ...] = ids.shape
    if pooling[0] is not None:
        shape = (count_bags(pooling, ids, offsets, weights),)
    is_weighted = weights is not None
    call = Call(rows, pooling, shape, ids.device, dtype, is_weighted, owner)
    if weights is not None and not weights.dtype.is_floating_point:
        weights = weights.float()
    if offsets is not None and offsets.dtype.is_floating_point:
        offsets = offsets.long()
    if ids.is_cpu:
        if offsets is not None and not (
            offsets.is_cpu and offsets.dtype is torch.int64
        ):
            offsets = offsets.to("cpu", torch.int64)
        call.read(
            (ids if ids.dtype is torch.int64 else ids.long()).numpy(),
            None if offsets is None else offsets.numpy(),
            None if weights is None else weights.float().numpy(force=True),
        )
    else:
        call.keep(
            copy_of(ids, torch.int64),
            None if offsets is None else copy_of(offsets, torch.int64),
            None if weights is None else copy_of(weights, torch.float32),
        )
        note_origin(call, ids)
    return call


def copy_of(tensor: Tensor, dtype: torch.dtype) -> Tensor:
    """Returns a contiguous copy, after one operator."""
    if tensor.requires_grad:
        tensor = tensor.detach()
    return tensor.to(dtype, copy=True, memory_format=torch.contiguous_format)


def note_origin(call: Call, ids: Tensor) -> None:
    if type(ids) is Tensor and ids.dtype is torch.int64:
        call.origin = view_of(ids)


def count_bags(
    pooling: Pooling,
    ids: Tensor,
    offsets: Tensor | None,
    weights: Tensor | None,
) -> int:
    mode, _, has_last = pooling
    if weights is None or (mode == "sum" and weights.shape == ids.shape):
        if offsets is None:
            if ids.ndim == 2:
                return ids.shape[0]
        elif ids.ndim == offsets.ndim == 1:
            if (count := offsets.shape[0] - has_last) >= 0:
                return count
    refuse(pooling, ids.shape, offsets, weights)
