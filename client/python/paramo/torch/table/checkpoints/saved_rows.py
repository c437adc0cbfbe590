"""Notices when a checkpoint treats a copy of a table's rows as the table.

The dense entries of a state dict share memory with the parameters. Programs
rely on that when they save one dict repeatedly, or only load into it. Once the
table changes, such a dict has new dense values and old rows. The rule is that
old rows refuse every use if they are in one container with the memory of a
parameter that trains. A load or `torch.save` also refuses such a container that
was put together later, or that has NumPy arrays.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any, NamedTuple, NoReturn, Protocol

from torch import Tensor, nn
from torch.utils.weak import WeakIdKeyDictionary

from paramo.errors import InvalidArgument
from paramo.torch import private
from paramo.torch.messages import invalid, warn
from paramo.torch.table.checkpoints import unsaved
from paramo.torch.table.checkpoints.holders import (
    address_of,
    memory_of,
    tensors_beside,
)
from paramo.torch.tensor import sharded

_GET_AGAIN = (
    "get the model's state again for each checkpoint. To keep a state, take "
    "copy.deepcopy(model.state_dict())"
)

_copies: Any = WeakIdKeyDictionary()
# The storages of the rows that were copied since their table last changed.
_fresh = weakref.WeakKeyDictionary[Any, "weakref.ref[SavedRows]"]()
_old = weakref.WeakKeyDictionary[Any, "weakref.ref[SavedRows]"]()  # the others


class Owner(Protocol):
    """Follows some copies, which a load into them makes fresh again."""

    def note_memory(self, rows: Any, /) -> None: ...

    def refusal(self) -> InvalidArgument: ...


class _Stale(Tensor):
    """Becomes the class of a copy whose state dict has newer dense values."""

    was: tuple[type, Owner]  # with the tensor's own class

    @classmethod
    def __torch_function__(
        cls, func: Any, types: Any, args: Any = (), kwargs: Any = None
    ) -> NoReturn:
        given = private.tree_leaves((args, kwargs))
        next(x for x in given if isinstance(x, _Stale)).refuse()

    def refuse(self) -> NoReturn:
        raise self.was[1].refusal()

    def __repr__(self, **_: Any) -> str:  # type: ignore[override]
        return f"Stale({self.was[1].refusal().message!r})"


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
        self._may_be_fresh = False  # spares most steps a look at `_fresh`
        self._steps = 0
        self._model: Callable[[], nn.Module | None] = lambda: None
        self._match: Callable[[], Any] = lambda: None

    @staticmethod
    def watch(model: nn.Module, tables: list[SavedRows], resumes: bool) -> None:
        """Takes the model whose run has started. A resume replaces the rows
        that a module had before its first run."""
        new = [x for x in tables if x._model() is None]
        for each in tables:
            each._model = weakref.ref(model)
        if new and resumes:
            new[0]._expire(_storages_of(new))

    @staticmethod
    def expect_load(entry: Any) -> bool:
        """Returns whether this value of a state dict is a copy of rows."""
        if copy := _find_copy(entry):
            copy.owner._expects_load = True
            copy.owner.note_memory(entry)
        for tensor in filter(is_stale, private.tree_leaves(entry)):
            tensor.__class__, owner = vars(tensor).pop("was")
            owner.note_memory(tensor)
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
        elif copy := _find_copy(state):
            copy.owner._check_whole()
            if copy.steps != copy.owner._steps:
                raise copy.owner.refusal()

    def note_memory(self, rows: Any) -> None:
        """Takes a copy of the rows, or the weight that becomes the table, whose
        memory the earlier state dicts share."""
        if (storage := memory_of(rows)) is not None:
            _fresh[storage] = weakref.ref(self)
            _old.pop(storage, None)
            self._may_be_fresh = True

    def note_copy(
        self, entries: Iterable[Any], match: Callable[[], Any]
    ) -> None:
        """Takes `Role.match`."""
        self._match = match
        self._is_current = True
        copy = _Copy(self, self._steps)
        for entry in entries:
            _copies[_identity(entry)] = copy
            self.note_memory(entry)

    def is_current(self, entry: Any) -> bool:
        """Whether this value of a state dict was made since the last step."""
        return _find_copy(entry) == _Copy(self, self._steps)

    def note_moments(self) -> None:
        self._has_new_moments = True

    def note_change(self, loaded: Collection[Any] = ()) -> None:
        """Precedes a step, a write, or the load of these entries."""
        kept = set(map(memory_of, loaded))
        self._expire(_storages_of([self]) - kept)

    def note_load(self, entries: Collection[Any]) -> None:
        self.note_change(entries)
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
        """Warns of new moments beside old rows. It does not raise, because the
        program may have saved just the optimizer's state."""
        self._steps += 1
        may_be_fresh = self._may_be_fresh
        self._may_be_fresh = False
        if may_be_fresh and _storages_of([self]):  # one search for all tables
            owners = filter(None, {ref() for ref in list(_fresh.values())})
            own = [x for x in owners if x._model() is self._model()]
            self._expire(_storages_of(own))
        lacks_rows = self._has_new_moments and not self._is_current
        self._has_new_moments = self._is_current = False
        if lacks_rows and any(x.owner is self for x in list(_copies.values())):
            warn(f"{self._old_copy()}; {_GET_AGAIN}")

    def refusal(self) -> InvalidArgument:
        return invalid(self._old_copy(), _GET_AGAIN)

    def _check_whole(self) -> None:
        if (match := self._match()) and match.is_refused:
            raise match.error()

    def _expire(self, storages: set[Any]) -> None:
        """Applies the rule to these storages of `_fresh`."""
        if not storages or (model := self._model()) is None:
            return
        owners = {x: _fresh.pop(x)() or self for x in storages}
        _old.update({x: weakref.ref(owner) for x, owner in owners.items()})
        if not (dense := self._dense_memory()):
            return
        own = set(map(id, model.parameters()))
        for tensors in tensors_beside(storages, list(_copies)):
            if dense.isdisjoint(map(memory_of, tensors)):
                continue
            for tensor in tensors:
                owner = owners.get(memory_of(tensor))
                if owner and id(tensor) not in own:
                    make_stale(tensor, owner)

    def _dense_memory(self) -> set[Any]:
        """Returns the storages of the model's parameters that train."""
        model = self._model()
        parameters = () if model is None else model.parameters()
        return {memory_of(x) for x in parameters if x.requires_grad} - {None}

    def _old_copy(self) -> str:
        return f"the model's state dict has an older copy of {self._name}"


