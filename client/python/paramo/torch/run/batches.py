"""Runs the loop over a run's batches, and counts its epochs."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import torch

from paramo.errors import FailedPrecondition
from paramo.internal import Link
from paramo.job import Shard, Shards
from paramo.torch import callers, open_runs
from paramo.torch.data.feed import Feed
from paramo.torch.data.ledger import Ledger
from paramo.torch.data.loader import LoaderSource
from paramo.torch.data.loop import Loop
from paramo.torch.data.pace import Pace
from paramo.torch.data.sampler import DatasetSource, Sampler
from paramo.torch.data.stored import StoredKeeper
from paramo.torch.messages import NEW_RUN, invalid, read_ahead_error, say, warn
from paramo.torch.run import preemption, stopping
from paramo.torch.run.state import RunState
from paramo.torch.run.stop_request import RunStopped
from paramo.torch.step import clipping
from paramo.torch.step.prefetcher import PrefetchedLoader

# So many loops in a row that do not advance the epoch are taken to be endless.
_STALLS_MAX = 20
_SHORTEN = (
    "To end an epoch early, limit the loader inside batches, as in "
    "optimizer.batches(itertools.islice(loader, 100))"
)


class _Begun(NamedTuple):
    """A loop, with the run's epoch and steps at its start."""

    loop: Loop
    epoch: int
    steps: int


