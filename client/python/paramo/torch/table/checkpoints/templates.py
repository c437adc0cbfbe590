"""Makes a state dict fit the distributed checkpoint that is loaded into it.

`torch.distributed.checkpoint` reads only the keys that this template has, and
only tensors of the template's size. Paramo's entries depend on the stored rows
and on the run's progress, so a new run would lose or refuse some of them.
Other entries of the template are left as they are.
"""

from __future__ import annotations

import collections
from collections.abc import Iterable
from typing import Any

import torch
from torch import Tensor
from torch.utils.weak import WeakIdKeyDictionary

from paramo.torch.table.checkpoints import unsaved
from paramo.torch.table.checkpoints.saved_rows import SavedRows
from paramo.torch.tensor.resizable import Resizable

# Those of data/position.py. A flattened state has them at the end of its keys.
_POSITION = "paramo_position"
_PLACEMENT = "paramo_placement"
# A converted table's state has this entry beside a reference to a snapshot.
# A plain module cannot load the reference, and names this key in its error.
ORDER_HINT = "load_after_paramo_distribute_or_use_attach"

_moments: Any = WeakIdKeyDictionary()
_optional: Any = WeakIdKeyDictionary()
# A dict has no weak references. A direct `optimizer.state_dict()` is therefore
# recognized by its first list of parameter numbers, which is small.
_optimizers = collections.deque[tuple[list[int], list[int]]](maxlen=64)


def mark_moments(values: Iterable[Any]) -> None:
    """Lets these tensors of a table's state take the saved size and type."""
    _moments.update((x, True) for x in values if isinstance(x, Tensor))


def mark_optional(values: Iterable[Any]) -> None:
    """Lets a checkpoint lack these tensors, as it lacks the moments of a
    parameter that has had no gradient."""
    _optional.update((x, True) for x in values if isinstance(x, Tensor))


def mark_optimizer(state_dict: dict[str, Any], tables: list[int]) -> None:
    """Lets the states with these numbers take the saved keys."""
    _optimizers.append((state_dict["param_groups"][0]["params"], tables))


def fit(template: Any, metadata: Any) -> None:
    """Changes a state dict, given the `Metadata` of a checkpoint."""
    # Readers of other formats do not say how the entries were nested.
    if isinstance(getattr(metadata, "planner_data", None), dict):
        _fit(template, _nest(metadata))


def _nest(metadata: Any) -> dict[Any, Any]:
    """Returns the descriptions of the saved entries, nested as they were saved.
    Keys are strings, and a list is a dict with integer keys."""
    root: dict[Any, Any] = {}
    for name, entry in metadata.state_dict_metadata.items():
        path = metadata.planner_data.get(name)
        *parents, last = path if isinstance(path, tuple) else (name,)
        node = root
        for key in parents:
            if not isinstance(node.get(key), dict):
                node[key] = {}
            node = node[key]
        node[last] = entry
    return root


def _fit(template: Any, saved: Any) -> None:
    if isinstance(template, list) and isinstance(saved, dict):
        for index, value in enumerate(template):
            _fit(value, saved.get(index))
    saved = {} if saved is None else saved
    if not (isinstance(template, dict) and isinstance(saved, dict)):
        return
    if saved:
        _fit_group(template, saved)
        _fit_optimizer(template, saved)
    for key, value in list(template.items()):
        entry = saved.get(str(key))
        is_optional = isinstance(value, Tensor) and value in _optional
        if entry is None and (is_optional or str(key).endswith(ORDER_HINT)):
            del template[key]
        if entry is None or isinstance(entry, dict):
            _fit(value, entry)
            continue
        if isinstance(getattr(value, "source", None), unsaved.AwaitingLoad):
            template[key] = allocate(entry)
            continue
        unsaved.check_saved(value)
        has_rows = SavedRows.expect_load(value)
        if (
            isinstance(value, Resizable)
            or (isinstance(value, Tensor) and value in _moments)
            or (isinstance(value, tuple) and has_rows)
        ):
            template[key] = allocate(entry)


def _fit_group(template: dict[Any, Any], saved: dict[Any, Any]) -> None:
    """A new run has neither a position nor the state of PowerSGD."""
    for key in [*template, *saved]:
        entry = saved.get(key)
        if str(key).endswith(_POSITION):
            _replace(template, saved, [key])
        elif str(key).endswith(_PLACEMENT) and isinstance(entry, dict):
            if isinstance(own := template.setdefault(key, {}), dict):
                _replace(own, entry, ["factors", "residuals"])


def _fit_optimizer(template: dict[Any, Any], saved: dict[Any, Any]) -> None:
    match template:
        case {"state": states, "param_groups": [{"params": numbers}, *_]}:
            for marked, tables in list(_optimizers):
                if marked is numbers:
                    _replace(states, saved.get("state", {}), tables)
                    for name in template.get("tables", ()):
                        entry = saved.get("tables", {}).get(name, {})
                        template["tables"][name] = allocate(entry)


def _replace(template: Any, saved: Any, keys: Iterable[Any]) -> None:
    for key in keys:
        if str(key) in saved:
            template[key] = allocate(saved[str(key)])
        else:
            template.pop(key, None)


def allocate(saved: Any) -> Any:
    """Returns None for an entry that was saved as bytes."""
    if hasattr(saved, "size"):
        dtype = saved.properties.dtype
        return torch.empty(saved.size, dtype=dtype, device="cpu")
    if not isinstance(saved, dict):
        return None
    return {key: allocate(entry) for key, entry in saved.items()}
