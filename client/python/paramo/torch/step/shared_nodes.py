"""Keeps a shared autograd node from affecting a selective backward pass.

A pass is selective if it names its inputs, as `autograd.grad` does. Autograd
then runs and frees every node that leads to an input's node. If several tables
share that node, the pass also runs the layers of the other tables.

Tables therefore stop sharing nodes at the first selective pass that names a
table. A graph that already exists cannot be changed. A pass through such a
graph is refused if it would reach the output of a table that it does not name.
"""

from __future__ import annotations

import weakref
from collections.abc import Iterator, Sequence
from typing import Any

import torch
from torch import Tensor
from torch.autograd.graph import GradientEdge, get_gradient_edge

from paramo.errors import FailedPrecondition
from paramo.torch import private
from paramo.torch.step.output import calls_of
from paramo.torch.table.rows import Rows, all_rows, by_handle
from paramo.torch.tensor import retained
from paramo.torch.tensor.deferred import Deferred
from paramo.torch.tensor.patching import once

_Edge = tuple[Any, int]  # a node, and the index of one of its outputs
_LEAF: _Edge = None, 0  # stands for the edge of any leaf tensor

# Backward passes belong to the process, and so does this state.
_separate: weakref.WeakSet[Rows] = weakref.WeakSet()
_shared: set[weakref.ref[Any]] = set()


def may_share(rows: Rows) -> bool:
    """Returns whether this table's next output may share its node."""
    _watch_passes()
    return rows not in _separate


def add(outputs: Sequence[Any]) -> None:
    """Registers the outputs of one node."""
    _shared.add(weakref.ref(outputs[0].grad_fn, _shared.discard))
    for output in outputs:
        output._shares_node = True


@once
def _watch_passes() -> None:
    private.wrap_backward(private.run_uncompiled(_run_pass))


def _run_pass(
    run: Any,
    roots: Any,
    grads: Any,
    keeps_graph: bool,
    creates_graph: bool,
    inputs: Any,
    *args: Any,
    **kwargs: Any,
) -> Any:
    if inputs:
        _inspect_selection(roots, inputs)
        if kwargs.get("accumulate_grad"):
            inputs = _retain_outputs(inputs)
    if retained.outputs:
        retained.renew_hooks()
    return run(
        roots, grads, keeps_graph, creates_graph, inputs, *args, **kwargs
    )


@torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
def _inspect_selection(roots: Sequence[Any], inputs: Sequence[Any]) -> None:
    """Ends the sharing if the pass names a table. Raises if the pass would
    compute a gradient that separate modules would not compute."""
    edges = set(map(_edge, inputs)) - {_LEAF}
    leaves = {id(x) for x in inputs} | {_leaf_id(x) for x, _ in edges}
    by_weight = {rows for x in leaves if (rows := by_handle.get(x))}
    by_output = {x.rows for node, _ in edges for x in calls_of(node) if x}
    if not (clusters := {rows.cluster for rows in by_weight | by_output}):
        return
    _separate.update(x for x in all_rows() if x.cluster in clusters)
    unselected: set[_Edge] = set()
    for ref in list(_shared):
        if (node := ref()) is not None:
            unselected |= _unselected_outputs(node, by_weight, edges)
    if unselected and not unselected.isdisjoint(_edges_below(roots)):
        raise FailedPrecondition(
            "this backward pass selects only some of the tables whose "
            "deferred lookups share an autograd node",
            action="compute gradients",
            hint="pass defer=False to paramo.torch.distribute",
        )


def _unselected_outputs(
    node: Any, by_weight: set[Rows], edges: set[_Edge]
) -> set[_Edge]:
    """Returns the outputs that autograd would differentiate only because they
    share `node` with a selected weight or output."""
    called = {(node, i): x.rows for i, x in enumerate(calls_of(node)) if x}
    # The node also leads to the weights of expected calls that never came.
    tables = {by_handle.get(_leaf_id(x)) for x, _ in node.next_functions}
    if not by_weight.isdisjoint(tables):
        # Selecting the output instead of the weight does not suffice, because
        # `autograd.grad` omits the effect of an input's hooks if its node runs.
        return {edge for edge, rows in called.items() if rows not in by_weight}
    return set() if edges.isdisjoint(called) else called.keys() - edges


@torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
def _retain_outputs(inputs: Sequence[Any]) -> tuple[Any, ...]:
    """Keeps autograd from calling its own `retain_grad`; see `retained`."""
    results = list(inputs)
    for index, tensor in enumerate(inputs):
        if type(tensor) is Deferred and tensor._shares_node and tensor.grad_fn:
            tensor.retain_grad()
            results[index] = get_gradient_edge(tensor)
    return tuple(results)


def _edge(value: Any) -> _Edge:
    """Returns the edge of a pass's root or input."""
    if isinstance(value, GradientEdge):
        return value.node, value.output_nr
    if isinstance(value, Tensor) and value.grad_fn is not None:
        return value.grad_fn, value.output_nr
    return _LEAF


def _leaf_id(node: Any) -> int:
    """Returns the id of the tensor whose gradient a node accumulates, or 0."""
    is_leaf = hasattr(node, "variable") and not node.next_functions
    return id(node.variable) if is_leaf else 0


def _edges_below(roots: Sequence[Any]) -> Iterator[_Edge]:
    """Yields the edges of a pass's roots, and all edges that follow them."""
    seen = {None}
    stack = list(map(_edge, roots))
    while stack:
        yield (edge := stack.pop())
        if (node := edge[0]) not in seen:
            seen.add(node)
            stack += node.next_functions
