"""The batches of a run whose dense layers are on the servers."""

from __future__ import annotations

import enum
import zlib
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import numpy as np

from paramo.job import Job
from paramo.torch import peers
from paramo.torch.data.feed import Feed, Waited
from paramo.torch.data.loop import Loop, warn_if_untrained
from paramo.torch.data.masks import Mask
from paramo.torch.data.pushes import Notes, Pushes
from paramo.torch.data.receipts import STEPS_KEY
from paramo.torch.data.stored import StoredKeeper
from paramo.torch.model.bound import BoundModel
from paramo.torch.registry import registry
from paramo.torch.step import preemption

if TYPE_CHECKING:
    from paramo.torch.servers.optimizer import DistributedOptimizer
    from paramo.torch.servers.saves import Saves

_EPOCHS = 1 << 21  # a note has the epoch modulo this
# The model's step is derived from the job's clock since the last save.
_EMPTY_ROUNDS_PER_SAVE = 64


class _Flag(enum.IntFlag):
    STEPPED = 1
    UNFINISHED = 2  # the worker knows of batches that its epoch still has
    AVERAGES = 4


class Batches:
    """A worker without batches ends empty steps, so that no peer waits for it.

    Each step leaves a note in the row of its rank. Under BSP all workers read
    the same notes after a round, and so leave an epoch at the same clock.
    """

    def __init__(
        self, optimizer: DistributedOptimizer, model: BoundModel, adapts: bool
    ) -> None:
        self._optimizer, self._cluster = optimizer, model.cluster
        self.keeper = StoredKeeper(optimizer, model)
        self.feed = Feed(self.keeper, self, adapts)
        self.pushes = Pushes(
            optimizer, self.keeper, self.feed, self._step_notes
        )
        self._epoch: int | None = None
        self._is_behind = self.averages = False
        self._empty_rounds = 0
        self.pause_max = 0.1

    @property
    def epoch(self) -> int:
        if self._epoch is None:
            self._epoch = self.keeper.read().epoch
        return self._epoch

    def set_epoch(self, epoch: int) -> None:
        self._epoch = epoch

    def load(self, text: str, only_if_absent: bool = False) -> None:
        if not self.feed.has_begun:
            self.keeper.load(text, only_if_absent)
            self._epoch = None

    def run(self, loop: Loop) -> Iterator[Any]:
        self.keeper.check_policy()
        return self._run(loop)

    def wait(self, epoch: int, is_unfinished: bool) -> Waited:
        job = peers.shared_job(self._cluster)
        if job is None:
            return Waited(is_unfinished, False)
        self._cluster._before_write()
        if job.sync.text().startswith("bsp"):
            return self._sit_out(job, epoch, is_unfinished)
        self._is_behind |= is_unfinished
        if job.sync.text() == "async":
            return Waited(is_unfinished, False)
        self.pause_max = 0.005  # the peers get only so far ahead
        clocks = [clock for clock, _, _ in self._read_notes(job, in_job=False)]
        if is_behind := max(clocks, default=0) > job.step:
            job._skip_to(max(clocks))
        return Waited(is_unfinished, is_behind)

    def resume(self) -> None:
        if self._is_behind:
            self._is_behind = False
            for saves in self._all_saves():
                saves.catch_up()
            for optimizer in registry(self._cluster).open_optimizers():
                if dense := optimizer._pipeline.dense:
                    dense.pull().accept(may_be_modified=True)

    def has_lost_batches(self) -> bool:
        return False

    def discard_gradients(self) -> None:
        self._optimizer.zero_grad()

    def apply_mask(self, mask: Mask) -> None:
        self.pushes.apply(mask)

    def between_steps(self, is_idle: bool) -> None:
        if preemption.level():
            self.resume()
            preemption.stop(self._optimizer)

    def _run(self, loop: Loop) -> Iterator[Any]:
        registry(self._cluster).pushes = self.pushes
        preemption.watch(self._optimizer)
        for saves in self._all_saves():
            saves.leads = self._leads
        epoch = self.epoch
        try:
            with preemption.stopping_on_error(self._optimizer):
                yield from warn_if_untrained(
                    self.feed.run(loop, epoch), self._optimizer, epoch
                )
        except GeneratorExit:
            self._epoch = epoch + loop.source.break_ends_epoch
            raise
        self._epoch = epoch + 1
        if self._empty_rounds:
            self._save_step()

    def _save_step(self) -> None:
        """Keeps a resumed run from counting the empty rounds as steps."""
        self._empty_rounds = 0
        self._optimizer._save_training()

    def _sit_out(self, job: Job, epoch: int, is_unfinished: bool) -> Waited:
        last = self._last_round(job, in_job=True)
        if self.averages or any(_Flag.AVERAGES in x for _, x in last):
            self.averages = True
            peers.gather(self._cluster, None)
        if any(_Flag.STEPPED not in x for _, x in last) and self._leads():
            for saves in self._all_saves():
                saves.share_extras()
        clock, flags = job.step, _Flag.UNFINISHED if is_unfinished else _Flag(0)
        part = self.keeper.receipts.part([], 0, self._notes(job, epoch, flags))
        job._core.push(part, clock=clock, examples=0, ends_step=True)
        job._begin_step(clock + 1)
        notes = self._last_round(job, in_job=True)
        has_stepped = any(_Flag.STEPPED in flags for _, flags in notes)
        self._is_behind |= has_stepped
        for saves in self._all_saves() if has_stepped else ():
            saves.miss_step()
        self._empty_rounds += not has_stepped
        if self._empty_rounds >= _EMPTY_ROUNDS_PER_SAVE:
            self._save_step()
        goes_on = any(
            _Flag.UNFINISHED in flags and (epoch - of) % _EPOCHS < _EPOCHS // 2
            for of, flags in notes
        )
        return Waited(goes_on, has_stepped or not is_unfinished)

    def _all_saves(self) -> list[Saves]:
        optimizers = registry(self._cluster).open_optimizers()
        return [x._saves for x in optimizers if hasattr(x, "_saves")]

    def _leads(self) -> bool:
        """Whether no lower rank took the last step, and this worker did."""
        job = peers.shared_job(self._cluster)
        if job is None or not job.sync.text().startswith("bsp"):
            return False
        ranks = np.arange(job.rank + 1, dtype=np.uint64)
        tags, clocks = self.keeper.receipts.read(ranks, in_job=False)
        stepped = (
            (tags >> 24 == self._job_tag())
            & (tags & _Flag.STEPPED.value > 0)
            & (clocks >= clocks[-1])
        )
        return bool(stepped[-1] and not stepped[:-1].any())

    def _step_notes(self, is_main: bool) -> Notes:
        job, epoch = peers.shared_job(self._cluster), self.feed.epoch
        notes: Notes = {}
        if is_main and self._optimizer._saves.is_first:
            notes[STEPS_KEY] = 0, self._optimizer.steps + 1
        if job is None or epoch is None or job.sync.text() == "async":
            return notes
        flags = _Flag.UNFINISHED | (_Flag.STEPPED if is_main else _Flag(0))
        return notes | self._notes(job, epoch, flags)

    def _notes(self, job: Job, epoch: int, flags: _Flag) -> Notes:
        flags |= _Flag.AVERAGES if self.averages else _Flag(0)
        tag = self._job_tag() << 24 | epoch % _EPOCHS << 3 | flags.value
        return {job.rank: (tag, job.step + 1)}

    def _last_round(self, job: Job, in_job: bool) -> list[tuple[int, _Flag]]:
        notes = self._read_notes(job, in_job)
        return [(epoch, x) for clock, epoch, x in notes if clock == job.step]

    def _read_notes(
        self, job: Job, in_job: bool
    ) -> list[tuple[int, int, _Flag]]:
        """Returns each rank's clock after its last step, epoch and flags."""
        ranks = np.arange(job._spec["workers"], dtype=np.uint64)
        tags, clocks = self.keeper.receipts.read(ranks, in_job)
        return [
            (clock, (tag >> 3) % _EPOCHS, _Flag(tag & 7))
            for tag, clock in zip(tags.tolist(), clocks.tolist(), strict=True)
            if tag >> 24 == self._job_tag()
        ]

    def _job_tag(self) -> int:
        """Tells this job's notes from those of earlier jobs."""
        return zlib.crc32(self.feed.owner.rpartition("/")[0].encode()) >> 8
