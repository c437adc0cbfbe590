"""Finds the containers that have a tensor on some memory.

A program can detach a state dict's entries and put them into another dict. No
hook sees that, so only a search of the heap finds the result.
"""

from __future__ import annotations

import contextlib
import gc
from collections.abc import Collection, Iterable, Iterator
from typing import Any

import numpy as np
from torch import Tensor, nn

from paramo.instances import instances_of
from paramo.torch import private
from paramo.torch.tensor import sharded
from paramo.torch.tensor.resizable import Resizable

_STATE_DEPTH = 3  # as in state_dict["state"][0]["sum"]


def memory_of(value: Any) -> Any:
    """Returns the storage of an ordinary tensor or of a shard, or else None."""
    if issubclass(type(value), Tensor) and sharded.is_sharded(value):
        value = private.local_shard(value)
    if type(value) in (Tensor, Resizable, nn.Parameter):
        with contextlib.suppress(RuntimeError):  # sparse, or within `vmap`
            return value.untyped_storage()
    return None


def address_of(value: Any) -> int:
    """Returns where the memory of a tensor or an array starts, or else 0."""
    if type(value) is np.ndarray:
        return int(value.ctypes.data)
    storage = memory_of(value)
    return 0 if storage is None else int(storage.data_ptr())


def tensors_beside(
    storages: Collection[Any], known: Iterable[Any]
) -> list[list[Tensor]]:
    """Returns the tensors of each dict, list or tuple that has a tensor on one
    of these storages. It searches the heap at least twice.

    Args:
        known: such tensors. Older PyTorch hides those that have a view.
    """
    found = _tensors_on(storages, known)
    return [list(_tensors_in(x)) for x in _holders_of(found)]


def tensors_around(
    storages: Collection[Any], known: Iterable[Any]
) -> list[list[Tensor]]:
    """As `tensors_beside`, for the nested dicts of an optimizer's state."""
    found: list[Any] = _tensors_on(storages, known)
    nests = []
    for _ in range(_STATE_DEPTH):
        found = [x for x in _holders_of(found) if isinstance(x, dict)]
        nests += [list(_tensors_below(x, _STATE_DEPTH)) for x in found]
    return nests


def _tensors_on(storages: Collection[Any], known: Iterable[Any]) -> list[Any]:
    tensors = *instances_of(Tensor), *known
    return [x for x in tensors if memory_of(x) in storages]


def _tensors_below(holder: dict[Any, Any], depth: int) -> Iterator[Tensor]:
    for value in list(holder.values()):
        if issubclass(type(value), dict) and depth > 1:
            yield from _tensors_below(value, depth - 1)
        elif issubclass(type(value), Tensor):
            yield value


def _holders_of(objects: list[Any]) -> list[Any]:
    """Leaves out a module's globals, whose entries are unrelated."""
    found = [
        x
        for x in (gc.get_referrers(*objects) if objects else ())
        if issubclass(type(x), dict | list | tuple)
        and x is not objects
        and not (type(x) is dict and "__name__" in x)
    ]
    tuples = [x for x in found if type(x) is tuple]
    return found + _holders_of(tuples) if tuples else found


def _tensors_in(holder: Any) -> Iterator[Tensor]:
    """A tuple may be one of a dict's items, or the entry of `in_one_entry`."""
    for value in list(holder.values() if isinstance(holder, dict) else holder):
        if type(value) is tuple:
            yield from _tensors_in(value)
        elif issubclass(type(value), Tensor):
            yield value
