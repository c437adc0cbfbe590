"""The batches of a run whose dense layers are on the workers."""

from __future__ import annotations

import functools
import itertools
import time
from collections.abc import Generator, Iterator
from typing import TYPE_CHECKING, Any

from paramo.torch.allreduce.agenda import Kind
from paramo.torch.allreduce.group_keeper import GroupKeeper
from paramo.torch.allreduce.member import Request
from paramo.torch.allreduce.tally import Offer
from paramo.torch.data import shards
from paramo.torch.data.feed import Feed, Keeper, Waited
from paramo.torch.data.ledger import WORKERS, Ledger
from paramo.torch.data.loader import (
    USE_SAMPLER,
    LoaderSource,
    batch_size_of,
    has_state,
    warn_if_shuffled,
    warn_of_batch_size,
)
from paramo.torch.data.loop import Loop, warn_if_untrained
from paramo.torch.data.masks import Mask
from paramo.torch.data.pushes import Pushes
from paramo.torch.data.seek import PATIENCE_SECONDS, Seek
from paramo.torch.data.stored import StoredKeeper
from paramo.torch.messages import warn
from paramo.torch.registry import registry
from paramo.torch.step import preemption

if TYPE_CHECKING:
    from paramo.torch.allreduce.hybrid import HybridOptimizer
    from paramo.torch.allreduce.replicated import ReplicatedOptimizer


class Batches:
    """A worker without batches sits out rounds, and later gets the state.

    A loader that has neither a Sampler nor a state is only counted: all workers
    are taken to be at the same batch of their loaders.

    Attributes:
        unstepped: the batches of such a loader since the last step.
    """

    pause_max = 0.1

    def __init__(
        self,
        optimizer: ReplicatedOptimizer,
        size: int,
        rank: int | None,
        adapts: bool,
    ) -> None:
        self._optimizer, self._size = optimizer, size
        self._member, self._replica = optimizer._member, optimizer._replica
        self._tally = self._member.tally
        self.keeper = self._make_keeper(rank)
        self.feed = Feed(self.keeper, self, adapts)
        self._tally.make_offer = self._offer
        self.unstepped = 0
        self._has_looped = False
        self._rehearses = False  # see `Seat.open`

    def run(self, loop: Loop, thread: int) -> Iterator[Any]:
        """Yields one epoch. `thread` has called `batches`."""
        optimizer, checks = self._optimizer, self._optimizer._checks
        source, loader = loop.source, loop.loader
        is_counted = isinstance(source, LoaderSource) and not (
            has_state(loader) and self._can_keep()
        )
        epoch, self.unstepped = optimizer.epoch, 0
        work, skipped_first = (
            (optimizer._backward.gradients, checks.steps),
            False,
        )
        checks.before_read(thread, skipped_first)
        optimizer._run.iteration.settle()
        preemption.watch(optimizer)
        checks.is_in_epoch = True
        self._check_kind(loop, epoch, is_counted)
        batches = warn_if_untrained(
            (self._counted if is_counted else self._fed)(loop, epoch),
            optimizer,
            epoch,
        )
        try:
            with preemption.stopping_on_error(optimizer):
                for batch in batches:
                    yield batch
                    if work == (optimizer._backward.gradients, checks.steps):
                        # Local steps count no gradients.
                        skipped_first = not optimizer._local
                    checks.before_read(thread, skipped_first)
                    optimizer._run.iteration.settle()
                    if optimizer._is_open and not optimizer._local:
                        optimizer._run.save_early()
        except GeneratorExit:
            if optimizer._is_open and source.break_ends_epoch:
                self._end_epoch()
            raise
        finally:
            checks.is_in_epoch = False
        if optimizer.epoch == epoch:
            self._end_epoch()

    def after_step(self) -> None:
        if self._member.is_current and self.unstepped:
            self._replica.progress.batch += self.unstepped
            self._replica.progress.workers = self._size
        self.unstepped = 0
        self.feed.note_step(WORKERS, is_last=True)

    def load(self, text: str | None) -> None:
        """Called when the state of a checkpoint has become this worker's."""

    def wait(self, epoch: int, is_unfinished: bool) -> Waited:
        optimizer = self._optimizer
        optimizer._check_open()
        optimizer._end_period()
        optimizer._backward.cancel()
        is_first = optimizer._backward.is_first and not self.feed.unstepped
        agenda = self._member.sit_out(is_first, is_unfinished * (epoch + 1))
        if agenda.kind == Kind.IDLE:
            epochs = [agenda.headers[x].checksum for x in agenda.ranks]
            goes_on = any(0 < x <= epoch + 1 for x in epochs)
            return Waited(goes_on, not is_unfinished)
        has_stepped = agenda.kind in (Kind.GRADIENTS, Kind.STEP, Kind.EPOCH)
        return Waited(is_unfinished or not has_stepped, True)

    def catch_up(self) -> bool:
        if self._member.is_current:
            return False
        seat = self._member.seat
        self._rehearses, seat.is_rehearsing = seat.is_rehearsing, False
        self._optimizer._perform(Request(Kind.START, is_first=True))
        return True

    def resume(self) -> None:
        if self._rehearses:
            self._rehearses, self._member.seat.is_rehearsing = False, True
            self._member.fall_behind()
        elif not self._member.seat.is_rehearsing:
            self.catch_up()

    def has_lost_batches(self) -> bool:
        has_lost, self._tally.has_lost = self._tally.has_lost, False
        return has_lost

    def discard_gradients(self) -> None:
        if not self._optimizer._backward.is_reduced:
            self._optimizer.zero_grad()

    def apply_mask(self, mask: Mask) -> None:
        pass

    def between_steps(self, is_idle: bool) -> None:
        self._optimizer._sigterm_stop.between_steps(is_idle)

    def _make_keeper(self, rank: int | None) -> Keeper:
        return GroupKeeper(self._member, self._size, rank, self.catch_up)

    def _can_keep(self) -> bool:
        return True

    def _offer(self) -> Offer:
        return Offer(self.feed.handed())

    def _fed(self, loop: Loop, epoch: int) -> Generator[Any, None, None]:
        return self.feed.run(loop, epoch)

    def _counted(self, loop: Loop, epoch: int) -> Generator[Any, None, None]:
        optimizer, each = self._optimizer, loop.accumulate
        self._check_size(batch_size_of(loop.loader))
        start = self._replica.progress.batch
        batches = self._seek(loop.loader, start, epoch)
        # A joiner does not chase the batches that the run took meanwhile.
        index = max(start, self._replica.progress.batch)
        lists = iter(lambda: list(itertools.islice(batches, each)), [])
        self.between_steps(is_idle=False)
        for item in loop.prefetched(lists if each else batches):
            if optimizer.epoch != epoch:  # the others went on without it
                return
            count = len(item) if each else 1
            index += count
            if index > self._replica.progress.batch + self.unstepped:
                self.unstepped += count
                yield item
                if not self.unstepped:
                    self.between_steps(is_idle=False)
        if optimizer.epoch == epoch:
            optimizer._wait_for(Kind.EPOCH)

    def _seek(self, loader: Any, count: int, epoch: int) -> Iterator[Any]:
        if count:
            warn_if_shuffled(loader)
        seek = Seek(loader, count)
        wait = PATIENCE_SECONDS if self._member.is_late else None
        while (batches := seek.result(wait)) is None:
            wait = 0
            if not self.wait(epoch, is_unfinished=True).was_paced:
                time.sleep(self.pause_max)
        if wait == 0:
            self.resume()
        return batches

    def _check_kind(self, loop: Loop, epoch: int, is_counted: bool) -> None:
        """A counted loader and the ledger do not know of each other."""
        if self._has_looped:
            return
        self._has_looped, progress = True, self._replica.progress
        if is_counted:
            ledger = self.keeper.read()
            has_changed = ledger.epoch == epoch and bool(
                ledger.cursor or any(x.offset for x in ledger.lanes)
            )
        else:
            is_loader = isinstance(loop.source, LoaderSource)
            has_changed = bool(progress.batch) and not is_loader
        if has_changed:
            warn(
                f"epoch {epoch} began with another kind of loader, so it is "
                "repeated from its start"
            )

    def _check_size(self, batch_size: int) -> None:
        progress = self._replica.progress
        if progress.batch and progress.batch_size not in (0, batch_size):
            warn_of_batch_size(progress.epoch, progress.batch_size, batch_size)
        progress.batch_size = batch_size
        if progress.batch and progress.workers not in (0, self._size):
            warn(
                f"epoch {progress.epoch} began with the loaders of "
                f"{progress.workers} workers, so the {self._size} workers "
                f"repeat it from its start. {USE_SAMPLER}"
            )
            progress.batch = 0

    def _end_epoch(self) -> None:
        self._optimizer._run.iteration.end_epoch()
        self.unstepped = 0


