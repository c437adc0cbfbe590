"""Positions a plain loader by one count of batches that all workers share."""

from __future__ import annotations

import itertools
import time
from collections.abc import Iterator
from typing import Any

from paramo.errors import FailedPrecondition
from paramo.torch.data import loader as loaders
from paramo.torch.data.ledger import Keeper
from paramo.torch.data.loader import LoaderSource
from paramo.torch.data.loop import Loop
from paramo.torch.data.pace import Epoch, Pace
from paramo.torch.data.position import Position
from paramo.torch.data.seek import PATIENCE_SECONDS
from paramo.torch.messages import invalid, warn


class CountedLoader:
    """All `size` workers are taken to be at the same batch of their loaders.

    Args:
        rank: this worker's, if its launcher or the program has given one.

    Attributes:
        unstepped: the batches since the last step.
        may_be_share: the program has read `rank` and `size`.
    """

    def __init__(self, progress: Position, size: int, rank: int | None) -> None:
        self._progress = progress
        self._size = size
        self._rank = rank
        self.unstepped = 0
        self._has_looped = False
        self.may_be_share = False
        self._length = 0

    def marks(self) -> dict[int, int]:
        """Returns what tells the group the length of this worker's loader."""
        is_read = self.unstepped and self._length
        return {-self._length: self._progress.epoch + 1} if is_read else {}

    def check_workers(self, present: int) -> None:
        """Precedes each exchange of gradients. The step would count the batches
        of absent workers as trained."""
        if self.unstepped and present < self._size:
            raise FailedPrecondition(
                f"only {present} of the process group's {self._size} workers "
                "are left, and no other worker has their examples",
                action="take a step",
                hint="start all workers again. With a paramo.torch.Sampler, "
                "the others take over a lost worker's data",
            )

    def begin(self, loop: Loop, keeper: Keeper, is_counted: bool) -> None:
        """Called for every loop. The count and the ledger ignore each other."""
        progress = self._progress
        self.unstepped = 0
        if loop.reading.starts_anew:
            progress.batch = 0
        if self._has_looped:
            return
        self._has_looped = True
        if is_counted:
            ledger = keeper.read()
            has_begun = ledger.cursor or any(x.offset for x in ledger.lanes)
            has_changed = ledger.epoch == progress.epoch and has_begun
        else:
            is_loader = isinstance(loop.source, LoaderSource)
            has_changed = progress.batch and not is_loader
        if has_changed:
            warn(
                f"epoch {progress.epoch} began with another kind of loader, so "
                "it is repeated from its start"
            )

    def read(self, loop: Loop, epoch: int, pace: Pace, is_late: bool) -> Epoch:
        """`is_late`: the peers train on while this worker seeks."""
        progress = self._progress
        each = loop.accumulate
        self._check_size(loaders.batch_size_of(loop.loader))
        self._check_length(loaders.length_of(loop.loader), is_late)
        start = progress.batch
        if is_late and start:
            self.check_share(loop.loader, epoch)
        batches = _seek(loop, progress, epoch, pace, is_late)
        # A joiner does not chase the batches that the run took meanwhile.
        index = max(start, progress.batch)
        lists = iter(lambda: list(itertools.islice(batches, each)), [])
        pace.between_steps(False)
        for item in loop.prefetched(lists if each else batches):
            if progress.epoch != epoch:  # the others went on without it
                return
            index += (count := len(item) if each else 1)
            if index > progress.batch + self.unstepped:
                self.unstepped += count
                yield item
                if not self.unstepped:
                    pace.between_steps(False)

    def hand_over(self, loop: Loop, is_late: bool) -> None:
        """Gives the count to a loader that has a lane, if the count fits it."""
        if self._progress.batch and isinstance(loop.source, LoaderSource):
            self._check_size(loaders.batch_size_of(loop.loader))
            self._check_length(loaders.length_of(loop.loader), is_late)
            loop.source.first = self._progress.batch

    def after_step(self, counts: bool) -> None:
        if counts and self.unstepped:
            self._progress.batch += self.unstepped
            self._progress.workers = self._size
        self.unstepped = 0

    def check_share(self, loader: Any, epoch: int) -> None:
        """Checks the loader of a worker that joins without a known rank."""
        shares = getattr(loaders.index_sampler_of(loader), "num_replicas", 1)
        if self._rank is None and (shares > 1 or self.may_be_share):
            raise invalid(
                f"this worker joins epoch {epoch} without $RANK or rank=, so a "
                "loader that divides the data by rank may have a peer's share",
                "give it the rank of the worker that it replaces, and divide "
                "the data by that rank. Or use a paramo.torch.Sampler",
            )

    def _check_length(self, length: int, is_late: bool) -> None:
        """A late worker may have a share that no peer has had."""
        progress = self._progress
        before = self._progress.lengths()
        self._length = length
        if length and before and length not in before and not is_late:
            if progress.batch:
                loaders.warn_of_length(progress.epoch, before, length)
            progress.batch = 0
            before = set()
        progress.keep_lengths(before)

    def _check_size(self, batch_size: int) -> None:
        progress = self._progress
        before = self._progress.batch_size
        if progress.batch and before not in (0, batch_size):
            loaders.warn_of_batch_size(progress.epoch, before, batch_size)
            progress.batch = 0
        progress.batch_size = batch_size
        if progress.batch and progress.workers not in (0, self._size):
            loaders.warn_of_workers(
                progress.epoch, progress.workers, self._size
            )
            progress.batch = 0


def _seek(
    loop: Loop, progress: Position, epoch: int, pace: Pace, is_late: bool
) -> Iterator[Any]:
    reading = loop.reading
    count = progress.batch
    loader, start = reading.reopen(count, lambda: progress.batch)
    seek = reading.seek(loader, count - start)
    wait = PATIENCE_SECONDS if is_late else None
    while (batches := seek.result(wait)) is None:
        wait = 0
        if not pace.wait(epoch, is_unfinished=True).was_paced:
            time.sleep(pace.pause_max)
    if wait == 0:
        pace.resume()
    return batches
