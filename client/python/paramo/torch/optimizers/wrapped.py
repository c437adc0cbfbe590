"""Keeps a wrapped optimizer's own methods consistent with its wrapper."""

import functools
import weakref
from collections.abc import Callable
from typing import Any

from torch.optim import Optimizer

from paramo.torch.messages import invalid
from paramo.torch.private import POST_HOOKS, PRE_HOOKS
from paramo.torch.step.table_set import TableSet
from paramo.torch.table.rows import by_handle

_RESULT = "_paramo_result"  # of a step whose post-hooks are running


def link(wrapper: Any, tables: TableSet) -> None:
    """Installs hooks on `wrapper.optimizer`, and shares its step hooks.

    Its loads leave out the tables that the wrapper added to the first group, so
    that the groups have the sizes that the program gave them.
    """
    inner = wrapper.optimizer
    refs = (weakref.ref(wrapper), weakref.ref(tables))
    is_open = True  # also if the program has dropped the wrapper

    def hide_tables(*_: Any) -> None:
        if held := refs[1]():
            inner.param_groups[0]["params"] = held.given(inner.param_groups[0])

    def show_tables(*_: Any) -> None:
        if outer := refs[0]():
            outer.param_groups = inner.param_groups  # a load replaces them
        if held := refs[1]():
            held.list_adopted()

    def refuse_own_step(optimizer: Optimizer, *_: Any) -> None:
        if not hasattr(optimizer, "optimizer"):  # the wrapper shares this hook
            _check_own(optimizer, "step", is_open)

    def note_close() -> None:
        nonlocal is_open
        is_open = False

    wrapper._paramo_run.cleanup.callback(note_close)
    inner.register_state_dict_pre_hook(
        lambda optimizer: _check_own(optimizer, "state_dict", is_open)
    )
    inner.register_load_state_dict_pre_hook(hide_tables)
    inner.register_load_state_dict_post_hook(show_tables)
    inner.register_step_pre_hook(refuse_own_step)
    for hooks in (PRE_HOOKS, POST_HOOKS):
        setattr(wrapper, hooks, getattr(inner, hooks))


def with_hooks(step: Callable[..., Any]) -> Callable[..., Any]:
    """Runs the step hooks around a wrapper's `step`, as PyTorch does.

    The servers cannot undo a step, so the run defers the error of a post-hook.
    """

    @Optimizer.profile_hook_step
    def record(wrapper: Any, *args: Any, **kwargs: Any) -> Any:
        result = vars(wrapper)[_RESULT] = step(wrapper, *args, **kwargs)
        return result

    @functools.wraps(step)
    def hooked(wrapper: Any, *args: Any, **kwargs: Any) -> Any:
        own = vars(wrapper)
        try:
            return record(wrapper, *args, **kwargs)
        except Exception as error:
            if _RESULT in own and wrapper._paramo_run.defer_hook_error(error):
                return own[_RESULT]
            raise
        finally:
            own.pop(_RESULT, None)

    return hooked


def _check_own(optimizer: Optimizer, method: str, is_open: bool) -> None:
    """After `close`, only an optimizer without tables may train on locally."""
    held = (p for group in optimizer.param_groups for p in group["params"])
    if is_open or any(id(p) in by_handle for p in held):
        raise invalid(
            f"this optimizer was wrapped, and its own {method}() does not "
            "reach the cluster's model",
            f"call {method}() on the optimizer that distribute has returned, "
            "while that optimizer is open",
        )