class Batches:
    """Yields the batches of the run `watched`, which SIGTERM saves."""

    def __init__(
        self, state: RunState, pace: Pace, watched: Any, timeout: float
    ) -> None:
        self._state = state
        self._progress = state.progress
        self.pace = pace
        self._watched = watched
        adapts = state.decision.plan.adapts
        self.feed = Feed(pace, adapts, state.timing.waiting, timeout)
        self._has_epoch = state.policy.owns_epoch
        self.has_looped = self._has_own_loader = False
        self._latest: Loop | None = None
        self._unfinished: _Begun | None = None  # its data has the position
        self._stalls = 0
        self._has_continued = False

    @property
    def epoch(self) -> int:
        if not self._has_epoch:
            self._progress.epoch = self.pace.keeper.read().epoch
            self._has_epoch = True
        return self._progress.epoch

    def resumes_within_epoch(self) -> bool:
        """Whether the first loop is yet to come, and will continue an epoch."""
        if self.has_looped:
            return False
        ledger = self.feed.current()
        has_begun = ledger.epoch >= self.epoch and ledger.has_begun()
        return has_begun or self._progress.batch > 0

    def note_close(self) -> None:
        """Keeps the peers from waiting for more of this worker's loader."""
        if self._has_own_loader:
            self.pace.keeper.note_close()

    def prepare_load(self) -> None:
        """Call this before the workers meet to load a position, if this worker
        has taken no batch."""
        if isinstance(keeper := self.pace.keeper, StoredKeeper):
            keeper.release_own_lanes()

    def peers_read(self) -> bool:
        """Returns whether other workers are taking batches from the cluster."""
        if isinstance(keeper := self.pace.keeper, StoredKeeper):
            return not self.feed.has_begun and keeper.peers_read(keeper.read())
        return False

    def load(self, text: str | None, only_if_absent: bool = False) -> None:
        """Moves the ledger of a checkpoint to the cluster, if it is there."""
        if isinstance(keeper := self.pace.keeper, StoredKeeper):
            self._progress.data = None
            if text and not self.feed.has_begun:
                keeper.load(text, only_if_absent)
                self._has_epoch = self._state.policy.owns_epoch

    def run(self, loader: Any, accumulate: int | None) -> Iterator[Any]:
        following = None
        # A framework's Trainer counts its own epochs, and leaves each loop
        # after len(loader) batches, before the loop can end the run's epoch.
        if callers.framework_trains():
            self._end_own_loader()
            following = functools.partial(Loop, loader, accumulate)
        loop = Loop(loader, accumulate)
        self.pace.check()
        if not self.has_looped:
            self._check_data(loop)
        self.has_looped = True
        self._has_own_loader = isinstance(loop.source, LoaderSource)
        return self.one_epoch(loop, following)

    def one_epoch(
        self, loop: Loop, following: Callable[[], Loop] | None = None
    ) -> Iterator[Any]:
        """If the position is at the end of its epoch, the loop that `following`
        returns takes the next epoch instead."""
        if not torch.is_grad_enabled():
            raise invalid(
                "a loop over optimizer.batches runs without gradients, but "
                "would count as an epoch of training",
                "to evaluate, loop over a plain loader without batches",
            )
        pace = self.pace
        progress = self._progress
        epoch = self.epoch
        open_runs.note_training(self._watched)
        if self._state.policy.handles_sigterm:
            preemption.install()
        self._state.epochs.begin(epoch)
        was_left = self._follow_unfinished(loop, epoch)
        begun = _Begun(loop, epoch, progress.steps)
        if not loop.reading.starts_anew:  # which may yet be refused
            self._unfinished = begun
        self._latest = loop
        batches = pace.begin(loop, epoch) or self.feed.run(loop, epoch)
        batches = pace.around(loop, batches)
        pace.is_in_loop = True
        steps = None
        pushes = self._state.pipeline.steps.count
        is_unchecked = following is not None
        try:
            with (
                stopping.stopping_on_error(self._watched),
                contextlib.closing(batches),
            ):
                for batch in batches:
                    steps = progress.steps if steps is None else steps
                    self._unfinished = begun
                    self._state.timing.note_batch(loop.take_examples(batch))
                    yield batch
                    if is_unchecked and steps == progress.steps:
                        self._check_trained(pushes)
                    is_unchecked = False
                    pace.after_batch()
        finally:
            # A variable may have kept this loop alive until after the next.
            if self._latest is loop:
                self._latest = None
                pace.is_in_loop = False
        self._unfinished = None
        decision = self._state.decision
        is_resumed = was_left or (decision.is_open and decision.plan.keeps)
        was_over = steps is None and is_resumed
        if was_over and not following:
            say(
                f"epoch {epoch} has no batches left for this worker, "
                "so the code after the loop must allow for an empty epoch"
            )
        if steps == progress.steps:
            warn(
                "a loop over optimizer.batches took no step, but counts as "
                f"epoch {epoch}. To evaluate, loop over a plain loader without "
                "batches"
            )
        if progress.epoch == epoch:
            pace.end_epoch(epoch)
        if was_over and following:
            yield from self.one_epoch(following())

    def _check_trained(self, pushes: int) -> None:
        """Refuses Lightning's request for a second batch before it has trained
        the first, because each step would count the next batch too."""
        pipeline = self._state.pipeline
        if pipeline.steps.count > pushes or not callers.is_lightning():
            return
        has_rows = any(x.get() for x in pipeline.tables.all_gradients())
        dense = clipping.dense_gradients(self._state.optimizer)
        if not (has_rows or dense):
            raise read_ahead_error()

    def _end_own_loader(self) -> None:
        """Ends the epoch in which a loop has left this worker's own loader."""
        left = self._unfinished
        if left and isinstance(left.loop.source, LoaderSource):
            self._unfinished = None
            if left.epoch == self.epoch:
                self.pace.end_epoch(left.epoch)

    def _follow_unfinished(self, loop: Loop, epoch: int) -> bool:
        """Returns whether an earlier loop has left this epoch unfinished."""
        left = self._unfinished
        if left is None or left.epoch != epoch:
            self._stalls = 0
            return False
        is_same = loop.reading.follow(left.loop.reading)
        has_advanced = is_same and self._progress.steps > left.steps
        self._stalls = 0 if has_advanced else self._stalls + 1
        if self._stalls == _STALLS_MAX:
            self._stalls = 0
            raise FailedPrecondition(
                f"{_STALLS_MAX} loops in a row were left early without "
                f"advancing epoch {epoch}",
                action="loop over batches",
                hint="to skip a batch that fails, catch its error inside the "
                f"loop. {_SHORTEN}",
            )
        cause = f"the last loop has left epoch {epoch} unfinished"
        if not is_same:
            say(
                f"{cause}. This loop has another loader, which starts at its "
                f"beginning in the same epoch. {_SHORTEN}"
            )
        elif isinstance(loop.source, LoaderSource) and not self._has_continued:
            self._has_continued = True
            say(f"{cause}, so this loop continues it. {_SHORTEN}")
        return True

    def _check_data(self, loop: Loop) -> None:
        """Checks the loader before the first loop."""
        state = self._state
        source = loop.source
        if isinstance(source, DatasetSource):
            is_scheduled = "initial_lr" in state.optimizer.param_groups[0]
            source.check(self.pace.workers, is_scheduled)
        if self.epoch and not state.label:
            before = self.pace.keeper.read().data.get("examples")
            if before not in (None, source.data.get("examples")):
                warn(
                    f"{state.name!r} resumes at epoch {self.epoch} with other "
                    f"data. {NEW_RUN}"
                )

    def shards(self, shards: Shards, wrapped: Any) -> Iterator[Shard] | None:
        """Serves `job.shards()`, unless the coordinator has to lease the data.

        That is so for a job that has leased before, and for a policy that drops
        steps.
        """
        keeper = self.pace.keeper
        member = Link(self._state.cluster).member
        assert member and isinstance(keeper, StoredKeeper)
        if member.has_leased_data or member.drops_steps:
            return None
        return self._epochs(shards, wrapped, is_new=not member.first_clock)

    def _epochs(
        self, shards: Shards, wrapped: Any, is_new: bool
    ) -> Iterator[Shard]:
        if is_new:  # a new job takes all its data again
            keeper = self.pace.keeper
            name = keeper.roster().me.rpartition("/")[0]
            while (ledger := keeper.read()).job != name:
                keeper.commit(Ledger(job=name))
            if not self.feed.has_begun:
                self._progress.epoch = ledger.epoch
                self._has_epoch = True
        while self.epoch < shards._epochs:
            loader: Any = _ShardLoader(shards, self.epoch)
            if isinstance(wrapped, PrefetchedLoader):
                loader = wrapped.around(loader)
            request = self._state.stop
            stayed_open = request.stays_open
            request.stays_open = True
            try:
                yield from self.run(loader, None)
            except RunStopped:  # as for leased data, only the loop ends
                return
            finally:
                request.stays_open = stayed_open


class _ShardLoader:
    """Has the batches of one epoch, in the order that `job.shards` promises."""

    dataset = Shards  # each call of `job.shards` continues the same position

    def __init__(self, shards: Shards, epoch: int) -> None:
        self._shards = shards
        self._epoch = epoch
        self.batch_sampler = Sampler(
            shards._examples, shards._batch, shuffle=False
        )

    def __iter__(self) -> Iterator[Shard]:
        shards = self._shards
        epoch = self._epoch
        for positions in self.batch_sampler:
            number = epoch * shards._per_epoch + positions[0] // shards._batch
            yield shards._at(epoch, positions, number)
