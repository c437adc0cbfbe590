"""Recovers the entries that PyTorch's `set_state_dict` does not pass on.

With a flattened or a full state, that function expects the optimizer to have
every saved key already. The moments are on the servers, however, and a new run
has no position.
"""

from __future__ import annotations

from typing import Any

from torch import Tensor

from paramo.torch import callers, private
from paramo.torch.data.position import PLACEMENT, POSITION

_RUN_KEYS = POSITION, PLACEMENT


def add_expected_keys(state_dict: dict[str, Any]) -> None:
    """PyTorch copies a full state into the optimizer's present state."""
    given = callers.state_setter().get("optim_state_dict") or {}
    if groups := given.get("param_groups"):
        own = state_dict["param_groups"][0]
        for key in _RUN_KEYS:
            own.pop(key, None)
            own.update((key, group[key]) for group in groups if key in group)


def to_one_device(state_dict: dict[str, Any]) -> None:
    """PyTorch loads a full state only into one whose tensors share a device,
    so the tables' moments follow those of the dense layers."""
    if not callers.state_setter():
        return
    leaves = private.tree_leaves(state_dict)
    devices = {x.device for x in leaves if isinstance(x, Tensor) and x.dim()}
    if len(devices) < 2:
        return
    device = next(x for x in devices if x.type != "cpu")

    def move(tensor: Tensor) -> Tensor:
        return tensor.to(device) if tensor.is_cpu and tensor.dim() else tensor

    state_dict.update(private.tree_map_only(Tensor, move, state_dict))


def add_flattened_entries(state_dict: dict[str, Any]) -> None:
    """Completes the state that PyTorch has rebuilt from a flattened one."""
    flat = callers.state_setter().get("optim_state_dict")
    if not flat or "state" in flat:
        return
    states = state_dict["state"]
    group = state_dict["param_groups"][0]
    for parameter, state in states.items():  # PyTorch gives absent ones as {}
        states[parameter] = {
            name: x for name, x in state.items() if not isinstance(x, dict) or x
        }
    for key, value in flat.items():
        section, _, rest = key.partition(".")
        parameter, _, name = rest.rpartition(".")
        if section == "state" and parameter in states:
            states[parameter][name] = value
        elif name in _RUN_KEYS and parameter in group["params"][:1]:
            group[name] = value
