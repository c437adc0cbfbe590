"""Serves `job.shards()` through an optimizer's `batches`."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from paramo.job import Shard, Shards
from paramo.torch.data.ledger import Ledger
from paramo.torch.data.sampler import Sampler
from paramo.torch.data.stored import StoredKeeper
from paramo.torch.step.prefetcher import PrefetchedLoader


class _Loader:
    """Has the batches of one epoch, in the order that `job.shards` promises."""

    def __init__(self, shards: Shards, epoch: int) -> None:
        self._shards, self._epoch = shards, epoch
        self.batch_sampler = Sampler(
            shards._examples, shards._batch, shuffle=False
        )

    def __iter__(self) -> Iterator[Shard]:
        shards, epoch = self._shards, self._epoch
        for positions in self.batch_sampler:
            number = epoch * shards._per_epoch + positions[0] // shards._batch
            yield shards._at(epoch, positions, number)


def feed(
    optimizer: Any, shards: Shards, wrapped: Any
) -> Iterator[Shard] | None:
    """Returns None if the coordinator has to lease the data instead.

    That is so for a job that has leased before, for a policy that drops steps,
    and for servers of an earlier release.
    """
    keeper: StoredKeeper = optimizer._batches.keeper
    if shards._job._joined().has_data or not keeper.is_supported():
        return None
    return _epochs(optimizer, keeper, shards, wrapped)


def _epochs(
    optimizer: Any, keeper: StoredKeeper, shards: Shards, wrapped: Any
) -> Iterator[Shard]:
    job = shards._job
    if not job._core.first_clock:  # a new job takes all its data again
        name = keeper.team().me.rpartition("/")[0]
        while (ledger := keeper.read()).job != name:
            keeper.commit(Ledger(job=name))
        if not optimizer._batches.feed.has_begun:
            optimizer._batches.set_epoch(ledger.epoch)
    while optimizer.epoch < shards._epochs:
        loader: Any = _Loader(shards, optimizer.epoch)
        if isinstance(wrapped, PrefetchedLoader):
            loader = wrapped.around(loader)
        for shard in optimizer.batches(loader):
            if job.phase == "stopped":
                return
            yield shard
