"""Keeps a shared autograd node from affecting a selective backward pass.

A pass is selective if it names its inputs, as `autograd.grad` does. Autograd
then runs and frees every node that leads to an input's node. If several tables
share that node, the pass also runs the layers of the other tables.

Tables therefore stop sharing nodes at the first selective pass that names a
table. A graph that already exists cannot be changed. A pass through such a
graph sends only zeros through the other layers, and does not free the graph.
"""

from __future__ import annotations

import functools
import weakref
from collections.abc import Iterator, Sequence
from itertools import compress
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
    selection = _Selection(bool(kwargs.get("accumulate_grad")))
    if inputs:
        roots, grads = selection.isolate(roots, grads, inputs)
        if selection.accumulates:
            inputs = _retain_outputs(inputs)
    if retained.outputs:
        retained.renew_hooks(selection.masked)
    try:
        keeps_graph = keeps_graph or selection.is_wider
        results = run(
            roots, grads, keeps_graph, creates_graph, inputs, *args, **kwargs
        )
    except RuntimeError as error:
        may_be_cause = selection.is_wider and type(error) is RuntimeError
        if not may_be_cause or "allow_unused" in str(error):
            raise
        raise FailedPrecondition(
            "this backward pass selects some tables, but also had to run the "
            f"layers of other tables, and has failed: {error}",
            action="compute gradients",
            hint="pass defer=False to paramo.torch.distribute",
        ) from error
    finally:
        for hook in selection.hooks:
            hook.remove()
    if not selection.captured:
        return results
    return tuple(map(selection.captured.get, map(_edge, inputs), results))


@torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
def _retain_outputs(inputs: Sequence[Any]) -> tuple[Any, ...]:
    """Keeps autograd from calling its own `retain_grad`; see `retained`."""
    results = list(inputs)
    for index, tensor in enumerate(inputs):
        if type(tensor) is Deferred and tensor._shares_node and tensor.grad_fn:
            tensor.retain_grad()
            results[index] = get_gradient_edge(tensor)
    return tuple(results)


class _Selection:
    """Gives one backward pass the results that separate modules would give.

    Attributes:
        accumulates: the pass is a `backward`, and not an `autograd.grad`.
        is_wider: the pass runs more nodes than with separate modules.
        masked: the nodes that the pass gives only gradients of zero.
        hooks: the caller removes these hooks after the pass.
        captured: gradients that replace the results of `autograd.grad`.
    """

    @torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
    def __init__(self, accumulates: bool) -> None:
        self.accumulates = accumulates
        self.is_wider = False
        self.masked: set[Any] = set()
        self.hooks: list[Any] = []
        self.captured: dict[_Edge, Tensor] = {}

    @torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
    def isolate(self, roots: Any, grads: Any, inputs: Any) -> tuple[Any, ...]:
        """Returns the roots that the pass needs, and their gradients."""
        edges = set(map(_edge, inputs)) - {_LEAF}
        leaves = {id(x) for x in inputs} | {_leaf_id(x) for x, _ in edges}
        leaves.discard(0)
        tables = [rows for x in leaves if (rows := by_handle.get(x))]
        tables += [x.rows for node, _ in edges for x in calls_of(node) if x]
        if clusters := {rows.cluster for rows in tables}:
            _separate.update(x for x in all_rows() if x.cluster in clusters)
        if not (clusters and _shared):
            return roots, grads
        are_needed = self._mask_graph(list(map(_edge, roots)), edges, leaves)
        if not any(are_needed):  # autograd refuses a pass without roots
            return roots, grads
        return tuple(tuple(compress(x, are_needed)) for x in (roots, grads))

    def _mask_graph(
        self, roots: list[_Edge], inputs: set[_Edge], leaves: set[int]
    ) -> list[bool]:
        """Masks the gradients that separate modules would not compute. Returns
        whether each root leads to an input."""
        shared = {ref() for ref in list(_shared)}
        # Separate modules would reach only the `needed` nodes, and the `edges`
        # of shared nodes. This pass also reaches the other `reached` nodes.
        reached = {node for node, _ in inputs}
        needed = reached - shared
        edges = set(inputs)
        for node in _children_first([node for node, _ in roots]):
            following = node.next_functions
            if _leaf_id(node) in leaves:
                reached.add(node)
                needed.add(node)
            if not any(child in reached for child, _ in following):
                continue
            reached.add(node)
            if node in shared:
                weights = enumerate(following[1:])
                used = {(node, i) for i, (x, _) in weights if x in needed}
                edges |= used
                self._capture(node, inputs - used)
                continue
            masked = {}
            must_run = self.accumulates and node in needed
            for index, edge in enumerate(following):
                if edge[0] in needed or edge in edges:
                    must_run = True
                elif edge[0] in reached:
                    masked[index] = edge[0] in shared
            if masked:
                hook = functools.partial(_mask, masked)
                self.hooks.append(node.register_hook(hook))
            if must_run:
                needed.add(node)
            else:
                self.is_wider = True
                self._capture(node, inputs)
        self.masked = reached - needed - shared
        return [x == _LEAF or x[0] in needed or x in edges for x in roots]

    def _capture(self, node: Any, inputs: set[_Edge]) -> None:
        """Records the gradients of the node's `inputs` after their hooks.

        The result of `autograd.grad` includes the effect of an input's hooks
        only if the input's node does not run.
        """
        own = [edge for edge in inputs if edge[0] is node]

        def record(grads: Any) -> None:
            found = ((edge, grads[edge[1]]) for edge in own)
            self.captured.update(x for x in found if x[1] is not None)

        if own and not self.accumulates:
            self.hooks.append(node.register_prehook(record))


def _mask(masked: dict[int, bool], grads: Any, _: Any) -> tuple[Any, ...]:
    """Gives None to a table's output, whose hooks then do not run. Other
    tensors get zeros, because the program's hooks may fail on None."""
    results = list(grads)
    for index, is_output in masked.items():
        if (grad := grads[index]) is not None:
            results[index] = None if is_output else torch.zeros_like(grad)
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
    is_leaf = not node.next_functions and hasattr(node, "variable")
    return id(node.variable) if is_leaf else 0


def _children_first(roots: Sequence[Any]) -> Iterator[Any]:
    """Yields each node of a graph after all the nodes that it leads to."""
    seen = {None}
    stack = [(node, False) for node in roots]
    while stack:
        node, is_expanded = stack.pop()
        if is_expanded:
            yield node
        elif node not in seen:
            seen.add(node)
            stack.append((node, True))
            stack += [(child, False) for child, _ in node.next_functions]
