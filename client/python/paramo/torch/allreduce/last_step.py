"""Keeps a replica's last step apart from what the program loads after it."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator, Mapping

import torch
from torch import Tensor, nn

from paramo.model_state import assign
from paramo.torch.run.changes import ChangeWatch
from paramo.torch.run.save_facts import Change, Changes
from paramo.torch.step.table_set import TableSet


class LastStep:
    """Supplies automatic saves, which must not store a temporary average.

    A load first copies the values that it replaces to the host, until the next
    step. A write gives no such chance, so the last step is then lost.
    """

    def __init__(self, parameters: Iterable[Tensor], tables: TableSet) -> None:
        self._watch = ChangeWatch(parameters)
        self._tables = tables
        self._replaced: dict[Tensor, Tensor] = {}
        self._is_lost = False  # a write preceded the first load
        self.has_stepped = False
        self._saved = Change.NONE  # by a request, since the last step

    def before_step(self) -> None:
        self._watch.before_step()
        self._forget()

    def after_step(self) -> None:
        self.has_stepped = True
        self.note_state()

    def note_state(self) -> None:
        """Takes the replica's present values as those of the last step."""
        self._watch.note_state()
        self._forget()

    def note_saved(self) -> None:
        """Follows a save that the program has asked for."""
        change = self.change()
        self.note_state()
        self._saved = change

    def before_load(self, tensors: Iterable[Tensor]) -> None:
        if self.has_stepped:
            if not self._replaced:
                self._is_lost = self._watch.is_unusual()
            for tensor in set(tensors) - self._replaced.keys():
                if _is_plain(tensor):
                    self._replaced[tensor] = _copy(tensor)
        self._watch.note_load()

    def change(self) -> Change:
        return max(self._watch.change(), self._saved)

    def differs(self) -> bool:
        """Returns whether the program has replaced the last step's values."""
        if not self._replaced:
            return self.has_stepped and self._watch.is_unusual()
        pairs = self._replaced.items()
        return self._is_lost or not all(old.equal(x.cpu()) for x, old in pairs)

    def describe(self, names: Mapping[Tensor, str]) -> Changes:
        """Takes the names of the parameters."""
        return Changes(
            self.change(),
            self.differs(),
            self._watch.written(names),
            self.has_loaded_rows(),
            is_lost=self._is_lost or not self._replaced,
        )

    def has_loaded_rows(self) -> bool:
        """Returns whether a load that no save has yet has included tables."""
        has_rows = any(rows.was_loaded for rows in self._tables.groups())
        return bool(self._replaced) and has_rows

    def has_saved_load(self) -> bool:
        """Returns whether a saved load has replaced the last step."""
        return self._saved is Change.LOAD

    def values(self) -> Mapping[Tensor, Tensor]:
        """Returns the last step's values of the tensors that a load has
        replaced."""
        return self._replaced

    @contextlib.contextmanager
    def restored(self, tensors: Iterable[Tensor]) -> Iterator[None]:
        """Undoes a load for the block, and then gives `tensors` their values
        from before the block."""
        change = self.change()
        own = {tensor: _copy(tensor) for tensor in tensors}
        for tensor, values in self._replaced.items():
            assign(tensor, values)
        try:
            yield
        finally:
            for tensor, values in own.items():
                assign(tensor, values)
            self._saved = change

    def _forget(self) -> None:
        self._replaced = {}
        self._saved = Change.NONE


def _is_plain(tensor: Tensor) -> bool:
    is_dense = tensor.layout == torch.strided and not tensor.is_meta
    return is_dense and type(tensor) in (Tensor, nn.Parameter)


def _copy(tensor: Tensor) -> Tensor:
    return tensor.detach().to("cpu", copy=True)
