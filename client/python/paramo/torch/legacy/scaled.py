"""Holds the pushes of `EmbeddingBags` until a GradScaler's `update`."""

from __future__ import annotations

import functools
import weakref
from collections.abc import Callable
from typing import Any


def after_update(scaler: Any, method: Callable[[bool], None]) -> None:
    """Calls `method` after each `update`, with whether the step overflowed.

    A GradScaler has no hooks, so this replaces that method in this instance.
    """
    if not isinstance(scaler.update, _Update):
        scaler.update = _Update(scaler)
    scaler.update.listeners.append(weakref.WeakMethod(method))


class _Update:
    def __init__(self, scaler: Any) -> None:
        self._scaler = scaler
        self._update = scaler.update
        self.listeners: list[Any] = []

    def __call__(self, new_scale: Any = None) -> None:
        before = self._scaler.get_scale()
        self._update(new_scale)
        overflowed = new_scale is None and self._scaler.get_scale() < before
        for listener in self.listeners:
            if method := listener():
                method(overflowed)

    def __reduce__(self) -> Any:
        return functools.partial, (type(self._scaler).update, self._scaler)
