"""Keeps the batches of a job's workers in step, through its rounds."""

from __future__ import annotations

import enum
import zlib
from collections.abc import Callable

import numpy as np

from paramo.internal import Link, Membership
from paramo.job import Job
from paramo.torch import private
from paramo.torch.data.loop import Loop
from paramo.torch.data.pace import Pace, Waited, explaining_deadlock
from paramo.torch.data.pushes import Notes
from paramo.torch.data.receipts import STEPS_KEY
from paramo.torch.data.stored import StoredKeeper
from paramo.torch.messages import read_ahead_error
from paramo.torch.model.bound import BoundModel
from paramo.torch.registry import registry
from paramo.torch.run.state import RunState
from paramo.torch.servers import idle_note
from paramo.torch.servers.dense_set import DenseSet
from paramo.torch.servers.meeting import Meeting
from paramo.torch.servers.saves import Saves
from paramo.torch.team import team_of

_EPOCHS = 1 << 21  # a note has the epoch modulo this


class _Flag(enum.IntFlag):
    STEPPED = 1
    UNFINISHED = 2  # the worker knows of batches that its epoch still has
    AVERAGES = 4


class JobPace(Pace):
    """A worker without batches ends empty steps, so that no peer waits for it.

    Each step leaves a note in the row of its rank. Under BSP all workers read
    the same notes after a round, and so leave an epoch at the same clock.

    Args:
        all_saves: returns those of all the connection's optimizers.
    """

    keeper: StoredKeeper

    def __init__(
        self,
        state: RunState,
        model: BoundModel,
        saves: Saves,
        all_saves: Callable[[], list[Saves]],
        meeting: Meeting,
    ) -> None:
        keeper = StoredKeeper(state.pipeline, model)
        super().__init__(state.pipeline, state.progress, keeper)
        self._cluster = state.cluster
        self._link = Link(state.cluster)
        self._saves = saves
        self._all_saves = all_saves
        self._is_behind = self._has_empty_rounds = self.averages = False
        self._meeting = meeting
        self._at_begin: list[object] | None = None  # until the second batch
        self._skipped_first = False

    def check(self) -> None:
        self.keeper.check_policy()

    def begin(self, loop: Loop, epoch: int) -> None:
        super().begin(loop, epoch)
        self._meeting.prepare()
        for saves in self._all_saves():
            saves.leads = self._leads
        self._at_begin = self._work()
        self._skipped_first = False

    def after_batch(self) -> None:
        before = self._at_begin
        self._at_begin = None
        self._skipped_first |= bool(before) and before == self._work()

    def after_step(self) -> None:
        """A loop that reads ahead trains its last batch after the epoch."""
        if self._skipped_first and not self.is_in_loop:
            self._skipped_first = False
            raise read_ahead_error()

    def end_epoch(self, epoch: int) -> None:
        super().end_epoch(epoch)
        if self._has_empty_rounds:
            self._has_empty_rounds = False
            self._saves.save_clock()

    @explaining_deadlock()
    def wait(self, epoch: int, is_unfinished: bool) -> Waited:
        if (member := self._link.shared) is None:
            return Waited(is_unfinished, False)
        self._link.settle()
        if member.is_bsp:
            is_first = member.job.step == member.first_clock
            if is_first and not (is_unfinished or self.cursor.has_held):
                # An earlier launch trained the whole epoch. A peer that starts
                # later begins with the next one, and steps in this round.
                return Waited(False, False)
            return self._sit_out(member, epoch, is_unfinished)
        self._is_behind |= is_unfinished
        if member.policy == "async":
            return Waited(is_unfinished, False)
        self.pause_max = 0.005  # the peers get only so far ahead
        clocks = [x[0] for x in self._read_notes(member, in_job=False)]
        if is_behind := max(clocks, default=0) > member.job.step:
            member.skip_to(max(clocks))
        return Waited(is_unfinished, is_behind)

    def resume(self) -> None:
        if self._is_behind:
            self._is_behind = False
            for saves in self._all_saves():
                saves.catch_up()
            for dense in self._dense_sets():
                dense.discard_usual()
                dense.pull().accept(may_be_modified=True)

    def _dense_sets(self) -> list[DenseSet]:
        return [x.dense for x in registry(self._cluster).pipelines if x.dense]

    def _work(self) -> list[object]:
        """Changes in a backward pass or a step. Empty without dense layers."""
        grads = (p.grad for p in self._pipeline.dense.remotes)
        marks = [x is not None and (id(x), private.version(x)) for x in grads]
        return [self._pipeline.steps.count, *marks] if marks else []

    def _sit_out(
        self, member: Membership, epoch: int, is_unfinished: bool
    ) -> Waited:
        self._meeting.excuse()
        for dense in self._dense_sets():
            dense.upload_usual()
        last = self._last_round(member)
        if self.averages or any(_Flag.AVERAGES in x for _, x in last):
            self.averages = True
            team_of(self._cluster).gather(None)
        if any(_Flag.STEPPED not in x for _, x in last) and self._leads():
            for saves in self._all_saves():
                saves.save_extras()  # for the peers that missed the last step
        clock = member.job.step
        flags = _Flag.UNFINISHED * is_unfinished
        note = self._note(member.job, epoch, _Flag(flags))
        if self._saves.is_first:
            steps = self._progress.steps
            note |= idle_note.make(self.keeper.job_id(), clock, steps)
        member.end_step(clock, parts=self.keeper.receipts.part([], 0, note))
        member.begin_step(clock + 1)
        notes = self._last_round(member)
        has_stepped = any(_Flag.STEPPED in flags for _, flags in notes)
        self._is_behind |= has_stepped
        for saves in self._all_saves() if has_stepped else ():
            saves.miss_step()
        self._has_empty_rounds |= not has_stepped
        goes_on = any(
            _Flag.UNFINISHED in flags and (epoch - of) % _EPOCHS < _EPOCHS // 2
            for of, flags in notes
        )
        for dense in self._dense_sets():
            dense.follow_peers(has_stepped)
        return Waited(goes_on, has_stepped or not is_unfinished)

    def _leads(self) -> bool:
        """Whether no lower rank took the last step, and this worker did."""
        if (member := self._link.shared) is None or not member.is_bsp:
            return False
        ranks = np.arange(member.job.rank + 1, dtype=np.uint64)
        tags, clocks = self.keeper.receipts.read(ranks, in_job=False)
        stepped = (
            (tags >> 24 == self._job_tag())
            & (tags & _Flag.STEPPED.value > 0)
            & (clocks >= clocks[-1])
        )
        return bool(stepped[-1] and not stepped[:-1].any())

    def _notes(self, is_main: bool) -> Notes:
        member = self._link.shared
        epoch = self.cursor.epoch
        notes: Notes = {}
        for saves in self._all_saves():
            notes |= saves.note.take()
        if is_main and self._saves.is_first:
            notes[STEPS_KEY] = 0, self._progress.steps + 1
        if member is None or epoch is None or member.policy == "async":
            return notes
        flags = _Flag.UNFINISHED | (_Flag.STEPPED if is_main else _Flag(0))
        return notes | self._note(member.job, epoch, flags)

    def _note(self, job: Job, epoch: int, flags: _Flag) -> Notes:
        flags |= _Flag.AVERAGES if self.averages else _Flag(0)
        tag = self._job_tag() << 24 | epoch % _EPOCHS << 3 | flags.value
        return {job.rank: (tag, job.step + 1)}

    def _last_round(self, member: Membership) -> list[tuple[int, _Flag]]:
        notes = self._read_notes(member, in_job=True)
        return [note[1:] for note in notes if note[0] == member.job.step]

    def _read_notes(
        self, member: Membership, in_job: bool
    ) -> list[tuple[int, int, _Flag]]:
        """Returns each rank's clock after its last step, epoch and flags."""
        ranks = np.arange(member.workers, dtype=np.uint64)
        tags, clocks = self.keeper.receipts.read(ranks, in_job)
        return [
            (clock, (tag >> 3) % _EPOCHS, _Flag(tag & 7))
            for tag, clock in zip(tags.tolist(), clocks.tolist(), strict=True)
            if tag >> 24 == self._job_tag()
        ]

    def _job_tag(self) -> int:
        """Tells this job's notes from those of earlier jobs."""
        return zlib.crc32(self.cursor.owner.rpartition("/")[0].encode()) >> 8
