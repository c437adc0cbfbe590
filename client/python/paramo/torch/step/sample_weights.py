"""Computes the gradients of all calls' per-sample weights together.

Each call has two nodes. The first only hands over the output's gradient. The
second leads to the weights, and runs as late as autograd allows. The earliest
of those serves all calls that have handed over by then, so any order is right.
"""

from __future__ import annotations

import itertools
from typing import Any

import torch
from torch import Tensor

from paramo.torch import private
from paramo.torch.batch import pooling
from paramo.torch.batch.call import Call, refuse_batched
from paramo.torch.tensor import second_order, transfer


def stand_in(values: Tensor) -> Tensor:
    """Returns a tensor of the same shape, whose elements are never read."""
    element = torch.empty((), dtype=values.dtype, device=values.device)
    return element.expand(values.shape)


class SampleWeights:
    """Serves the calls that precede one backward pass."""

    def __init__(self) -> None:
        self.has_run = False
        self._call_numbers = itertools.count()
        # Each key of these two includes the number of the backward pass.
        self._handed: dict[Any, dict[Call, Tensor]] = {}
        self._results: dict[tuple[int, Call], Tensor] = {}

    def attach(
        self, call: Call, values: Tensor, rows: Tensor, weights: Tensor
    ) -> Tensor:
        """Returns `values` as a function of `rows` and `weights`."""
        call.learns_weights = True
        like = torch.empty(0, dtype=weights.dtype, device=weights.device)
        given = self, call, like, values
        late = _ToWeights.apply(weights, given)
        # Calls that share their weights add the gradients in a fixed order.
        private.run_last(late.grad_fn, next(self._call_numbers))
        result: Tensor = _FromOutput.apply(rows, late, given)
        return result

    def hand_over(self, call: Call, like: Tensor, grad: Tensor) -> None:
        self.has_run = True
        self._handed.setdefault(_group(call, like), {})[call] = grad

    def gradient(self, call: Call, like: Tensor) -> Tensor:
        task = private.backward_pass_id()
        if (task, call) not in self._results:
            handed = self._handed.pop(_group(call, like))
            with torch.no_grad(), transfer.between({x.stream for x in handed}):
                grads = list(handed.values())
                found = pooling.weight_gradients(list(handed), grads, like)
            self._results.update({(task, x): y for x, y in found.items()})
        return self._results.pop((task, call))


def _group(call: Call, like: Tensor) -> Any:
    return private.backward_pass_id(), call.device, like.device, like.dtype


def _guard(call: Call, grad: Tensor, *inputs: Tensor) -> Tensor:
    if not torch.is_grad_enabled():
        return grad
    refuse_batched(call, grad)
    return second_order.guard(call.rows.name, grad.detach(), inputs)


class _FromOutput(torch.autograd.Function):
    @staticmethod
    def forward(ctx: Any, rows: Tensor, late: Tensor, given: Any) -> Tensor:
        ctx.rows = rows
        ctx.late = late
        ctx.shared, ctx.call, ctx.like, values = given
        result: Tensor = values
        return result

    @staticmethod
    def backward(ctx: Any, grad: Tensor) -> tuple[Tensor, Tensor, None]:
        ctx.shared.hand_over(ctx.call, ctx.like, grad)
        # The gradient of each factor depends on the other factor.
        of_rows = _guard(ctx.call, grad, grad, ctx.late)
        return of_rows, _guard(ctx.call, grad, grad, ctx.rows), None


class _ToWeights(torch.autograd.Function):
    @staticmethod
    def forward(ctx: Any, _weights: Tensor, given: Any) -> Tensor:
        ctx.shared, ctx.call, ctx.like, values = given
        return stand_in(values)

    @staticmethod
    def backward(ctx: Any, grad: Tensor) -> tuple[Tensor, None]:
        refuse_batched(ctx.call, grad)
        result = ctx.shared.gradient(ctx.call, ctx.like)
        return _guard(ctx.call, result, grad), None
