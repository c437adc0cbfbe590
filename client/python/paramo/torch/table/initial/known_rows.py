"""Holds the values of some rows of a matrix."""

from __future__ import annotations

import torch
from torch import Tensor


class KnownRows:
    """Maps keys to float32 rows on the CPU.

    A call costs time only for the rows that it names, because a program may
    write a vocabulary row by row. The keys of one call must be distinct.
    """

    def __init__(self, dim: int) -> None:
        self._slots: dict[int, int] = {}  # by key
        self._values = torch.empty(0, dim, dtype=torch.float32, device="cpu")

    def missing(self, keys: Tensor) -> Tensor:
        """Returns those of the keys [n] that have no row."""
        return _as_tensor([x for x in keys.tolist() if x not in self._slots])

    def get(self, keys: Tensor) -> Tensor:
        """Returns a copy of these rows, [n, dim]."""
        return self._values[_as_tensor([self._slots[x] for x in keys.tolist()])]

    def put(self, keys: Tensor, rows: Tensor) -> None:
        slots = self._slots
        places = [slots.setdefault(x, len(slots)) for x in keys.tolist()]
        # The rows must stay writable after a read in inference mode.
        with torch.inference_mode(False), torch.no_grad():
            if len(slots) > len(self._values):
                spare = self._values.new_empty(len(slots), rows.shape[1])
                self._values = torch.cat([self._values, spare])
            self._values[_as_tensor(places)] = rows.to(self._values)

    def keys(self) -> Tensor:
        return _as_tensor(list(self._slots))

    def remove(self, first: int, end: int) -> None:
        """Removes the rows from the key `first` to the one before `end`."""
        kept = _as_tensor([x for x in self._slots if not first <= x < end])
        rows = self.get(kept)
        self._slots.clear()
        self.put(kept, rows)


def _as_tensor(numbers: list[int]) -> Tensor:
    return torch.tensor(numbers, dtype=torch.int64, device="cpu")
