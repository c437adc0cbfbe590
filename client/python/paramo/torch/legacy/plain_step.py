"""Lets an unwrapped PyTorch optimizer drive embeddings, also beside DDP.

This needs a hook on all optimizers of the process. It exists once the program
has built a `paramo.torch.Embedding` itself, or has given the weight of a
converted table to a further optimizer without wrapping that.
"""

import functools
import weakref
from collections.abc import Iterable
from typing import Any

import torch
from torch.optim.optimizer import Optimizer, register_optimizer_step_pre_hook
from torch.utils.hooks import RemovableHandle

from paramo.cluster import Cluster
from paramo.internal import Link
from paramo.torch.messages import KEEP_DENSE, invalid, warn
from paramo.torch.private import POST_HOOKS, PRE_HOOKS
from paramo.torch.step.push_plan import PushPlan
from paramo.torch.table import binding, gradient, moments, translate
from paramo.torch.table.rows import Rows, all_rows, by_handle
from paramo.torch.table.translate import Group
from paramo.torch.team import team_of, uses_ddp

# Gradients that are hidden from an optimizer while it steps.
_hidden: weakref.WeakKeyDictionary[Optimizer, dict[Rows, Any]] = (
    weakref.WeakKeyDictionary()
)
# The tables that each optimizer has stepped.
_stepped: weakref.WeakKeyDictionary[Optimizer, weakref.WeakSet[Rows]] = (
    weakref.WeakKeyDictionary()
)
_expected: weakref.WeakSet[Rows] = weakref.WeakSet()
_hooks: list[RemovableHandle] = []


def expect(rows: Rows) -> None:
    """Installs the hook, because an unwrapped optimizer may step this table."""
    _expected.add(rows)
    if not _hooks:
        _hooks.append(register_optimizer_step_pre_hook(_surround_step))


def release(tables: Iterable[Rows]) -> None:
    """Undoes `expect` for converted tables whose new optimizer was wrapped."""
    for rows in tables:
        if rows.spec.is_bounded:
            _expected.discard(rows)
    while _hooks and not _expected:
        _hooks.pop().remove()


def join_step(optimizer: Optimizer, args: Any, kwargs: Any) -> Any:
    """A pre-hook that lets one optimizer step tables without the global one."""
    if _before_step in getattr(optimizer, PRE_HOOKS).values():
        return None
    _follow_step(optimizer)
    return _before_step(optimizer, args, kwargs)


def _surround_step(optimizer: Any, *_: Any) -> None:
    """Makes `_before_step` the last pre-hook and `_after_step` the first
    post-hook, so that the program's hooks see the row gradients."""
    getattr(optimizer, PRE_HOOKS)[__name__] = _before_step
    getattr(optimizer, PRE_HOOKS).move_to_end(__name__)
    _follow_step(optimizer)


@torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
def _follow_step(optimizer: Any) -> None:
    getattr(optimizer, POST_HOOKS)[__name__] = _after_step
    getattr(optimizer, POST_HOOKS).move_to_end(__name__, last=False)


@torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
def _before_step(optimizer: Optimizer, args: Any, kwargs: Any) -> Any:
    if isinstance(getattr(optimizer, "optimizer", None), Optimizer):
        return None  # a wrapper, such as DistributedOptimizer
    tables = {
        rows: group
        for group in optimizer.param_groups
        for parameter in group["params"]
        if (rows := by_handle.get(id(parameter)))
    }
    closure = args[1] if len(args) > 1 else kwargs.get("closure")
    for rows, group in tables.items():
        if closure is not None and not callable(closure):
            raise invalid(
                f"{type(optimizer).__name__} holds {rows.name}, but the "
                "argument of its step() is not a closure",
                f"give that optimizer only dense parameters. {KEEP_DENSE}",
            )
        if team_of(rows.cluster).is_exclusive:
            raise invalid(
                f"another optimizer than that of distribute steps {rows.name}",
                "use the optimizer that distribute has returned; a Trainer "
                "takes it as optimizers=(optimizer, scheduler)",
            )
        binding.bind(optimizer, {rows: group})
        if rows not in _stepped.setdefault(optimizer, weakref.WeakSet()):
            _take_over(rows, optimizer, group)
            _stepped[optimizer].add(rows)
        if rows.owner() is None and not rows.spec.pushes_in_backward:
            rows.drive(weakref.ref(optimizer), None)
            if rows.source().slots:
                optimizer.register_state_dict_pre_hook(
                    lambda _: warn(
                        "this state_dict omits the embeddings' moments; pass "
                        "snapshots=URL to save them with the module"
                    )
                )
    for rows in all_rows():
        if (
            rows.pusher.has_own_rule
            and rows.owner() is None
            and not rows.spec.pushes_in_backward
            and rows.gradient.get()
        ):
            tables[rows] = optimizer.param_groups[0]
            binding.bind(optimizer, {rows: tables[rows]})
    if not tables or closure is None:
        _push(optimizer, tables)
        return None
    _hidden.pop(optimizer, None)

    def evaluate() -> Any:
        if optimizer in _hidden:
            raise invalid(
                "the optimizer evaluates its closure repeatedly",
                "give the embeddings a separate optimizer",
            )
        loss = closure()
        _push(optimizer, tables)
        return loss

    return args[:1], {**kwargs, "closure": evaluate}


def _take_over(rows: Rows, optimizer: Optimizer, group: Group) -> None:
    """Gives a new optimizer the fresh moments that it has in PyTorch."""
    state = optimizer.state
    rule = rows.pusher.rule
    if (
        rule is None
        or rows.pusher.has_own_rule
        or not rows.source().slots
        or not rows.checks.has_other_state(state.get(rows.gradient.handle))
        or any(
            x.get("step") or x.get("momentum_buffer") is not None
            for x in state.values()
        )
    ):
        return
    # This raises if the rule differs, before the moments are lost.
    translate.lr_scale(rule, translate.rule_of(optimizer, group), group)
    warn(
        f"{rows.name} keeps its moments on the servers, so this new optimizer "
        "resets them for all workers. To keep them, change the param_groups "
        "of the earlier optimizer instead"
    )
    team_of(rows.cluster).assign(lambda: moments.clear(rows))
    rows.pusher.step_count.forget()
    rows.checks.moments_loaded()


def _push(optimizer: Optimizer, tables: dict[Rows, Group]) -> None:
    # GradScaler leaves unscaling and skipping to a fused optimizer.
    scale = getattr(optimizer, "grad_scale", None)
    shares: dict[Cluster, dict[Rows, Group]] = {}
    if tables and not getattr(optimizer, "found_inf", False):
        factor = None if scale is None else float(scale)
        grads = gradient.get_all([rows.gradient for rows in tables])
        for (rows, group), held in zip(tables.items(), grads, strict=True):
            # SparseAdam also counts a step whose gradient has no rows.
            if held or (
                rows.pusher.has_sparse_adam
                and rows.gradient.handle.unsent_gradient()
            ):
                shares.setdefault(rows.cluster, {})[rows] = group
                if held and factor is not None:
                    held[1].div_(factor)
    parts = {
        cluster: PushPlan(optimizer, share).parts()
        for cluster, share in shares.items()
    }
    hidden = _hidden[optimizer] = {}
    for rows in tables:
        taken = rows.gradient.handle.take_gradient()
        if rows.owner() is not None:
            hidden[rows] = taken
    for cluster, request in parts.items():
        push = functools.partial(Link(cluster).push, request)
        if uses_ddp(cluster):
            team_of(cluster).once(push)
        else:
            push()


@torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
def _after_step(optimizer: Optimizer, *_: Any) -> None:
    for rows, taken in _hidden.pop(optimizer, {}).items():
        rows.gradient.handle.restore_gradient(taken)
