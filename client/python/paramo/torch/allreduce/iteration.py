"""Tracks whether the training loop is between two iterations."""

from __future__ import annotations

import collections
import contextlib
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import torch
from torch import nn
from torch.optim import Optimizer

from paramo.torch import private
from paramo.torch.allreduce.replica import Replica
from paramo.torch.data.position import Position
from paramo.torch.model.extras import can_step, count_of, rates_of


class Iteration:
    """Knows whether the replica's state is that of a complete iteration.

    An iteration does not end with `step`: the loop then updates the scheduler
    and other extras. Those that have changed after every step so far are
    expected to change after the next one too.
    """

    def __init__(self, replica: Replica, watches_all: bool) -> None:
        """Without `watches_all`, it follows only the schedulers."""
        self._replica = replica
        self._trailing = [
            x
            for x in replica.extras
            if watches_all or replica.epochs.follows(x)
        ]
        self._marks: list[Any] | None = None  # of those, from step to backward
        self._other_steps: collections.Counter[Any] = collections.Counter()
        self._is_settled = True  # the loop has finished the last iteration
        self._has_pattern = False  # `_trailing` has been observed
        self._is_torn = False  # this one has updated parameters
        self._was_torn = False  # before the wrapped optimizer's update
        self._before_update: list[int] | None = None  # see `_versions`
        self._before_epoch_end: tuple[Position, list[Any]] | None = None

    def is_complete(self) -> bool:
        return not self._is_torn and (
            self._is_settled or self._changed() == self._trailing
        )

    def complete(self, needs_extras: bool) -> bool:
        """Steps the schedulers in place of a loop that has ended before that.

        Returns whether the state may be saved.
        """
        if self._is_torn or self._is_settled:
            return not self._is_torn
        changed = self._changed()
        behind = [x for x in self._trailing if x not in changed]
        schedulers = list(filter(can_step, behind))
        if needs_extras and len(schedulers) < len(behind):
            return False
        for scheduler in schedulers if self._has_pattern else ():
            scheduler.step()
        return self._has_pattern or not (needs_extras and behind)

    def begin(self) -> None:
        """Called in the first round of a step."""
        self._has_pattern |= self._marks is not None
        self._trailing = self._changed()
        self._marks = None
        self.settle()

    def settle(self) -> None:
        """The loop has asked for its next batch."""
        self._is_settled = True
        self._before_epoch_end = None

    def begin_update(self, has_closure: bool) -> None:
        is_watched = has_closure and not self._is_torn
        self._before_update = self._versions() if is_watched else None
        self._was_torn = self._is_torn
        self._is_torn = True

    def undo_update(self) -> None:
        self._is_torn = self._was_torn

    @contextlib.contextmanager
    def evaluating(self) -> Iterator[None]:
        """An error in a step's first closure call has not torn the state."""
        before = self._before_update
        self._before_update = None
        if is_whole := before is not None and before == self._versions():
            self._is_torn = False
        yield
        self._is_torn |= is_whole

    def begin_other_update(self, other: Optimizer, *_: Any) -> None:
        """A step hook of an optimizer among the extras."""
        self._other_steps[other] += 1
        self._is_torn |= self._marks is None

    def end_step(self) -> None:
        self._marks = list(map(self._mark, self._trailing))
        self._is_settled = self._is_torn = self._was_torn = False
        self._before_epoch_end = None
        self._replica.earlier_buffers.clear()

    def end_epoch(self) -> None:
        progress = self._replica.progress
        self.begin()  # later changes belong to the epoch, not to its step
        if self._replica.epochs.is_unknown():
            self._before_epoch_end = replace(progress), self._schedule()
        progress.epoch = progress.epoch + 1
        progress.batch = 0

    def reopen_epoch(self) -> None:
        """Undoes `end_epoch` after an exception, which may have skipped a
        change of the rate without `scheduler=`."""
        if self._before_epoch_end:
            progress, schedule = self._before_epoch_end
            if schedule == self._schedule():
                self._replica.progress.assign(progress)

    def _schedule(self) -> list[Any]:
        rates = rates_of(self._replica.optimizer.param_groups)
        return [rates, *map(self._mark, self._replica.extras)]

    def _versions(self) -> list[int]:
        return list(map(private.version, self._replica.parameters))

    def _changed(self) -> list[Any]:
        if self._marks is None:
            return self._trailing
        pairs = zip(self._trailing, self._marks, strict=True)
        return [extra for extra, mark in pairs if self._mark(extra) != mark]

    def _mark(self, extra: Any) -> Any:
        """Returns a value that changes with `extra`, and reads no tensor."""
        if isinstance(extra, Optimizer):
            return self._other_steps[extra]
        leaves = (
            [*extra.parameters(), *extra.buffers()]
            if isinstance(extra, nn.Module)
            else private.tree_leaves(extra.state_dict())
        )
        if self._replica.epochs.follows(extra) and count_of(extra) is None:
            leaves += rates_of(self._replica.optimizer.param_groups)
        return [private.version(x) if torch.is_tensor(x) else x for x in leaves]
