"""Keeps a worker's loop over batches in step with those of its peers."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Generator, Iterator
from typing import Any, NamedTuple

from paramo.internal import Link
from paramo.torch.data.cursor import Cursor
from paramo.torch.data.ledger import Keeper
from paramo.torch.data.loop import Loop
from paramo.torch.data.position import Position
from paramo.torch.data.pushes import Notes, Pushes
from paramo.torch.data.stored import StoredKeeper
from paramo.torch.messages import notice_after
from paramo.torch.registry import registry
from paramo.torch.step.pipeline import Pipeline
from paramo.torch.team import has_process_group

Epoch = Generator[Any, None, None]

DEADLOCK_SECONDS = 10.0
_DEADLOCK = (
    "paramo: this worker has no batch, and its peers have not ended their "
    "step. If they wait in a call of torch.distributed inside the loop, they "
    "wait for ever. Average with optimizer.mean, or give all workers equally "
    "many batches with paramo.torch.Sampler(workers=)"
)


class Waited(NamedTuple):
    """Holds the result of a wait.

    Attributes:
        goes_on: the workers have not yet agreed that the epoch is over.
        was_paced: a peer has stepped, so the next wait needs no pause.
    """

    goes_on: bool
    was_paced: bool


class Pace:
    """Keeps a loop in step with its peers. The defaults suit a worker alone.

    Attributes:
        between_steps: may stop the run. It is told whether the worker is idle.
        pause_max: seconds between two calls of `wait`.
        is_polled: the feed yields `IDLE` instead of calling `wait`.
        reads_only: it does so without asking for further data.
    """

    pause_max = 0.1
    is_polled = reads_only = False
    between_steps: Callable[[bool], None]

    def __init__(
        self, pipeline: Pipeline, progress: Position, keeper: Keeper
    ) -> None:
        self._pipeline = pipeline
        self._progress = progress
        self.keeper = keeper
        self.cursor = Cursor()
        self.is_in_loop = False
        self.pushes = None
        if isinstance(keeper, StoredKeeper):
            self.pushes = Pushes(pipeline, keeper, self.cursor, self._notes)

    @property
    def workers(self) -> int:
        """Returns the run's `workers=`."""
        member = Link(self._pipeline.cluster).member
        return member.workers if member else 1

    def check(self) -> None:
        """Checks the run, before the loop asks for its first batch."""

    def begin(self, loop: Loop, epoch: int) -> Epoch | None:
        """Returns the epoch's batches, unless the ledger decides them."""
        if self.pushes:
            registry(self._pipeline.cluster).pushes = self.pushes
        return None

    def around(self, loop: Loop, batches: Epoch) -> Epoch:
        """Returns the batches that the loop gets, given this worker's own."""
        return batches

    def after_batch(self) -> None:
        """Notes that the loop has asked for its next batch."""

    def end_epoch(self, epoch: int) -> None:
        self._progress.epoch = epoch + 1

    def wait(self, epoch: int, is_unfinished: bool) -> Waited:
        """Lets the peers take a step without this worker."""
        return Waited(is_unfinished, False)

    def resume(self) -> None:
        """Catches up with the steps that the peers took meanwhile."""

    def has_lost_batches(self) -> bool:
        """Returns whether gradients may have been discarded since the last
        call."""
        return False

    def abandon_step(self) -> None:
        """Notes that a new loop repeats the batches since the last step."""

    def discard_gradients(self) -> None:
        self._pipeline.zero_grad()

    def apply_mask(self) -> None:
        """Removes from the gradients what some shards already have."""
        if self.pushes:
            self.pushes.apply()

    def _notes(self, is_main: bool) -> Notes:
        """Returns further receipts for a step of this or another optimizer."""
        return {}


@contextlib.contextmanager
def explaining_deadlock() -> Iterator[None]:
    """Surrounds the wait of a worker without a batch for its peers."""
    with contextlib.ExitStack() as stack:
        if has_process_group():
            stack.enter_context(notice_after(DEADLOCK_SECONDS, _DEADLOCK))
        yield
