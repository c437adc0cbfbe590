"""Stores the sharded tensors of a `state=` object whole.

The cluster and a distributed checkpoint keep only one rank's copy of such an
object. If it has sharded tensors, all their ranks must make these calls.
"""

from __future__ import annotations

from typing import Any

from torch import Tensor
from torch.optim import Optimizer

from paramo.torch import private
from paramo.torch.tensor import sharded


def gather(state: Any) -> Any:
    """Returns the result of a `state_dict` with all values of each tensor."""
    if not any(map(sharded.is_sharded, private.tree_leaves(state))):
        return state
    return private.tree_map_only(Tensor, sharded.whole, state)


def load(extra: Any, state: Any) -> None:
    """Loads a state, with each tensor sharded as `extra` holds it."""
    if sharded.is_in_use():
        _shard(state, _template(extra, state))
    extra.load_state_dict(state)


def _template(extra: Any, state: Any) -> Any:
    """An optimizer has no moments before its first step."""
    if not (isinstance(extra, Optimizer) and "param_groups" in state):
        return extra.state_dict()
    keys = (x for group in state["param_groups"] for x in group["params"])
    own = (x for group in extra.param_groups for x in group["params"])
    moments = {
        key: dict.fromkeys(state["state"].get(key, ()), parameter)
        for key, parameter in zip(keys, own, strict=False)
    }
    return {"state": moments}


def _shard(state: Any, template: Any) -> Any:
    """Returns `state`, and changes its dicts in place."""
    if isinstance(state, dict) and isinstance(template, dict):
        for key, value in state.items():
            state[key] = _shard(value, template.get(key))
    elif type(state) in (list, tuple) and type(template) is type(state):
        if len(state) == len(template):
            return type(state)(map(_shard, state, template))
    elif type(state) is Tensor and sharded.is_sharded(template):
        if state.shape == template.shape:
            return sharded.like(state, template)
    return state
