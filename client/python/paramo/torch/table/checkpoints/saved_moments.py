"""Applies the rule of saved_rows.py to the state of an optimizer."""

from __future__ import annotations

import weakref
from collections.abc import Iterable, Mapping
from typing import Any

from torch import Tensor
from torch.optim import Optimizer
from torch.utils.weak import WeakIdKeyDictionary

from paramo.errors import InvalidArgument
from paramo.torch.messages import invalid
from paramo.torch.table.checkpoints.holders import memory_of, tensors_around
from paramo.torch.table.checkpoints.saved_rows import make_stale


class SavedMoments:
    """If the workers keep the dense layers, a state dict shares their moments
    with the optimizer, but has a copy of the tables' moments. After a step,
    such copies refuse every use while they are beside the shared moments.

    Attributes:
        has_copies: a state was saved or loaded since the last step.
    """

    def __init__(self, optimizer: Optimizer) -> None:
        self._optimizer = optimizer
        self._tensors: Any = WeakIdKeyDictionary()
        self._storages = weakref.WeakSet[Any]()
        self.has_copies = False

    def note_state(self, saved: Mapping[str, Any]) -> None:
        """Takes a state that the optimizer has returned or loaded."""
        states = *saved["state"].values(), *saved.get("tables", {}).values()
        for tensor in _moments_in(states):
            self.note_memory(tensor)

    def note_memory(self, tensor: Tensor) -> None:
        if (storage := memory_of(tensor)) is not None:
            self._tensors[tensor] = True
            self._storages.add(storage)
            self.has_copies = True

    def after_step(self) -> None:
        states = self._optimizer.state
        known = list(self._tensors)
        old = set(self._storages) - _memory_in(states.values())
        self._tensors.clear()
        self._storages.clear()
        self.has_copies = False
        live = _memory_in(x for p, x in states.items() if _is_trained(p))
        for tensors in tensors_around(old, known) if old and live else ():
            if not live.isdisjoint(map(memory_of, tensors)):
                for tensor in tensors:
                    if memory_of(tensor) in old:
                        make_stale(tensor, self)

    def refusal(self) -> InvalidArgument:
        return invalid(
            "the optimizer's state dict has an older copy of a table's moments",
            "get that state again for each checkpoint. To keep a state, or to "
            "load it twice, take copy.deepcopy(state) before the next step",
        )


def _is_trained(key: Any) -> bool:
    return isinstance(key, Tensor) and key.requires_grad


def _moments_in(states: Iterable[Any]) -> list[Tensor]:
    dicts = (x for x in states if isinstance(x, Mapping))
    return [x for own in dicts for x in own.values() if isinstance(x, Tensor)]


def _memory_in(states: Iterable[Any]) -> set[Any]:
    return set(map(memory_of, _moments_in(states))) - {None}
