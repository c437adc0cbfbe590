"""Notices when a checkpoint treats a copy of a table's rows as the table.

The dense entries of a state dict share memory with the parameters. Programs
rely on that when they save one dict repeatedly, or only load into it. Once the
model changes, such a dict has new dense values and old rows, so its rows then
refuse every use.
"""

from __future__ import annotations

import weakref
from collections.abc import Collection, Iterable
from typing import Any, NamedTuple, NoReturn

from torch import Tensor, nn
from torch.utils.weak import WeakIdKeyDictionary

from paramo.torch import private
from paramo.torch.messages import invalid, warn
from paramo.torch.table.checkpoints import unsaved
from paramo.torch.tensor import sharded
from paramo.torch.tensor.virtual import Virtual

_GET_AGAIN = (
    "get the model's state again for each checkpoint. To keep a state, take "
    "copy.deepcopy(model.state_dict())"
)

_copies: Any = WeakIdKeyDictionary()
_watched = weakref.WeakSet[nn.Module]()


class _Stale(Tensor):
    """Becomes the class of rows whose state dict has newer dense values."""

    was: tuple[type, str]  # the tensor's class, and the error's message

    @classmethod
    def __torch_function__(
        cls, func: Any, types: Any, args: Any = (), kwargs: Any = None
    ) -> NoReturn:
        given = private.tree_leaves((args, kwargs))
        stale = next(x for x in given if isinstance(x, _Stale))
        raise invalid(stale.was[1], _GET_AGAIN)

    def __repr__(self, **_: Any) -> str:  # type: ignore[override]
        return f"Stale({self.was[1]!r})"


class _State(NamedTuple):
    """Refers weakly to the entries of one state dict.

    Attributes:
        rows: those of one table.
        dense: those that share memory with a parameter that trains.
    """

    rows: list[weakref.ref[Tensor]]
    dense: list[weakref.ref[Tensor]]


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
        self._states: list[_State] = []  # since the last change
        # The steps and the tensor's version when rows were put into a storage.
        self._storages = weakref.WeakKeyDictionary[Any, tuple[int, int]]()

    @staticmethod
    def watch(module: nn.Module) -> None:
        """Follows the state dicts of a module with tables, for its lifetime."""
        if module not in _watched:
            _watched.add(module)
            private.add_save_hook(module, _note_state)

    @staticmethod
    def expect_load(entry: Any) -> bool:
        """Returns whether this value of a state dict is a copy of rows."""
        if copy := _find_copy(entry):
            copy.owner._expects_load = True
        for tensor in _tensors_of(entry):
            if is_stale(tensor):
                tensor.__class__, _ = vars(tensor).pop("was")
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

    def note_origin(self, weight: Tensor) -> None:
        """Takes the weight that becomes the table. The state dicts from before
        that moment share its memory."""
        if type(weight) is nn.Parameter:
            self._note_storage(weight, steps=-1)

    def check_unmixed(self, entries: Iterable[Any], was_resumed: bool) -> None:
        """Checks the rows of a state that shares its dense values with the
        model. This also finds detached rows, and those from before the run.

        Raises:
            InvalidArgument: the table has changed since the rows were taken.
        """
        for entry in () if self._expects_load else entries:
            if not _has_storage(entry):
                continue
            steps, version = self._storages.get(
                entry.untyped_storage(), (0, -1)
            )
            is_old = max(steps, 0) < self._steps or (steps < 0 and was_resumed)
            if is_old and version == private.version(entry):
                raise invalid(self._old_copy(), _GET_AGAIN)

    def note_copy(self, entries: Iterable[Any]) -> None:
        self._is_current = True
        copy = _Copy(self, self._steps)
        for entry in entries:
            _copies[_identity(entry)] = copy
            self._note_storage(entry, self._steps)

    def is_current(self, entry: Any) -> bool:
        """Whether this value of a state dict was made since the last step."""
        return _find_copy(entry) == _Copy(self, self._steps)

    def note_moments(self) -> None:
        self._has_new_moments = True

    def note_change(self, loaded: Collection[Any] = ()) -> None:
        """Precedes a step, a write, or the load of these entries."""
        states = self._states
        self._states = []
        for state in states:
            rows = [x for ref in state.rows if (x := ref()) is not None]
            if any(x is y for x in rows for y in loaded):
                self._states.append(state)
            elif any(ref() is not None for ref in state.dense):
                for tensor in (x for x in rows if not is_stale(x)):
                    vars(tensor)["was"] = type(tensor), self._old_copy()
                    tensor.__class__ = _Stale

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
        if self._states:
            self.note_change()
        lacks_rows = self._has_new_moments and not self._is_current
        self._has_new_moments = self._is_current = False
        if lacks_rows and any(x.owner is self for x in list(_copies.values())):
            warn(f"{self._old_copy()}; {_GET_AGAIN}")

    def _note_storage(self, rows: Any, steps: int) -> None:
        if _has_storage(rows):
            known = steps, private.version(rows)
            self._storages[rows.untyped_storage()] = known

    def _old_copy(self) -> str:
        return f"the model's state dict has an older copy of {self._name}"


def is_stale(entry: Any) -> bool:
    """Whether this value of a state dict refuses every use."""
    return isinstance(entry, _Stale)


def _has_storage(entry: Any) -> bool:
    if not isinstance(entry, Tensor) or isinstance(entry, Virtual):
        return False
    return not (
        sharded.is_sharded(entry) or entry.is_sparse or entry.is_inference()
    )


def _note_state(module: nn.Module, state: Any, prefix: str, _: Any) -> None:
    """Tells each table which dense entries a new state dict has."""
    trained = (k for k, x in module.named_parameters() if x.requires_grad)
    found = (state.get(prefix + key) for key in trained)
    dense = [
        weakref.ref(x)
        for x in found
        if isinstance(x, Tensor) and not _find_copy(x)
    ]
    states: dict[SavedRows, _State] = {}
    for key, entry in state.items() if dense else ():
        if key.startswith(prefix) and (copy := _find_copy(entry)):
            own = states.setdefault(copy.owner, _State([], dense))
            own.rows.extend(map(weakref.ref, _tensors_of(entry)))
    for owner, own in states.items():
        live = [x for x in owner._states if x.rows[0]() is not None]
        owner._states = live + [own] * bool(own.rows)


def _tensors_of(entry: Any) -> list[Tensor]:
    """Leaves out a tensor without values, which has its own error."""
    tensors = (x for x in private.tree_leaves(entry) if isinstance(x, Tensor))
    return [x for x in tensors if not isinstance(x, Virtual)]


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
