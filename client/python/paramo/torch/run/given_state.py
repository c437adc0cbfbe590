"""Recovers the entries that PyTorch's `set_state_dict` does not pass on.

With a flattened or a full state, that function expects the optimizer to have
every saved key already. The moments are on the servers, however, and a new run
has no position.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

from torch import Tensor

from paramo.torch import callers, private
from paramo.torch.data.position import PLACEMENT, POSITION
from paramo.torch.table.checkpoints import planners
from paramo.torch.tensor import samples, sharded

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


def complete(
    state_dict: dict[str, Any],
    groups: list[dict[str, Any]],
    is_loaded: Callable[[Tensor], bool] = lambda _: True,
) -> None:
    """Makes sure that `state_dict`, which PyTorch has derived from the argument
    of `set_state_dict`, has that argument's moments.

    Args:
        groups: the optimizer's parameter groups.
        is_loaded: whether Paramo is responsible for a parameter's moments.

    Raises:
        FailedPrecondition: PyTorch has dropped or replaced a saved moment.
    """
    planners.wrap()  # checks that `set_state_dict` can be recognized
    if not (given := callers.state_setter().get("optim_state_dict")):
        return
    names = {
        name
        for own, saved in zip(groups, state_dict["param_groups"], strict=False)
        for parameter, name in zip(own["params"], saved["params"], strict=False)
        if parameter.requires_grad and is_loaded(parameter)
    }
    if "state" in given:
        _check_moments(state_dict["state"], given["state"], names)
    else:
        _add_flattened_entries(state_dict, given, names)


def _check_moments(states: Any, given: Any, names: set[Any]) -> None:
    for name in names & given.keys():
        for key, saved in given[name].items():
            found = states.get(name, {}).get(key)
            if isinstance(saved, Tensor) and not _is_same(found, saved):
                raise private.unsupported(
                    f"set_state_dict does not pass on the saved {key} of {name}"
                )


def _is_same(found: Any, saved: Tensor) -> bool:
    """PyTorch may move or shard the tensors of a full state."""
    if not isinstance(found, Tensor):
        return False
    if found is saved or any(map(sharded.is_sharded, (found, saved))):
        return True
    return samples.checksum([found]) == samples.checksum([saved])


def _add_flattened_entries(
    state_dict: dict[str, Any], flat: dict[str, Any], names: set[Any]
) -> None:
    """Takes the entries from `flat` itself, whichever PyTorch has passed on."""
    options = list(_entries(flat, "param_groups"))
    if names and names.isdisjoint(name for name, _, _ in options):
        raise private.unsupported(
            "Paramo cannot find the parameters in a flattened optimizer state"
        )
    states = state_dict["state"]
    for name in names:  # before 2.16, PyTorch gives absent entries as {}
        own = states.get(name, {}).items()
        states[name] = {k: x for k, x in own if not isinstance(x, dict) or x}
    for name, key, value in _entries(flat, "state"):
        if name in names:
            states[name][key] = value
    group = state_dict["param_groups"][0]
    for name, key, value in options:
        if key in _RUN_KEYS and name in group["params"][:1]:
            group[key] = value


def _entries(
    flat: dict[str, Any], section: str
) -> Iterator[tuple[str, str, Any]]:
    """Yields the parameter's name, the key and the value of each entry."""
    for path, value in flat.items():
        first, _, rest = path.partition(".")
        if first == section:
            name, _, key = rest.rpartition(".")
            yield name, key, value
