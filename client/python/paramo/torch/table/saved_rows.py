"""Warns when a checkpoint treats a copy of a table's rows as the table.

The dense entries of a state dict share memory with the parameters. Programs
rely on that when they save one dict repeatedly, or only load into it.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from torch import Tensor
from torch.utils.weak import WeakIdKeyDictionary

from paramo.torch.messages import warn

_owners: Any = WeakIdKeyDictionary()


class SavedRows:
    """Follows one table's entries in the model's state dicts."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._is_current = False  # rows were copied since the last step
        self._has_new_moments = False  # and so were moments, for a checkpoint
        self._expects_load = False

    @staticmethod
    def of_entry(entry: Any) -> SavedRows | None:
        """Accepts any value of a state dict."""
        match entry:
            case tuple([(str(), first), *_]):  # see `in_one_entry`
                entry = first
        key = _identity(entry)
        return None if key is None else _owners.get(key)

    def note_copy(self, entries: Iterable[Any]) -> None:
        self._is_current = True
        _owners.update((_identity(entry), self) for entry in entries)

    def note_moments(self) -> None:
        self._has_new_moments = True

    def expect_load(self) -> None:
        self._expects_load = True

    def note_load(self) -> None:
        self._expects_load, self._is_current = False, True

    def check_lookup(self) -> None:
        if self._expects_load:
            self._expects_load = False
            warn(
                f"a checkpoint was loaded into a copy of {self._name}, so the "
                "table is unchanged; pass the loaded state to load_state_dict "
                "or set_state_dict"
            )

    def check_step(self) -> None:
        lacks_rows = self._has_new_moments and not self._is_current
        self._has_new_moments = self._is_current = False
        if lacks_rows and self in list(_owners.values()):
            warn(
                "the optimizer's state was read for a checkpoint, but the "
                f"model's state dict has an older copy of {self._name}; get "
                "the model's state again for each checkpoint"
            )


def _identity(entry: Any) -> Any:
    """Returns an object that lives as long as the entry, if it can be ours."""
    if isinstance(entry, tuple):  # a `LateReference` has no weak references
        return getattr(entry, "make_reference", None)
    return entry if isinstance(entry, Tensor) else None
