"""Skips the first batches of a loader that Paramo cannot position."""

from __future__ import annotations

import copy
import itertools
import threading
from collections.abc import Iterable, Iterator
from typing import Any

from torch.utils.data import DataLoader, IterableDataset

# A seek that takes longer lets the peers go on meanwhile.
PATIENCE_SECONDS = 0.5


class _Skipping:
    def __init__(self, sampler: Iterable[Any], count: int) -> None:
        self._sampler, self._count = sampler, count

    def __iter__(self) -> Iterator[Any]:
        yield from itertools.islice(self._sampler, self._count, None)


class Seek:
    """Skips the indices of a DataLoader. Other loaders load on a thread."""

    def __init__(self, loader: Iterable[Any], count: int) -> None:
        if count and has_indices(loader):
            loader = copy.copy(loader)
            fields = vars(loader)
            name = (
                "sampler"
                if fields["batch_sampler"] is None
                else "batch_sampler"
            )
            fields[name], count = _Skipping(fields[name], count), 0
            fields["persistent_workers"] = False
        self._iterator = iter(loader)
        self._error: Exception | None = None
        self._done = threading.Event()
        if count:
            threading.Thread(
                target=self._skip,
                args=(count,),
                name="paramo-seek",
                daemon=True,
            ).start()
        else:
            self._done.set()

    def result(self, timeout: float | None = None) -> Iterator[Any] | None:
        """Returns the rest of the batches, or None after `timeout` seconds."""
        if not self._done.wait(timeout):
            return None
        if self._error is not None:
            raise self._error
        return self._iterator

    def _skip(self, count: int) -> None:
        try:
            for _ in itertools.islice(self._iterator, count):
                pass
        except Exception as error:
            self._error = error
        finally:
            self._done.set()


def has_indices(loader: Any) -> bool:
    """Whether a `Seek` loads none of the batches that it skips."""
    return (
        isinstance(loader, DataLoader)
        and type(loader).__iter__ is DataLoader.__iter__
        and not isinstance(loader.dataset, IterableDataset)
    )
