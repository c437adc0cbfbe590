"""Lets a loop continue a loader that an earlier loop has left unfinished."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

from paramo.torch.data.first_pass import FirstPass
from paramo.torch.data.replay import Replay
from paramo.torch.data.seek import Seek, has_indices, without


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
        self._epoch = getattr(sampler, "epoch", None)  # from `set_epoch`
        self.starts_anew = False
        self._first: FirstPass | None = None
        self._repeats = False  # even if no batch is skipped
        self._replay = Replay(data) if isinstance(data, Iterator) else None

    @property
    def knows_order(self) -> bool:
        """Whether it repeats the order of an earlier pass, or else raises."""
        return bool(self._first or (self._replay and self._replay.taken))

    def save_order(self) -> str:
        """Returns the order of the pass that has yielded its first batch."""
        assert self._first is not None
        return self._first.save()

    def load_order(self, saved: str) -> None:
        """Makes the next pass repeat the one of `save_order`."""
        self._first = FirstPass(self._data, self._sampler)
        self._first.load(saved)
        self._repeats = True

    def follow(self, left: Reading) -> bool:
        """Returns whether the loop that was left had the same data."""
        is_same = self._data is left._data and self._epoch == left._epoch
        if is_same:
            self._first = left._first
            self._replay = left._replay
        self.starts_anew = not is_same
        return is_same

    def reopen(self, count: int, trained: Callable[[], int]) -> tuple[Any, int]:
        """Returns what to read of a loader without a state, and how many of the
        first `count` batches that leaves out. `trained` is as for `Replay`."""
        if self._replay is None:
            return self._data, 0
        start = min(count, self._replay.taken)
        return self._replay.read(start, trained), start

    def seek(self, batches: Any, count: int) -> Seek:
        """Skips `count` of `batches`, which are those of `reopen`."""
        if self._replay:
            return Seek(batches, count)
        repeats = count or self._repeats
        self._repeats = False
        if repeats and self._first:
            return self._first.repeat(batches, count)
        self._first = FirstPass(self._data, self._sampler)
        if count and has_indices(batches):
            return Seek(without(batches, range(count)), 0)
        return Seek(self._first.record(iter(batches)), count)
