"""Keeps a wrapped optimizer's own methods consistent with its wrapper."""

import weakref
from typing import Any

from torch import nn
from torch.optim import Optimizer

from paramo.torch.legacy import plain_step
from paramo.torch.messages import warn
from paramo.torch.table import selection


def link(wrapper: Any) -> None:
    """Installs hooks on `wrapper.optimizer`, and shares its step hooks.

    Its checkpoints leave out the tables that the wrapper added to the first
    group, so that they have the sizes that the program gave to the groups.
    """
    inner, ref = wrapper.optimizer, weakref.ref(wrapper)

    def hide_tables(*_: Any) -> None:
        if outer := ref():
            outer.param_groups[0]["params"] = outer._tables.given(
                outer.param_groups[0])

    def show_tables(*_: Any) -> None:
        if outer := ref():
            outer.param_groups = inner.param_groups  # a load replaces them
            outer._tables.list_adopted()

    inner.register_state_dict_pre_hook(lambda _: warn(
        "the moments are on the servers; call state_dict on the "
        "DistributedOptimizer"))
    inner.register_state_dict_pre_hook(hide_tables)
    inner.register_state_dict_post_hook(show_tables)
    inner.register_load_state_dict_pre_hook(hide_tables)
    inner.register_load_state_dict_post_hook(show_tables)
    inner.register_step_pre_hook(_before_local_step)
    plain_step.release(wrapper._tables.groups())
    wrapper._optimizer_step_pre_hooks = inner._optimizer_step_pre_hooks
    wrapper._optimizer_step_post_hooks = inner._optimizer_step_post_hooks


class _AfterLoad:
    """A module's hook, which does nothing in a copy of the module."""

    def __init__(self, wrapper: Any = None) -> None:
        self._wrapper = wrapper and weakref.ref(wrapper)

    def __call__(self, *_: Any) -> None:
        if wrapper := self._wrapper and self._wrapper():
            wrapper._after_load()

    def __reduce__(self) -> Any:
        return _AfterLoad, ()


def follow_loads(wrapper: Any, model: nn.Module) -> None:
    """Makes the cluster's dense layers follow its tables at each load."""
    if wrapper._tables.converted:
        for path, name in selection.plain_names(model).items():
            if not name:
                model.get_submodule(path).register_load_state_dict_post_hook(
                    _AfterLoad(wrapper))


def _before_local_step(optimizer: Optimizer, args: Any, kwargs: Any) -> Any:
    if hasattr(optimizer, "optimizer"):  # the wrapper shares this hook
        return None
    warn("this optimizer was wrapped, and its own step() uses neither the "
         "servers' moments nor the other workers' gradients; call step() "
         "on the DistributedOptimizer")
    return plain_step.join_step(optimizer, args, kwargs)
