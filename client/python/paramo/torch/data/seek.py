"""Skips the first batches of a loader that Paramo cannot position."""

from __future__ import annotations

import copy
import itertools
from collections.abc import Callable, Iterable, Iterator
from concurrent import futures
from typing import Any

from torch.utils.data import DataLoader, IterableDataset

from paramo.torch import private
from paramo.torch.data.background import in_background

# A seek that takes longer lets the peers go on meanwhile.
PATIENCE_SECONDS = 0.5


def _skipping(
    sampler: Iterable[Any], skipped: range, read: Callable[[Any], Iterator[Any]]
) -> Iterator[Any]:
    """A generator starts the sampler only when the loader asks for indices."""
    indices = read(sampler)
    yield from itertools.islice(indices, skipped.start)
    yield from itertools.islice(indices, len(skipped), None)


def without(
    loader: Any, skipped: range, read: Callable[[Any], Iterator[Any]] = iter
) -> Any:
    """Copies a loader that `has_indices`, and leaves out the batches with these
    numbers. `read` iterates over its sampler."""
    loader = copy.copy(loader)
    fields = vars(loader)
    name = "sampler" if fields["batch_sampler"] is None else "batch_sampler"
    fields[name] = _skipping(fields[name], skipped, read)
    fields["persistent_workers"] = False
    return loader


class Seek:
    """Loads and discards a loader's first batches, on a thread."""

    def __init__(self, loader: Iterable[Any], count: int) -> None:
        self._iterator = iter(loader)
        self._call: futures.Future[Any] | None = None
        if count:
            skip = itertools.islice(self._iterator, count, count)
            self._call = in_background("paramo-seek", lambda: list(skip))

    def result(self, timeout: float | None = None) -> Iterator[Any] | None:
        """Returns the rest of the batches, or None after `timeout` seconds."""
        if self._call:
            if not futures.wait([self._call], timeout).done:
                return None
            self._call.result()  # raises the loader's error
        return self._iterator


def has_indices(loader: Any) -> bool:
    """Whether batches can be skipped without loading them."""
    return (
        isinstance(loader, DataLoader)
        and type(loader).__iter__ is DataLoader.__iter__
        and not isinstance(loader.dataset, IterableDataset)
        and private.IS_TESTED  # `without` replaces read-only fields
    )
