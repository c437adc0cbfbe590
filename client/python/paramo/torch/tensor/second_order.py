"""Raises an error when a gradient that has no graph is differentiated.

`once_differentiable` is not enough. Its node does not lead to the gradient's
inputs, so `autograd.grad` skips that node and silently loses a term.
"""

from __future__ import annotations

import functools
from collections.abc import Sequence
from typing import Any

import torch
from torch import Tensor

from paramo.torch.messages import KEEP_DENSE, invalid


def refusal(table: str) -> Exception:
    return invalid(
        f"the gradient of {table}, or of its per_sample_weights, cannot be "
        "differentiated",
        "drop create_graph=True if you need only that gradient's values, or "
        "differentiate only the gradients of dense parameters and of the "
        f"table's output. {KEEP_DENSE}",
    )


def guard(table: str, grad: Tensor, inputs: Sequence[Tensor]) -> Tensor:
    """Returns `grad`, changed so that differentiating it raises an error."""
    return _attach(functools.partial(refusal, table), grad, inputs)


def guard_mean(mean: Tensor, own: Tensor) -> Tensor:
    """Does the same for the workers' mean of the dense gradient `own`."""
    error = functools.partial(
        invalid,
        "a grad that is the workers' mean cannot be differentiated",
        "for a penalty, use the result of torch.autograd.grad(loss, "
        "dense_parameters, create_graph=True) instead of grad. An optimizer "
        "that differentiates grad, such as AdaHessian, needs replicate(..., "
        "local_steps=), or a single worker without compress=",
    )
    return _attach(error, mean, [own])


def _attach(error: Any, grad: Tensor, inputs: Sequence[Tensor]) -> Tensor:
    with torch.enable_grad():
        result: Tensor = _Refuse.apply((error, grad), *inputs)
    return result


class _Refuse(torch.autograd.Function):
    @staticmethod
    def forward(ctx: Any, given: tuple[Any, Tensor], *_: Tensor) -> Tensor:
        ctx.error, grad = given
        return grad

    @staticmethod
    def backward(ctx: Any, _: Any) -> None:
        raise ctx.error()
