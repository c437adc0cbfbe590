"""Clips by a global norm, for which each worker contributes one number.

The workers' gradients are never added up. Their norms are combined as if they
belonged to different parameters, which is exact if no two share a row.
"""

from __future__ import annotations

import functools
from collections.abc import Iterable, Sequence
from types import SimpleNamespace
from typing import Any

import torch
from torch import Tensor
from torch.optim import Optimizer

from paramo.errors import InvalidArgument
from paramo.torch import callers, private
from paramo.torch.messages import invalid
from paramo.torch.table.gradients import gradient
from paramo.torch.table.gradients.gradient import RowGradient
from paramo.torch.table.rows import by_handle
from paramo.torch.tensor import foreach

_EPSILON = 1e-6  # as in torch.nn.utils.clip_grad_norm_


def own_gradient_error() -> InvalidArgument:
    return invalid(
        "this worker has clipped, changed or set its own gradient, which is "
        "not the mean gradient of the workers",
        "call optimizer.average_gradients() after backward() to get PyTorch's "
        "result, or clip with optimizer.clip_grad_norm_(max_norm), which is "
        "faster but approximate",
    )


def scaler_writes() -> int | None:
    """Returns how far a running `GradScaler.step` has advanced the version of
    each gradient, or None outside such a step."""
    found = callers.scaler_in_step()
    return _count_scaler_writes() if found and found[0].is_enabled() else None


@functools.cache
def _count_scaler_writes() -> int:
    weight = torch.ones((), dtype=torch.float32, device="cpu")
    grad = weight.grad = torch.ones_like(weight)
    optimizer: Any = SimpleNamespace(param_groups=[{"params": [weight]}])
    scaler = torch.amp.GradScaler("cpu")
    scaler.scale(weight)
    before = private.version(grad)
    scaler.unscale_(optimizer)
    return private.version(grad) - before


def dense_gradients(optimizer: Optimizer) -> list[Tensor]:
    """Returns the gradients of the parameters that are not tables."""
    return [
        parameter.grad
        for group in optimizer.param_groups
        for parameter in group["params"]
        if id(parameter) not in by_handle and parameter.grad is not None
    ]


def check_order(order: float) -> None:
    if not order > 0:
        raise invalid(f"norm_type is {order}", "pass a positive number or inf")


def own_norm(
    tables: Iterable[RowGradient], dense: Sequence[Tensor], order: float
) -> float:
    """Returns the norm of this worker's gradients, with equal keys summed.

    Raises:
        InvalidArgument: `order` is not positive.
    """
    check_order(order)
    values = gradient.flat(list(tables))
    values += [x.coalesce().values() if x.is_sparse else x for x in dense]
    return combine(foreach.read_norms(values, order), order)


def norm_of_mean(workers: Sequence[tuple[float, float]], order: float) -> float:
    """Takes each worker's norm and its weight in the mean gradient."""
    total = sum(weight for _, weight in workers)
    return combine((x * w / total for x, w in workers if w > 0), order)


def combine(norms: Iterable[float], order: float) -> float:
    """Returns the norm of a vector whose parts have these norms."""
    parts = torch.tensor([0, *norms], dtype=torch.float64, device="cpu")
    return float(torch.linalg.vector_norm(parts, order))


@torch.no_grad()
def scale(
    tables: Iterable[RowGradient],
    dense: Sequence[Tensor],
    max_norm: float,
    norm: float,
) -> None:
    """Scales down gradients whose `norm` exceeds `max_norm`.

    A norm of NaN makes them NaN, as in PyTorch.
    """
    if (factor := max_norm / (norm + _EPSILON)) >= 1:
        return
    gradient.scale(list(tables), factor)
    foreach.scale(dense, factor)
