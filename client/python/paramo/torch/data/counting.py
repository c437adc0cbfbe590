"""Counts the examples in the batch of a plain loader, for the job's figures."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import numpy as np
from torch import Tensor

from paramo.torch.data.loader import batch_size_of, length_of

_DEPTH_MAX = 3


class ExampleCounter:
    """Takes the sizes from the loader, and looks at a batch only to recognize
    the last one, which may be smaller."""

    def __init__(self, loader: Any) -> None:
        self._size = batch_size_of(loader)
        self._total = length_of(loader) if self._size else 0

    def count(self, batch: Any) -> int:
        """Returns 0 if the loader has no batch size."""
        rest = self._total % self._size if self._total else None
        if not self._size or rest == 0:
            return self._size
        try:
            length = _first_length(batch, _DEPTH_MAX)
        except Exception:  # a figure must not end the training
            return self._size
        is_last = 0 < length < self._size and rest in (None, length)
        return length if is_last else self._size


def _first_length(value: Any, depth: int) -> int:
    if type(value) in (Tensor, np.ndarray):
        if getattr(value, "is_nested", False):  # it has no `shape`
            return int(value.size(0)) if value.ndim else 0
        return len(value) if value.ndim else 0
    if isinstance(value, Mapping):
        value = list(value.values())
    if not (depth and isinstance(value, list | tuple)):
        return 0
    lengths = (_first_length(x, depth - 1) for x in value)
    return next(filter(None, lengths), 0)
