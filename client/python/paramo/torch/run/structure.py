"""Compares a module with its stored model, by names, shapes and types alone."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

import torch
from torch import Tensor, nn

from paramo.torch import private
from paramo.torch.run.tracked import Place, Tracked, has_values, share_memory
from paramo.torch.table import selection
from paramo.torch.tensor import sharded


class Structure:
    """Finds the tensor that the module now has under each stored name.

    Args:
        tables, types: each table's weight, and its trained type, by name.

    Attributes:
        changed: the names of the tensors that were removed, added or reshaped,
            and of replaced tables. The other tensors may make up for such a
            change, as in fusing, so their values may not fit the stored model.
        unfit: the names of the tensors whose type cannot be stored, as after a
            narrowing cast.
        present: the module's tensor for each of the others.
    """

    def __init__(
        self,
        module: nn.Module | None,
        tracked: Iterable[Tracked],
        tables: Mapping[str, Tensor],
        types: Mapping[str, torch.dtype],
    ) -> None:
        self.changed: list[str] = []
        self.unfit: list[str] = []
        self.present: dict[Tracked, Tensor] = {}
        self._unvisited = _list_places(module) if module is not None else {}
        self._known: set[Tensor] = set()
        for own in tracked:
            self._compare(own)
        for name, weight in tables.items():
            if self._take(name) is not weight:
                self.changed.append(name)
            elif not _can_store(weight.dtype, types[name]):
                self.unfit.append(name)
        # A layer that the module uses twice has only its first name.
        self.changed += [
            name
            for name, (held, key) in self._unvisited.items()
            if held[key] not in self._known
        ]

    def _compare(self, own: Tracked) -> None:
        tensor, *ties = (self._find(own, name) for name in own.places)
        # A load that assigns gives each name its own tensor, on one memory.
        is_tied = all(x is tensor or share_memory(x, tensor) for x in ties)
        if tensor is None or not is_tied:
            self.changed += own.places
        elif own.memory is None:  # a sparse tensor, or one of a subclass
            self.unfit += own.places if tensor is not own.current() else ()
        elif not (
            has_values(tensor) and _can_store(tensor.dtype, own.memory.dtype)
        ):
            self.unfit += own.places
        elif own.is_bound and sharded.is_sharded(tensor):  # a late fully_shard
            self.unfit += own.places
        elif tensor.shape != own.memory.shape:
            self.changed += own.places
        else:
            self.present[own] = tensor

    def _find(self, own: Tracked, name: str) -> Any:
        if name.startswith("@"):  # the optimizer has it, but not the module
            return own.tensor
        held, _ = self._unvisited.get(_plain(name), (None, ""))
        tensor = self._take(name)
        if held is own.places[name][0] and sharded.is_sharded(own.tensor):
            return None if tensor is None else own.current()
        return tensor

    def _take(self, name: str) -> Any:
        if (place := self._unvisited.pop(_plain(name), None)) is None:
            return None
        held, key = place
        self._known.add(held[key])
        return held[key]


def _list_places(module: nn.Module) -> dict[str, Place]:
    names = selection.plain_names(module)
    return {
        _plain(f"{names[path]}.{key}".lstrip(".")): (held, key)
        for path, layer in module.named_modules(remove_duplicate=False)
        for held, key in private.saved_tensors(layer)
        if held[key] is not None
    }


def _plain(name: str) -> str:
    """A `checkpoint_wrapper` changes no tensor, so it may come and go."""
    return name.replace(f"{private.RECOMPUTED}.", "")


def _can_store(given: torch.dtype, stored: torch.dtype) -> bool:
    are_floats = given.is_floating_point and stored.is_floating_point
    return given == stored or (are_floats and given.itemsize > stored.itemsize)
