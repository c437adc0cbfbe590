"""Notices when a checkpoint treats a copy of a table's rows as the table.

The dense entries of a state dict share memory with the parameters. Programs
rely on that when they save one dict repeatedly, or only load into it.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, NamedTuple

from torch import Tensor
from torch.utils.weak import WeakIdKeyDictionary

from paramo.torch.messages import invalid, warn
from paramo.torch.table import unsaved

_GET_AGAIN = "get the model's state again for each checkpoint"

_copies: Any = WeakIdKeyDictionary()


class _Copy(NamedTuple):
    owner: SavedRows
    steps: int


class SavedRows:
    """Follows one table's entries in the model's state dicts."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._is_current = False  # rows were copied since the last step
        self._has_new_moments = False  # and so were moments, for a checkpoint
        self._expects_load = False
        self._steps = 0

    @staticmethod
    def expect_load(entry: Any) -> bool:
        """Returns whether this value of a state dict is a copy of rows."""
        if copy := _find_copy(entry):
            copy.owner._expects_load = True
        return copy is not None

    @staticmethod
    def check_save(state: Any) -> None:
        """Takes the nested state that a distributed checkpoint saves.

        Raises:
            InvalidArgument: it lacks a table's rows, or has older ones.
        """
        unsaved.check_saved(state)
        if isinstance(state, dict | list):
            for value in state.values() if isinstance(state, dict) else state:
                SavedRows.check_save(value)
        elif (copy := _find_copy(state)) and copy.steps != copy.owner._steps:
            raise invalid(copy.owner._old_copy(), _GET_AGAIN)

    def note_copy(self, entries: Iterable[Any]) -> None:
        self._is_current = True
        copy = _Copy(self, self._steps)
        _copies.update((_identity(entry), copy) for entry in entries)

    def is_current(self, entry: Any) -> bool:
        """Whether this value of a state dict was made since the last step."""
        return _find_copy(entry) == _Copy(self, self._steps)

    def note_moments(self) -> None:
        self._has_new_moments = True

    def note_load(self) -> None:
        self._expects_load = False
        self._is_current = True

    def check_lookup(self) -> None:
        if self._expects_load:
            self._expects_load = False
            raise invalid(
                f"a checkpoint was loaded into a copy of {self._name}, so the "
                "table is unchanged",
                "pass the loaded state to load_state_dict or set_state_dict",
            )

    def check_step(self) -> None:
        """Also covers `async_save`, whose planner gets unknown copies. It only
        warns, as the program may have saved just the optimizer's state."""
        self._steps += 1
        lacks_rows = self._has_new_moments and not self._is_current
        self._has_new_moments = self._is_current = False
        if lacks_rows and any(x.owner is self for x in list(_copies.values())):
            warn(f"{self._old_copy()}; {_GET_AGAIN}")

    def _old_copy(self) -> str:
        return f"the model's state dict has an older copy of {self._name}"


def _find_copy(entry: Any) -> _Copy | None:
    match entry:
        case tuple([(str(), first), *_]):  # see `in_one_entry`
            entry = first
    key = _identity(entry)
    return None if key is None else _copies.get(key)


def _identity(entry: Any) -> Any:
    """Returns an object that lives as long as the entry, if it can be ours."""
    if isinstance(entry, tuple):  # a `LateReference` has no weak references
        return getattr(entry, "make_reference", None)
    return entry if isinstance(entry, Tensor) else None
