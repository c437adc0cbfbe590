"""Keeps the batches of a group's workers in step, through its rounds."""

from __future__ import annotations

import threading

from paramo.torch.allreduce.agenda import Kind
from paramo.torch.allreduce.group_keeper import GroupKeeper
from paramo.torch.allreduce.loop_checks import LoopChecks
from paramo.torch.allreduce.member import Request
from paramo.torch.allreduce.tally import Offer
from paramo.torch.allreduce.team import GroupTeam
from paramo.torch.data.counted import CountedLoader
from paramo.torch.data.ledger import WORKERS, Keeper
from paramo.torch.data.loader import LoaderSource, needs_lane
from paramo.torch.data.loop import Loop
from paramo.torch.data.pace import Epoch, Pace, Waited, explaining_deadlock
from paramo.torch.data.stored import StoredKeeper
from paramo.torch.messages import read_ahead_error, warn
from paramo.torch.model.bound import BoundModel
from paramo.torch.run.state import RunState
from paramo.torch.team import has_process_group


class GroupPace(Pace):
    """A worker without batches sits out rounds, and later gets the state.

    In the hybrid, the tables decide the position, and the dense layers are one
    more part that may have a batch or lack it.

    Args:
        size, rank: the `workers` and the `rank` that the program has passed.
    """

    def __init__(
        self,
        state: RunState,
        model: BoundModel,
        team: GroupTeam,
        checks: LoopChecks,
        size: int,
        rank: int | None,
    ) -> None:
        member = self._member = team.member
        self._team = team
        self._backward = team.backward
        self._checks = checks
        self._job = member.job
        self._tally = member.tally
        self._iteration = member.saves.iteration
        self._periodic = state.periodic
        keeper: Keeper = GroupKeeper(member, size, rank, self._catch_up)
        if self._job:
            peers = self._tally, self._catch_up
            own = member.group.rank if rank is None else rank
            keeper = StoredKeeper(state.pipeline, model, *peers, own)
        super().__init__(state.pipeline, state.progress, keeper)
        self.counted = CountedLoader(state.progress, size, rank)
        self._size = size
        self._tally.make_offer = self._offer
        self._tally.keeps_ledger = not self._job
        self._token = self._job and self._job.token  # when it got its lanes
        self._rehearses = False  # see `Seat.open`
        self._thread = 0
        self._work = (0, 0)  # when the loop began

    @property
    def workers(self) -> int:
        return self._size

    def check(self) -> None:
        self._thread = threading.get_ident()
        if not self._progress.knows_epoch:
            self._progress.knows_epoch = True
            warn(
                f"the run is at step {self._progress.steps} of an unknown "
                "epoch, and counts epochs from 0. Pass epoch= with steps=, or "
                "save the state_dict of the optimizer that Paramo returned"
            )

    def begin(self, loop: Loop, epoch: int) -> Epoch | None:
        stored = self.keeper if isinstance(self.keeper, StoredKeeper) else None
        is_loader = isinstance(loop.source, LoaderSource)
        # Only a lane shows what a lost worker has left untrained. A counted
        # loader fails with the first lost worker, as a process group does.
        outlasts_peers = self._size > 1 and not has_process_group()
        has_lane = outlasts_peers or needs_lane(loop.loader)
        is_counted = is_loader and not has_lane
        self._work = self._backward.gradients, self._checks.steps
        self._before_read()
        self._checks.skipped_first = False
        self.counted.may_be_share = self._team.read >= {"rank", "size"}
        if self.counted.unstepped:  # a loop was left in the middle of a step
            self.abandon_step()
            self.discard_gradients()
        self.counted.begin(loop, self.keeper, is_counted)
        if is_counted:
            return self._count(loop, epoch)
        if is_loader and self._member.is_late and not self._checks.steps:
            self.counted.check_share(loop.loader, epoch)
        self.counted.hand_over(loop, self._member.is_late)
        if self._job and stored:
            self._job.session = stored.session
        return super().begin(loop, epoch)

    def after_batch(self) -> None:
        self._before_read()
        if not self._team.local:  # local steps count no gradients
            work = self._backward.gradients, self._checks.steps
            self._checks.skipped_first |= work == self._work
            if self._team.is_open:
                self._periodic.after_step()

    def after_step(self) -> None:
        self.counted.after_step(counts=self._member.is_current)
        self.cursor.note_step(WORKERS, is_last=True)

    def end_epoch(self, epoch: int) -> None:
        self._iteration.end_epoch()
        self.counted.unstepped = 0
        if self._team.is_open:
            self._member.saves.end_epoch()
            if not self._checks.steps:  # no update has chosen a leader
                self._member.is_leader = self._member.group.rank == 0

    @explaining_deadlock()
    def wait(self, epoch: int, is_unfinished: bool) -> Waited:
        self._team.check_open()
        self._team.end_period()
        is_first = self._backward.is_first and not self.cursor.unstepped
        checksum = is_unfinished * (epoch + 1)
        outcome = self._team.perform(Request(Kind.IDLE, is_first, 1, checksum))
        assert outcome is not None
        if (agenda := outcome.agenda).kind == Kind.IDLE:
            epochs = [agenda.headers[x].checksum for x in agenda.ranks]
            goes_on = any(0 < x <= epoch + 1 for x in epochs)
            return Waited(goes_on, not is_unfinished)
        has_stepped = agenda.kind in (Kind.GRADIENTS, Kind.STEP, Kind.EPOCH)
        return Waited(is_unfinished or not has_stepped, True)

    def resume(self) -> None:
        if self._rehearses:
            self._rehearses = False
            self._member.seat.is_rehearsing = True
            self._member.fall_behind()
        elif not self._member.seat.is_rehearsing:
            self._catch_up()

    def has_lost_batches(self) -> bool:
        has_lost = self._tally.has_lost
        self._tally.has_lost = False
        before = self._token
        self._token = self._job and self._job.token
        return has_lost or before is not self._token

    def abandon_step(self) -> None:
        self._backward.is_reduced = False
        self._tally.abandon_step()

    def discard_gradients(self) -> None:
        if not self._backward.is_reduced:
            self._backward.cancel()
            super().discard_gradients()

    def apply_mask(self) -> None:
        super().apply_mask()
        if self._is_replay() and not self._backward.is_reduced:
            for parameter in self._member.replica.parameters:
                parameter.grad = None

    def _before_read(self) -> None:
        if self._pipeline.is_sending or threading.get_ident() != self._thread:
            raise read_ahead_error()
        self._iteration.settle()

    def _count(self, loop: Loop, epoch: int) -> Epoch:
        yield from self.counted.read(loop, epoch, self, self._member.is_late)
        if self._progress.epoch == epoch and self._team.is_open:
            self._team.end_period()
            with explaining_deadlock():
                self._team.perform(Request(Kind.EPOCH))

    def _catch_up(self) -> bool:
        """Returns whether this worker first had to get the group's state."""
        if self._member.is_current:
            return False
        seat = self._member.seat
        self._rehearses = seat.is_rehearsing
        seat.is_rehearsing = False
        self._team.perform(Request(Kind.START, is_first=True))
        return True

    def _offer(self) -> Offer:
        self.counted.check_workers(self._member.group.size)
        marks = self.cursor.handed()
        is_renewed = self._job and self._job.token is not self._token
        is_void = bool(marks and is_renewed)
        return Offer(marks | self.counted.marks(), self._is_replay(), is_void)

    def _is_replay(self) -> bool:
        mask = self.cursor.mask if self._job else ()
        return any(piece.part == WORKERS for piece in mask)
