"""Connects the outputs of lookups to autograd.

A model calls its tables one by one, and each output needs its place in the
graph at once. So each has a node that only hands over its gradient. One more
node runs after all of them, and sums the gradients of all tables.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, cast

import torch
from torch import Tensor

from paramo.torch import private
from paramo.torch.step import averaging, pooling
from paramo.torch.step.calls import Pooling
from paramo.torch.step.inputs import Bags
from paramo.torch.step.lookup import Lookup
from paramo.torch.step.sample_weights import SampleWeights, stand_in
from paramo.torch.table import accumulate
from paramo.torch.tensor import transfer

Gradients = list[tuple[Lookup, Tensor]]  # of the rows, [u, dim]
Receiver = Callable[[Gradients], None]


def add_gradients(grads: Gradients) -> None:
    """Accumulates them for the tables' next step."""
    terms = []
    for lookup, grad in grads:
        planned = lookup.planned()
        lookup.rows.pusher.planned = planned
        terms.append((lookup.rows.gradient.handle, planned.keys, grad))
    accumulate.add(terms)


class Output:
    """One call of a table.

    Attributes:
        result: its rows once they have arrived, or why they never will.
        pull: sets `result`.
        receive: gets the gradients of a backward pass, together with those of
            all other outputs that have the same receiver.
        stream: the current one of the call, on a device that has streams.
    """

    result: Pooling | Exception | None = None
    pull: Callable[[], None] | None = None

    def __init__(
        self, bags: Bags, dtype: torch.dtype, receive: Receiver
    ) -> None:
        self.bags, self.dtype, self.receive = bags, dtype, receive
        self.table = bags.rows.source()
        self.has_graph = torch.is_grad_enabled()
        self.stream = (
            None if bags.is_cpu else transfer.current_stream(bags.device)
        )

    def use(self, lookup: Lookup, first: int = 0) -> None:
        self.result = Pooling(lookup, first, self.bags, self.dtype)

    def pooling(self) -> Pooling:
        if self.result is None and self.pull is not None:
            self.pull()
        if isinstance(self.result, Exception):
            raise self.result
        assert self.result is not None
        return self.result

    def buffer(self) -> Tensor:
        bags = self.bags
        return torch.empty(
            (*bags.shape, bags.rows.dim), dtype=self.dtype, device=bags.device
        )


class Graph:
    """Gives a connection's outputs one summing node per backward pass."""

    def __init__(self) -> None:
        self._summed: Any = None  # the output of the current `_Sum`
        self._weights = SampleWeights()

    def attach(
        self, output: Output, values: Tensor, weights: Tensor | None
    ) -> Tensor:
        """Returns `values` as a function of the table and of `weights`."""
        if not output.has_graph:
            return values
        if weights is None or not weights.requires_grad:
            return self._of_table(output, values)
        # Separate nodes, so that autograd.grad can leave out either one.
        rows = self._of_table(output, stand_in(values))
        if self._weights.has_run:  # this releases what a pass has left
            self._weights = SampleWeights()
        return self._weights.attach(output, values, rows, weights)

    def _of_table(self, output: Output, values: Tensor) -> Tensor:
        weight = output.bags.rows.gradient.handle
        if not weight.requires_grad:
            return values
        summed = self._summed
        # A new node also releases what a failed backward pass has handed over.
        if summed is None or summed.grad_fn.has_run:
            leaf = torch.empty(0, device="cpu", requires_grad=True)
            summed = self._summed = _Sum.apply(leaf)
        result: Tensor = _HandOver.apply(weight, summed, (output, values))
        return result


class _HandOver(torch.autograd.Function):
    @staticmethod
    def forward(
        ctx: Any, _weight: Tensor, summed: Tensor, given: tuple[Output, Tensor]
    ) -> Tensor:
        ctx.output, values = given
        ctx.handed = cast(Any, summed.grad_fn).handed
        return values

    @staticmethod
    def backward(ctx: Any, grad: Tensor) -> tuple[Tensor | None, None, None]:
        output: Output = ctx.output
        weight = output.bags.rows.gradient.handle
        if not weight.requires_grad:
            return None, None, None
        if not weight.needs_autograd():
            task = private.backward_pass_id()
            ctx.handed.setdefault(task, []).append((output, grad))
            return None, None, None
        [(lookup, sums)] = grads = pooling.sum_gradients(
            [(output.pooling(), grad)]
        )
        if (result := weight.for_autograd(lookup.keys, sums)) is None:
            output.receive(grads)
        else:
            averaging.after_backward([lookup.rows])
        return result, None, None


class _Sum(torch.autograd.Function):
    """Its node holds the outputs' gradients by the number of their pass."""

    @staticmethod
    def forward(ctx: Any, leaf: Tensor) -> Tensor:
        ctx.handed, ctx.has_run = {}, False
        ctx.set_materialize_grads(False)
        return leaf.clone()

    @staticmethod
    def backward(ctx: Any, _: Any) -> None:
        ctx.has_run = True
        grads = ctx.handed.pop(private.backward_pass_id(), [])
        shares: dict[Receiver, list[tuple[Pooling, Tensor]]] = {}
        for output, grad in reversed(grads):  # in the order of the calls
            share = shares.setdefault(output.receive, [])
            share.append((output.pooling(), grad))
        with torch.no_grad(), transfer.between(x.stream for x, _ in grads):
            for receive, share in shares.items():
                receive(pooling.sum_gradients(share))
