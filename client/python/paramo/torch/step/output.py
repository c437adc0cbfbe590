"""Connects the outputs of lookups to autograd.

The outputs of a group share a node, which only hands over their gradients. One
more node runs after all groups, and sums the gradients of all tables. The sums
therefore do not depend on how the calls were grouped.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, cast

import torch
from torch import Tensor

from paramo.torch import private
from paramo.torch.batch import pooling
from paramo.torch.batch.call import Call, refuse_batched
from paramo.torch.batch.table_batch import Summed
from paramo.torch.step.sample_weights import SampleWeights, stand_in
from paramo.torch.step.table_set import check_driven, merge_twins_after_pass
from paramo.torch.table.gradients import accumulate
from paramo.torch.table.rows import Rows
from paramo.torch.tensor import transfer


def _add_gradients(groups: Sequence[Summed]) -> None:
    """Accumulates them for the tables' next step."""
    accumulate.add_groups(
        [([x.gradient.handle for x in tables], own) for tables, own in groups]
    )


def calls_of(node: Any) -> Sequence[Call | None]:
    """Returns the calls whose outputs have this node; most nodes have none."""
    return node.calls if node.name() == "_HandOverBackward" else ()


class Graph:
    """Gives a connection's outputs one summing node per backward pass."""

    def __init__(self) -> None:
        self._summed: Any = None  # the output of the current `_Sum`
        self._weights = SampleWeights()

    def attach(
        self, call: Call, values: Tensor, weights: Tensor | None
    ) -> Tensor:
        """Returns `values` as a function of the table and of `weights`."""
        if not call.has_graph:
            return values
        if weights is None or not weights.requires_grad:
            return self.attach_columns([call], values)
        # Separate nodes, so that autograd.grad can leave out either one.
        rows = self.attach_columns([call], stand_in(values))
        if self._weights.has_run:  # this releases what a pass has left
            self._weights = SampleWeights()
        return self._weights.attach(call, values, rows, weights)

    def attach_columns(self, calls: list[Call], values: Tensor) -> Tensor:
        """Takes the outputs of the calls, side by side in one tensor."""
        tables = [x.rows for x in calls]
        if True not in [x.gradient.handle.requires_grad for x in tables]:
            return values
        return self.attach_group(tables, calls, [values])[0]

    def attach_group(
        self, tables: list[Rows], calls: list[Any], values: Sequence[Tensor]
    ) -> Sequence[Tensor]:
        """Takes one output for each table. The caller may fill `calls` later,
        and may leave None for an output that it does not use."""
        summed = self._summed
        # A new node also releases what a failed backward pass has handed over.
        if summed is None or summed.grad_fn.has_run:
            leaf = torch.empty(0, device="cpu", requires_grad=True)
            summed = self._summed = _Sum.apply(leaf)
        weights = [x.gradient.handle for x in tables]
        results: Sequence[Tensor] = _HandOver.apply(
            (calls, values), summed, *weights
        )
        return results


class _HandOver(torch.autograd.Function):
    @staticmethod
    def forward(ctx: Any, given: Any, summed: Tensor, *_: Tensor) -> Any:
        ctx.calls, values = given
        ctx.handed = cast(Any, summed.grad_fn).handed
        ctx.set_materialize_grads(False)
        return tuple(values)

    @staticmethod
    @torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
    def backward(ctx: Any, *grads: Any) -> tuple[Tensor | None, ...]:
        calls: list[Call] = ctx.calls
        if len(grads) < len(calls) and grads[0] is not None:
            grads = grads[0].split_with_sizes([x.rows.dim for x in calls], 1)
        used = [
            i
            for i, grad in enumerate(grads)
            if grad is not None and calls[i].rows.gradient.handle.requires_grad
        ]
        results: list[Tensor | None] = [None] * len(calls)
        if private.is_plain_backward():
            check_driven([calls[i].rows for i in used])
            if twins := [x for i in used if (x := calls[i].rows).may_have_twin]:
                merge_twins_after_pass(twins[0].cluster)
            weights = [calls[i].rows.gradient.handle for i in used]
            returned = {used[i] for i in private.hooked(weights)}
            handed = ctx.handed.setdefault(private.backward_pass_id(), [])
            handed += [
                (calls[i].number, calls[i], grads[i])
                for i in used
                if i not in returned
            ]
        else:  # the caller wants the gradients of some weights
            nodes = ctx.next_functions[1:]
            returned = {i for i in used if private.is_wanted(nodes[i][0])}
        for i in sorted(returned, reverse=True):
            results[i] = _for_autograd(calls[i], grads[i])
        return None, None, *results


def _for_autograd(call: Call, grad: Tensor) -> Tensor | None:
    """Returns the gradient of the call's weight, unless its keys are hashed."""
    weight = call.rows.gradient.handle
    refuse_batched(call, grad)
    [summed] = pooling.sum_gradients([call], [grad])
    keys, sums = summed.gradient.keys(0), summed.gradient.member(0)
    if (result := weight.for_autograd(keys, sums)) is None:
        _add_gradients([summed])
    return result


class _Sum(torch.autograd.Function):
    """Its node holds the outputs' gradients by the number of their pass."""

    @staticmethod
    def forward(ctx: Any, leaf: Tensor) -> Tensor:
        ctx.handed = {}
        ctx.has_run = False
        ctx.set_materialize_grads(False)
        return leaf.clone()

    @staticmethod
    @torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
    def backward(ctx: Any, _: Any) -> None:
        ctx.has_run = True
        handed = sorted(ctx.handed.pop(private.backward_pass_id(), []))
        calls = [call for _, call, _ in handed]
        if torch.is_grad_enabled():  # create_graph=True
            for rows in {x.rows for x in calls}:
                inputs = [x for _, call, x in handed if call.rows is rows]
                rows.gradient.handle.expect_graph(inputs)
        if not calls:
            return
        with torch.no_grad(), transfer.between({x.stream for x in calls}):
            grads = [grad for _, _, grad in handed]
            _add_gradients(pooling.sum_gradients(calls, grads))
        on_device = [x for x in calls if x.tensors and not x.learns_weights]
        if on_device and not private.backward_keeps_graph():
            for call in on_device:
                call.release()
