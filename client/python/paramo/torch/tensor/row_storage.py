"""Keys and their rows, which may be a part of a matrix of several tables."""

from __future__ import annotations

from typing import Any

import torch
from torch import Tensor


class RowStorage:
    """Stays in its group while operators change the rows in place.

    Attributes:
        group, index: the `GroupGradient` and its member, if there is one.
    """

    group: Any = None
    index = 0
    _keys: Tensor | None = None
    _values: Any = None

    @property
    def keys(self) -> Tensor:
        """[n] distinct int64, on the CPU."""
        if self._keys is None:
            self._keys = self.group.keys(self.index)
        return self._keys

    @keys.setter
    def keys(self, keys: Tensor) -> None:
        if keys is not self._keys:
            self.leave_group()
            self._keys = keys

    @property
    def values(self) -> Tensor:
        """[n, dim]."""
        group = self.group
        values: Tensor = group.member(self.index) if group else self._values
        return values

    @values.setter
    def values(self, values: Tensor) -> None:
        if not (self.group and values is self.values):
            self.leave_group()
            self._values = values

    def leave_group(self) -> None:
        if self.group:
            self._keys, self._values = self.keys, self.values
            self.group = None

    def take_storage(self, other: RowStorage) -> None:
        self.group, self.index = other.group, other.index
        self._keys, self._values = other._keys, other._values

    def has_keys_below(self, count: int) -> bool:
        if self.group:
            return bool(self.group.highest[self.index] < count)
        return bool(((self.keys >= 0) & (self.keys < count)).all())

    def move(self, device: torch.device) -> None:
        if self.group and self.group.move(device):
            return
        if self.values.device != device:
            self.values = self.values.to(device)
