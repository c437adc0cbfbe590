"""Lets a loop continue a loader that an earlier loop has left unfinished."""

from __future__ import annotations

import itertools
import random
from collections.abc import Iterable, Iterator
from typing import Any

import numpy as np
import torch

from paramo.torch.data.seek import Seek, has_indices, without_first
from paramo.torch.messages import warn

_END = object()


class Reading:
    """What this process knows of one epoch's passes over a loader.

    Args:
        data: identifies the examples. Another object means other examples.
        sampler: orders the examples of a DataLoader, or None.

    Attributes:
        starts_anew: the position is that of other data, and must be reset.
    """

    def __init__(self, data: Any, sampler: Any = None) -> None:
        self._data = data
        self._sampler = sampler
        self._order = getattr(sampler, "epoch", None)  # from `set_epoch`
        self.starts_anew = False
        self._shuffle: _Shuffle | None = None
        self._taken = 0  # the batches that an iterator has been asked for

    @property
    def knows_shuffle(self) -> bool:
        return self._shuffle is not None

    def follow(self, left: Reading) -> bool:
        """Returns whether the loop that was left had the same data."""
        is_same = self._data is left._data and self._order == left._order
        if is_same:
            self._shuffle = left._shuffle
            self._taken = left._taken
        self.starts_anew = not is_same
        return is_same

    def resume_iterator(self, count: int) -> int:
        """Returns how many of the first `count` batches an iterator has already
        given, or 0 for a loader that can be read again."""
        if self._taken > count:
            warn(
                "an iterator cannot go back, so the loop skips the batches "
                "that it has read after the last step. Pass a DataLoader or a "
                "list to batches"
            )
            self._taken = count
        return self._taken

    def seek(self, batches: Any, count: int, has_state: bool = False) -> Seek:
        """Skips `count` of `batches`, which is the loader or a pass over it.
        The order is that of the first pass, unless the loader restores it."""
        if has_state:
            return Seek(batches, count)
        if isinstance(self._data, Iterator):
            return Seek(self._counting(iter(batches)), count)
        shuffle = self._shuffle if count else None
        self._shuffle = shuffle or _Shuffle(self._data, self._sampler)
        if count and has_indices(batches):
            if shuffle and shuffle.reuses_workers:
                return Seek(without_first(batches, count, shuffle.repeat), 0)
            batches = without_first(batches, count, iter)
            count = 0
        return Seek(shuffle.repeat(batches) if shuffle else batches, count)

    def _counting(self, batches: Iterator[Any]) -> Iterator[Any]:
        self._taken += 1  # an error loses the batch too
        while (batch := next(batches, _END)) is not _END:
            yield batch
            self._taken += 1
        self._taken -= 1


class _Shuffle:
    """The states of the random generators before a pass over a loader.

    Attributes:
        reuses_workers: the pass draws no seed for the loader's processes, so
            the sampler is the first to draw.
    """

    def __init__(self, loader: Any, sampler: Any) -> None:
        self._global = _global_states()
        own = (getattr(x, "generator", None) for x in (loader, sampler))
        self._own = [
            (x, x.get_state()) for x in own if isinstance(x, torch.Generator)
        ]
        self.reuses_workers = getattr(loader, "_iterator", None) is not None

    def repeat(self, items: Iterable[Any]) -> Iterator[Any]:
        """A sampler draws its order for the first item. The program's own
        random numbers then continue where they were."""
        current = _global_states()
        try:
            _set_global_states(*self._global)
            for generator, state in self._own:
                generator.set_state(state)
            rest = iter(items)
            first = list(itertools.islice(rest, 1))
        finally:
            _set_global_states(*current)
        yield from itertools.chain(first, rest)


def _global_states() -> tuple[Any, Any, Any]:
    return torch.get_rng_state(), np.random.get_state(), random.getstate()


def _set_global_states(of_torch: Any, of_numpy: Any, of_python: Any) -> None:
    torch.set_rng_state(of_torch)
    np.random.set_state(of_numpy)
    random.setstate(of_python)
