"""Lets an unwrapped PyTorch optimizer drive embeddings, also beside DDP."""

import functools
import weakref
from typing import Any

import torch
from torch.optim.optimizer import Optimizer, register_optimizer_step_pre_hook

from paramo.cluster import Cluster
from paramo.torch import peers
from paramo.torch.gradient import Sparse
from paramo.torch.messages import invalid, warn
from paramo.torch.optimizer import DistributedOptimizer
from paramo.torch.rows import Rows, all_rows, by_handle
from paramo.torch.translate import Group

# Gradients that are hidden from an optimizer while it steps.
_hidden: weakref.WeakKeyDictionary[Optimizer, dict[Rows, Sparse | None]] = (
    weakref.WeakKeyDictionary())


@functools.cache
def install_hooks() -> None:
    register_optimizer_step_pre_hook(_surround_step)


def _surround_step(optimizer: Any, *_: Any) -> None:
    """Makes `_before_step` the last pre-hook and `_after_step` the first
    post-hook, so that the program's hooks see the row gradients."""
    optimizer._optimizer_step_pre_hooks[__name__] = _before_step
    optimizer._optimizer_step_pre_hooks.move_to_end(__name__)
    optimizer._optimizer_step_post_hooks[__name__] = _after_step
    optimizer._optimizer_step_post_hooks.move_to_end(__name__, last=False)


@torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
def _before_step(optimizer: Optimizer, args: Any, kwargs: Any) -> Any:
    if isinstance(optimizer, DistributedOptimizer):
        return None
    tables = {rows: group for group in optimizer.param_groups
              for parameter in group["params"]
              if (rows := by_handle.get(id(parameter)))}
    for rows, group in tables.items():
        rows.bind(optimizer, group)
        if rows.owner() is None and not rows.pushes_in_backward:
            rows.owner = weakref.ref(optimizer)
            if rows.source().slots:
                optimizer.register_state_dict_pre_hook(lambda _: warn(
                    "this state_dict omits the embeddings' moments; pass "
                    "snapshots=URL to save them with the module"))
    for rows in all_rows():
        if (rows.has_own_rule and rows.owner() is None
                and not rows.pushes_in_backward and rows.gradient.get()):
            tables[rows] = optimizer.param_groups[0]
            rows.bind(optimizer, tables[rows])
    closure = args[1] if len(args) > 1 else kwargs.get("closure")
    if not tables or closure is None:
        _push(optimizer, tables)
        return None
    _hidden.pop(optimizer, None)

    def evaluate() -> Any:
        if optimizer in _hidden:
            raise invalid("the optimizer evaluates its closure repeatedly",
                          "give the embeddings a separate optimizer")
        loss = closure()
        _push(optimizer, tables)
        return loss

    return args[:1], {**kwargs, "closure": evaluate}


def _push(optimizer: Optimizer, tables: dict[Rows, Group]) -> None:
    # GradScaler leaves unscaling and skipping to a fused optimizer.
    scale = getattr(optimizer, "grad_scale", None)
    parts: dict[Cluster, list[Any]] = {}
    hidden = _hidden[optimizer] = {}
    for rows, group in tables.items():
        held = rows.gradient.get()
        if held and not getattr(optimizer, "found_inf", False):
            if scale is not None:
                held[1].div_(float(scale))
            parts.setdefault(rows.cluster, []).extend(
                rows.push_parts(optimizer, group))
        if rows.owner() is not None:
            hidden[rows] = held
        rows.gradient.set(None)
    for cluster, request in parts.items():
        if peers.uses_ddp(cluster):
            peers.once(cluster, functools.partial(cluster._push, request, None))
        else:
            cluster._push(request, None)


@torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
def _after_step(optimizer: Optimizer, *_: Any) -> None:
    for rows, gradient in _hidden.pop(optimizer, {}).items():
        rows.gradient.set(gradient)
