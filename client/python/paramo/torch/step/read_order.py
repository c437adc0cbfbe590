"""Decides how early a loader may be read without changing the results.

A loader that overwrites its last batch is read inside `step`. One that draws
from a global random generator is not read ahead at all, because the loop may
draw from it at any time. Batches that are only announced are not read from an
iterator, nor from a loader that reuses a few buffers.
"""

from __future__ import annotations

import contextlib
import random
from collections.abc import Iterator, Sized
from typing import Any

import numpy as np
import torch
from torch import Tensor

from paramo.torch.messages import warn
from paramo.torch.step import batch_tensors

# Batches that are read only to announce their keys.
FAR_BATCHES = 2

# Two equal batches prove nothing, so the loader is watched up to so often.
_TRIALS = 3
_DRAWING_READS_MAX = 3  # in a row, before a warning


class ReadOrder:
    """Watches one pass over a loader."""

    def __init__(self, loader: Any) -> None:
        self._is_stored = type(loader) in (list, tuple, range, Tensor)
        self._keeps_batches = self._is_stored
        self._trials = _TRIALS
        self._states: list[Any] = []  # of the global generators
        self._drawing_reads = 0  # in a row; a shuffle draws only in the first
        self._loop_draws = False
        # An endless loader may shuffle only now and then.
        self._may_draw_later = not isinstance(loader, Sized)
        # After `break`, the program could go on with an iterator.
        self._is_iterator = isinstance(loader, Iterator)
        self._reads = 0
        self._survived = 0  # reads that have left a batch unchanged
        self._watched: tuple[Any, list[bytes], int] | None = None
        self._overwrites = False

    def allows_ahead(self) -> bool:
        """Whether `step` may read the next batch."""
        if self._drawing_reads >= _DRAWING_READS_MAX:
            warn(
                "the loader draws from a global random generator, so prefetch "
                "does not read ahead, which would change the results. Give the "
                "loader its own generator, or worker processes"
            )
        return not self._drawing_reads

    def allows_early(self) -> bool:
        """Whether it may be read before the current batch is computed."""
        self._loop_draws |= self._has_drawn()
        return self._keeps_batches and not (
            self._drawing_reads or (self._loop_draws and self._may_draw_later)
        )

    def allows_far(self, count: int) -> bool:
        """Whether `count` batches may be read ahead, if `allows_early`."""
        return self._is_stored or count <= self._survived

    def watch(self, trained: Any, count: int) -> None:
        """Checks that a batch survives `count` reads, which it does not if the
        loader fills a few buffers in turn. Called in each step."""
        if self._is_iterator or self._overwrites or self.allows_far(count):
            return
        if self._watched is None:
            self._watched = trained, _contents(trained), self._reads
        batch, before, first = self._watched
        if self._reads - first >= count:
            self._overwrites = _contents(batch) != before
            self._watched = None
            if not self._overwrites and _contents(trained) != before:
                self._survived = count

    @contextlib.contextmanager
    def reading(self) -> Iterator[None]:
        self._loop_draws |= self._has_drawn()
        yield
        self._reads += 1
        self._drawing_reads = (self._drawing_reads + 1) * self._has_drawn()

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

    def _has_drawn(self) -> bool:
        """Whether a generator has advanced since the last call."""
        if self._is_stored:
            return False
        before = self._states
        self._states = _generator_states()
        return before != self._states[: len(before)]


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
    tensors = batch_tensors.on_host(batch).values()
    return [
        (x.float() if x.is_floating_point() else x).numpy().tobytes()
        for x in tensors
    ]
