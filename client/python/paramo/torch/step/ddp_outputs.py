"""Makes each rank join all collectives under DDP's `find_unused_parameters`.

DDP starts its all-reduce when the backward pass reaches one of its parameters,
and `averaging` starts when the pass reaches a table. A rank's output may depend
on only one of the two, and the other ranks would then wait forever.
"""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Callable, Iterable
from typing import Any

import torch
from torch import Tensor, nn

from paramo.torch import private
from paramo.torch.step import averaging
from paramo.torch.table.rows import Rows, by_handle

_Lister = Callable[[nn.Module], list[Rows]]


@functools.cache
def watch(tables_in: _Lister) -> None:
    """Affects each wrapper in which `tables_in` finds a table."""
    private.map_ddp_outputs(functools.partial(_reach_collectives, tables_in))


@torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
def _reach_collectives(tables_in: _Lister, wrapper: Any, output: Any) -> Any:
    tensors = private.ddp_tensors(private.tree_leaves(output))
    nodes = {x.grad_fn for x in tensors if x.grad_fn}
    tables = [x for x in tables_in(wrapper) if x.gradient.handle.requires_grad]
    if not (nodes and tables):
        return output
    for node in nodes:
        node.register_prehook(functools.partial(_average, tables))
    listed = getattr(wrapper, private.DDP_REDUCED)
    trained = {p for p in listed if p.requires_grad and id(p) not in by_handle}
    reduced = [p for p in wrapper.parameters() if p in trained]  # no stand-in
    if not reduced or _leads_to(nodes, trained):
        return output
    return _link_all(reduced[0], output)


def _average(tables: list[Rows], _: Any) -> None:
    for rows in tables if private.is_plain_backward() else ():
        if not rows.spec.pushes_in_backward:
            averaging.after_backward([rows])


def _leads_to(nodes: Iterable[Any], parameters: set[Tensor]) -> bool:
    level, seen = set(nodes), {None}
    while level := level - seen:
        if any(getattr(x, "variable", None) in parameters for x in level):
            return True
        seen |= level
        level = {child for x in level for child, _ in x.next_functions}
    return False


def _link_all(parameter: Tensor, output: Any) -> Any:
    """Also enters the containers that DDP searches but that are no pytrees."""

    def link(value: Any) -> Any:
        if not any(x.grad_fn for x in private.ddp_tensors(value)):
            return value
        if isinstance(value, Tensor):
            return _Link.apply(value, parameter)
        if isinstance(value, list | tuple):
            return type(value)(_link_all(parameter, list(value)))
        if isinstance(value, dict):
            for key, item in list(value.items()):
                value[key] = _link_all(parameter, item)
            return value
        for field in dataclasses.fields(value):  # the class may be frozen
            item = _link_all(parameter, getattr(value, field.name))
            object.__setattr__(value, field.name, item)
        return value

    return private.tree_map_only(object, link, output)


class _Link(torch.autograd.Function):
    """Gives the parameter no gradient, so DDP still counts it as unused."""

    @staticmethod
    def forward(ctx: Any, output: Tensor, _parameter: Tensor) -> Tensor:
        ctx.set_materialize_grads(False)
        return output.clone()

    @staticmethod
    def backward(ctx: Any, grad: Any) -> tuple[Any, None]:
        return grad, None