class HybridBatches(Batches):
    """The tables decide the position, and the dense layers are one more part
    that may have a batch or lack it."""

    keeper: StoredKeeper
    _optimizer: HybridOptimizer

    def __init__(self, optimizer: HybridOptimizer, *options: Any) -> None:
        super().__init__(optimizer, *options)
        self.pushes = Pushes(optimizer, self.keeper, self.feed)
        optimizer.job._feed = functools.partial(shards.feed, optimizer)
        self._membership = optimizer.job._core  # in which it got its lanes
        self.load(self._replica.progress.ledger().encode(), only_if_absent=True)

    def load(self, text: str | None, only_if_absent: bool = False) -> None:
        progress = self._replica.progress
        if progress.data and text and not self.feed.has_begun:
            self.keeper.load(text, only_if_absent)
        progress.data = None

    def set_epoch(self, epoch: int) -> None:
        self._replica.progress.epoch = epoch

    def identities(self, have_finished: bool) -> list[int]:
        return self._tally.identities(have_finished)

    def offsets(self, ledger: Ledger) -> dict[int, int]:
        self._tally.keep(ledger)
        return self._tally.offsets()

    def has_lost_batches(self) -> bool:
        before, self._membership = self._membership, self._optimizer.job._core
        return super().has_lost_batches() or before is not self._membership

    def apply_mask(self, mask: Mask) -> None:
        self.pushes.apply(mask)
        if self._is_replay() and not self._optimizer._backward.is_reduced:
            for parameter in self._replica.parameters:
                parameter.grad = None

    def _make_keeper(self, rank: int | None) -> Keeper:
        model = self._optimizer._bound_model
        return StoredKeeper(self._optimizer, model, self, rank)

    def _offer(self) -> Offer:
        marks = self.feed.handed()
        is_void = self._membership is not self._optimizer.job._core
        return Offer(marks, self._is_replay(), bool(marks) and is_void)

    def _can_keep(self) -> bool:
        return self.keeper.is_supported()

    def _is_replay(self) -> bool:
        return any(piece.part == WORKERS for piece in self.feed.mask)

    def _fed(self, loop: Loop, epoch: int) -> Generator[Any, None, None]:
        registry(self._optimizer._cluster).pushes = self.pushes
        self._optimizer._run.session = self.keeper.session
        return super()._fed(loop, epoch)
