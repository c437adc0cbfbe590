"""Lets a loop go back in an iterator, such as a generator."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from typing import Any

from paramo.torch.messages import invalid

# This bounds the memory of a loop that takes no step.
_KEPT_BATCHES_MAX = 64
_END = object()


class Replay:
    """Keeps the batches of the last step, which may yet fail, and later ones.

    Attributes:
        taken: the number of batches that the iterator has given.
    """

    def __init__(self, iterator: Iterator[Any]) -> None:
        self._iterator = iterator
        self._kept: deque[Any] = deque(maxlen=_KEPT_BATCHES_MAX)
        self._has_failed = False
        self.taken = 0

    def read(self, start: int, trained: Callable[[], int]) -> Iterator[Any]:
        """Yields the batches after the first `start`, which is at most `taken`.
        `trained` returns the number of batches up to the last step."""
        kept = self._kept
        known = len(kept) - (self.taken - start)
        if self._has_failed or known < 0:
            cause = "has raised an error" if known >= 0 else "has gone too far"
            raise invalid(
                f"the iterator {cause}, and cannot continue at batch {start}",
                "pass a new iterator, which starts at its beginning, or pass a "
                "DataLoader or a list",
            )
        yield from list(kept)[known:]
        last_step = start
        while (batch := self._take()) is not _END:
            yield batch
            if trained() > last_step:
                while kept and len(kept) > self.taken - last_step:
                    kept.popleft()
                last_step = trained()

    def _take(self) -> Any:
        """A generator that has raised an error only seems to have ended."""
        self._has_failed = True
        if (batch := next(self._iterator, _END)) is not _END:
            self._kept.append(batch)
            self.taken += 1
        self._has_failed = False
        return batch
