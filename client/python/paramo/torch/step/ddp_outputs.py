"""Makes each rank join DDP's all-reduce under `find_unused_parameters`.

DDP starts its all-reduce when the backward pass reaches one of its parameters,
and a table is not among those. A rank's loss may depend on only tables, or on
only some fields of a dataclass, and the other ranks would then wait forever.
"""

from __future__ import annotations

import functools
import weakref
from collections.abc import Callable, Iterator, MutableMapping
from typing import Any

import torch
from torch import Tensor, nn

from paramo.torch import private
from paramo.torch.messages import needs_distribute
from paramo.torch.table.rows import Rows, by_handle
from paramo.torch.tensor.patching import once

_Lister = Callable[[nn.Module], list[Rows]]
# Of the last forward pass of each wrapper.
_reductions: MutableMapping[Any, _Reduction] = weakref.WeakKeyDictionary()


@once
def watch(tables_in: _Lister) -> None:
    """Affects each wrapper in which `tables_in` finds a table."""
    private.watch_ddp_outputs(functools.partial(_reach_collectives, tables_in))


@torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
def _reach_collectives(tables_in: _Lister, wrapper: Any, output: Any) -> None:
    leaves = private.tree_leaves(output)
    nodes = {x.grad_fn for x in private.ddp_tensors(leaves) if x.grad_fn}
    if nodes and (earlier := _reductions.pop(wrapper, None)):
        earlier.close()
    tables = [x for x in tables_in(wrapper) if x.gradient.handle.requires_grad]
    if not (nodes and tables):
        return
    hook = functools.partial(_in_backward, weakref.ref(wrapper))
    for node in nodes:
        node.register_prehook(hook)
    listed = getattr(wrapper, private.DDP_REDUCED)
    reduced = [x for x in listed if x.requires_grad]
    if any(id(x) in by_handle for x in reduced):
        raise needs_distribute("DistributedDataParallel holds a table")
    searches = wrapper.require_backward_grad_sync and not wrapper.static_graph
    # DDP leads a pass from any leaf of a pytree to all the other leaves.
    joined = {x.grad_fn for x in leaves if isinstance(x, Tensor)}
    is_whole = len(nodes) == 1 or nodes <= joined
    found = _edges_to(nodes, set(reduced))
    if reduced and searches and not (is_whole and any(found)):
        _reductions[wrapper] = _Reduction(wrapper, list(found), reduced[0])


def _in_backward(ref: Callable[[], Any], _: Any) -> None:
    if private.is_plain_backward() and (wrapper := ref()) in _reductions:
        private.after_backward(_reductions[wrapper].finish)


def _edges_to(nodes: set[Any], parameters: set[Tensor]) -> Iterator[Any]:
    """Yields each node that uses a parameter, and that parameter's node."""
    level = nodes
    seen = {None}
    while level := level - seen:
        edges = [(x, child) for x in level for child, _ in x.next_functions]
        for node, child in edges:
            if getattr(child, "variable", None) in parameters:
                yield node, child
        seen |= level
        level = {child for _, child in edges}


class _Reduction:
    """Completes DDP's all-reduce after a pass that has left out parameters.

    A common node behind all outputs would do that too, but would break a pass
    for each output, and the gradient of one output with respect to another.
    """

    def __init__(self, ddp: Any, edges: list[Any], spare: Tensor) -> None:
        """DDP waits for the `edges`. Without any, `spare` starts it."""
        self._ddp = weakref.proxy(ddp)
        self._all = {x.variable for _, x in edges} or {spare}
        self._missing = set(self._all)
        self._is_awaited = bool(edges)
        self._is_due = True
        self._hooks = [x.register_prehook(self._repeat) for x, _ in edges] + [
            x.register_prehook(functools.partial(self._note, x.variable))
            for _, x in edges
        ]

    def finish(self) -> None:
        parameters = self._missing if self._is_awaited else self._all
        if not (self._is_due and parameters):
            return
        missing = self._missing
        self._missing = set()  # hides the pass below
        with torch.enable_grad():
            root = _Reach.apply(*parameters)
        if not self._is_awaited:
            self._ddp.reducer.prepare_for_backward([root])
        root.backward()
        self._missing = missing
        self._is_awaited = False
        self._is_due = False

    def close(self) -> None:
        for hook in self._hooks:
            hook.remove()

    def _repeat(self, _: Any) -> None:
        """Reduces again if a further pass reaches a new parameter."""
        if not self._is_awaited:
            private.after_backward(self.finish)

    def _note(self, parameter: Tensor, _: Any) -> None:
        self._is_due |= parameter in self._missing
        self._missing.discard(parameter)


class _Reach(torch.autograd.Function):
    """Gives the parameters no gradient, so DDP still counts them as unused."""

    @staticmethod
    def forward(ctx: Any, *parameters: Tensor) -> Tensor:
        return parameters[0].new_zeros((), dtype=torch.float32)

    @staticmethod
    def backward(ctx: Any, _: Any) -> tuple[None, ...]:
        return (None,) * len(ctx.needs_input_grad)
