"""Decides whether a batch may be read before the previous one is trained.

That would change the results if the loader overwrites its last batch, or if it
shares a random generator with the loop. Such a loader is read inside `step`.
"""

from __future__ import annotations

import contextlib
import random
from collections.abc import Iterator, Sized
from typing import Any

import numpy as np
import torch
from torch import Tensor

from paramo.torch.step import key_sources, transfer

# Two equal batches prove nothing, so the loader is watched up to so often.
_TRIALS = 3


class ReadOrder:
    """Watches one pass over a loader, from its second batch on."""

    def __init__(self, loader: Any) -> None:
        self._is_stored = type(loader) in (list, tuple, range, Tensor)
        self._keeps_batches, self._trials = self._is_stored, _TRIALS
        self._states: list[Any] = []  # of the global generators
        self._of_loop: set[int] = set()  # the generators that it draws from
        self._of_loader: set[int] = set()
        # An endless loader may shuffle only now and then.
        self._may_draw_later = not isinstance(loader, Sized)

    def allows_early(self) -> bool:
        self._of_loop |= self._drawn()
        return self._keeps_batches and not (
            self._of_loop
            if self._may_draw_later
            else self._of_loop & self._of_loader
        )

    @contextlib.contextmanager
    def reading(self) -> Iterator[None]:
        is_first = not self._states
        self._of_loop |= set() if is_first else self._drawn()
        yield
        self._of_loader |= self._drawn()

    def contents(self, batch: Any) -> list[bytes] | None:
        """Returns what `compare` needs, or None once the answer is known."""
        is_open = self._trials and not self._keeps_batches
        return _contents(batch) if is_open else None

    def compare(self, before: list[bytes], batch: Any, following: Any) -> None:
        """`before` was in `batch` until the loader read `following`."""
        self._trials -= 1
        if _contents(batch) != before:
            self._trials = 0
        else:
            self._keeps_batches = _contents(following) != before

    def _drawn(self) -> set[int]:
        """Returns the generators that have advanced since the last call."""
        if self._is_stored:
            return set()
        before, self._states = self._states, _generator_states()
        return {i for i, x in enumerate(before) if x != self._states[i]}


def _generator_states() -> list[Any]:
    numpy: Any = np.random.get_state(legacy=False)
    states = [
        torch.get_rng_state().numpy().tobytes(),
        random.getstate(),
        [x.tobytes() if np.ndim(x) else x for x in numpy["state"].values()],
    ]
    if torch.cuda.is_initialized():
        states.append(torch.cuda.get_rng_state().tolist())
    return states


def _contents(batch: Any) -> list[bytes]:
    tensors = transfer.download_all(list(key_sources.tensors_of(batch)))
    return [
        (x.float() if x.is_floating_point() else x).numpy().tobytes()
        for x in tensors
    ]
