"""Optimizer state as named arrays, and as the C++ client packs it."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt

from paramo.arrays import Context, Keys, Rows, array_of, rows_of

State = dict[str, npt.NDArray[Any]]

_COUNTERS = ("step", "count", "last_use")


class RowBatch(NamedTuple):
    """Rows from `Table.read` or `Table.scan`; `assign(*batch)` writes them.

    Attributes:
        keys: [n] uint64.
        values: [n, dim] float32.
        state: a float32 array per entry of `Table.slots`, [n, dim] or [n, 1],
            and three [n] uint32 arrays: "step" (Adam's t), "count" (updates
            of the key) and "last_use" (seconds since 1970). Empty in a scan
            without state.
    """

    keys: Keys
    values: Rows
    state: State


class StateLayout:
    """Converts the state of `rows` rows, or of a whole tensor if None."""

    def __init__(self, info: Mapping[str, Any], rows: int | None) -> None:
        self._dim: int = info["dim"]
        self._widths: dict[str, int] = info["slots"]
        self._shape = (tuple(info["shape"]) if rows is None
                       else (rows, self._dim))
        self._rows = -(-math.prod(self._shape) // self._dim)
        self._context = Context("assign", info["name"])

    def buffers(self) -> State:
        """Returns the packed arrays for a pull to fill."""
        width = sum(self._widths.values())
        return {"slots": np.empty((self._rows, width), np.float32),
                "counters": np.empty((self._rows, len(_COUNTERS)), np.uint32)}

    def unpack(self, packed: State) -> State:
        """Returns contiguous arrays by name."""
        state, first = {}, 0
        for name, width in self._widths.items():
            shape = self._shape_of(width)
            flat = packed["slots"][:, first:first + width].ravel()
            state[name] = flat[:math.prod(shape)].reshape(shape)
            first += width
        for column, name in enumerate(_COUNTERS):
            state[name] = packed["counters"][:, column].copy()
        return state

    def pack(self, state: Mapping[str, Any] | None) -> State:
        """Returns the packed arrays; an empty one leaves its part unchanged."""
        state = {} if state is None else state
        names = [*self._widths, *_COUNTERS]
        hint = f"state is a dict with keys among {', '.join(names)}"
        if not isinstance(state, Mapping):
            raise self._context.invalid(
                f"state is a {type(state).__name__}", hint)
        for name in state:
            if name not in names:
                raise self._context.invalid(
                    f"the table's rule has no state {name!r}", hint)
        packed: State = {"slots": np.empty(0, np.float32),
                         "counters": np.empty(0, np.uint32)}
        if any(name in state for name in self._widths):
            slots = [self._slot(state, name) for name in self._widths]
            packed["slots"] = np.hstack(slots) if slots[1:] else slots[0]
        if any(name in state for name in _COUNTERS):
            self._require(state, "step")
            packed["counters"] = np.column_stack(
                [self._counter(state, name) for name in _COUNTERS])
        return packed

    def _shape_of(self, width: int) -> tuple[int, ...]:
        return self._shape if width == self._dim else (self._rows, width)

    def _require(self, state: Mapping[str, Any], name: str) -> None:
        if name not in state:
            raise self._context.invalid(
                f"state lacks {name!r}",
                "give all of the rule's slots or none, and step along with "
                "count or last_use")

    def _slot(self, state: Mapping[str, Any], name: str) -> Rows:
        self._require(state, name)
        width = self._widths[name]
        slot = rows_of(state[name], name, self._shape_of(width), self._context)
        if padding := self._rows * width - slot.size:
            slot = np.pad(slot.ravel(), (0, padding))
        return slot.reshape(self._rows, width)

    def _counter(self, state: Mapping[str, Any],
                 name: str) -> npt.NDArray[Any]:
        value = array_of(state.get(name, 0), name, self._context)
        # Whole floats pass, because PyTorch counts steps in float32.
        if (value.dtype.kind not in "iuf"
                or value.shape not in ((), (self._rows,))
                or not np.all((value >= 0) & (value < 2**32))
                or np.any(value % 1)):
            raise self._context.invalid(
                f"{name} must hold whole numbers from 0 to 2**32 - 1",
                f"pass one number, or an array of shape ({self._rows},)")
        return np.broadcast_to(value.astype(np.uint32), self._rows)


def scanned_batch(info: Mapping[str, Any], raw: Sequence[bytearray],
                  with_state: bool) -> RowBatch:
    """Wraps the keys, values, slots and counters of one step of a scan."""
    keys = np.frombuffer(raw[0], np.uint64)
    values = np.frombuffer(raw[1], np.float32).reshape(len(keys), -1)
    if not with_state:
        return RowBatch(keys, values, {})
    return RowBatch(keys, values, StateLayout(info, len(keys)).unpack({
        "slots": np.frombuffer(raw[2], np.float32).reshape(len(keys), -1),
        "counters": np.frombuffer(raw[3], np.uint32).reshape(len(keys), -1)}))


def with_lr_scale(part: tuple[Any, ...], lr_scale: float) -> tuple[Any, ...]:
    """Returns a part of a push whose learning rate is scaled."""
    return part if lr_scale == 1 else (*part, {"lr_scale": float(lr_scale)})