def make_stale(tensor: Tensor, owner: Owner) -> None:
    """Leaves a dense layer's `DTensor` alone, whose class cannot change."""
    if not sharded.is_sharded(tensor):
        vars(tensor)["was"] = type(tensor), owner
        tensor.__class__ = _Stale


def is_stale(entry: Any) -> bool:
    """Whether this value of a state dict refuses every use."""
    return isinstance(entry, _Stale)


def check_usable(entries: Collection[Any]) -> None:
    """Takes all values of a nested state, which counts as one container.

    Raises:
        InvalidArgument: the state has old or no rows.
    """
    copies = set()
    for entry in entries:
        if issubclass(type(entry), _Stale):
            entry.refuse()
        if issubclass(type(entry), Tensor | unsaved.Unsaved):
            unsaved.check_saved(entry)
            copies.add(_find_copy(entry))
    addresses = set(map(address_of, entries)) - {0}
    owners = _owners_at(addresses, _old) - _owners_at(addresses, _fresh)
    for owner in {x.owner for x in copies if x}:
        if not (_Copy(owner, owner._steps) in copies or owner._expects_load):
            owners.add(owner)
    for owner in owners:
        if any(x.data_ptr() in addresses for x in owner._dense_memory()):
            raise owner.refusal()


def check_run_is_whole(entries: Iterable[Any]) -> None:
    """Raises FailedPrecondition for rows of a restart that must load first."""
    tensors = (x for x in entries if issubclass(type(x), Tensor))
    for owner in {x.owner for x in map(_find_copy, tensors) if x}:
        owner._check_whole()


def _owners_at(
    addresses: set[int], storages: Mapping[Any, weakref.ref[SavedRows]]
) -> set[SavedRows]:
    refs = (r for x, r in list(storages.items()) if x.data_ptr() in addresses)
    return {owner for ref in refs if (owner := ref())}


def _storages_of(owners: list[SavedRows]) -> set[Any]:
    return {x for x, ref in list(_fresh.items()) if ref() in owners}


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
