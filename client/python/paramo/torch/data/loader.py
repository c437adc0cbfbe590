"""Loaders: each worker has its own batches, perhaps with a `state_dict`."""

from __future__ import annotations

import base64
import copy
import inspect
import itertools
import pickle
from collections.abc import Iterable, Iterator
from typing import Any

from torch.utils.data import (
    RandomSampler,
    SubsetRandomSampler,
    WeightedRandomSampler,
)

from paramo.torch.data.ledger import Lane, Ledger
from paramo.torch.data.seek import PATIENCE_SECONDS, Seek
from paramo.torch.data.source import Held, Ticket, Turn
from paramo.torch.messages import warn
from paramo.torch.model.values import decode, encode

# After a kill, a worker loads and skips at most so many batches.
_STATE_BATCHES = 64
_USE_SAMPLER = "A paramo.torch.Sampler works with any number of workers"


def has_state(loader: Any) -> bool:
    """Accelerate's wrapper has the methods even if its loader lacks them."""
    loader = getattr(loader, "base_dataloader", loader)
    return hasattr(loader, "state_dict") and hasattr(loader, "load_state_dict")


def batch_size_of(loader: Any) -> int:
    """Returns 0 if the loader does not say."""
    size = getattr(getattr(loader, "batch_sampler", None), "batch_size", 0)
    return size if isinstance(size, int) else 0


def warn_of_batch_size(epoch: int, before: int, now: int) -> None:
    warn(
        f"epoch {epoch} began with batches of {before} and continues at the "
        f"same batch number with {now}, so examples are skipped or repeated. "
        "A paramo.torch.Sampler works with any batch size"
    )


def warn_of_workers(epoch: int, before: int, now: int) -> None:
    warn(
        f"epoch {epoch} began with the loaders of {before} workers, so the "
        f"{now} workers repeat it from its start. {_USE_SAMPLER}"
    )


def warn_if_shuffled(loader: Any) -> None:
    """Called before a loader without state skips its trained batches."""
    sampler = getattr(getattr(loader, "batch_sampler", None), "sampler", None)
    if isinstance(
        sampler, RandomSampler | SubsetRandomSampler | WeightedRandomSampler
    ):
        warn(
            "a loader that shuffles continues in the middle of an epoch. "
            "Unless the program seeds it before each epoch, examples are "
            "skipped and repeated. A paramo.torch.Sampler keeps its order"
        )


class LoaderSource:
    """A lane is the loader of one rank, and its offset counts batches.

    Args:
        first: the batches of this epoch that an earlier release has trained.
    """

    break_ends_epoch = True

    def __init__(self, loader: Any, first: int = 0) -> None:
        self._loader, self._first = loader, first
        self._has_state = has_state(loader)
        self._states: dict[int, Any] = {}  # by offset
        self._seek: Seek | None = None
        self._batches: Iterator[Any] | None = None
        self._place: tuple[int, int] | None = None  # of those: claim, offset
        self._is_alone = False
        self.data = {"kind": "loader"}

    def plan(self, ledger: Ledger, turn: Turn) -> None:
        roster, epoch = turn.roster, turn.epoch
        self._is_alone = len(roster.members) == 1
        if ledger.epoch > epoch:
            return
        if not any(lane.owner for lane in ledger.lanes):
            self._check_size(ledger, roster.size)
        lane = self._own_lane(ledger, turn)
        held = turn.held.get(lane.claim)
        has_ended = bool(held and held.is_drained and turn.is_idle)
        if lane.epoch < epoch + has_ended:
            lane.epoch, lane.offset = epoch + has_ended, 0
            lane.covers, lane.state = [], None
            lane.give(roster.me)
        elif held and self.is_due([held], ledger):
            self.record(ledger, turn)
        epochs = {lane.owner: lane.epoch for lane in ledger.lanes}
        reached = min(epochs.get(member, 0) for member in roster.members)
        if reached > ledger.epoch:
            self._warn_of_untrained(ledger, reached)
            ledger.epoch = reached

    def record(self, ledger: Ledger, turn: Turn) -> None:
        for lane in ledger.lanes:
            if lane.claim in turn.held and lane.offset in self._states:
                if text := self._encode(self._states[lane.offset]):
                    lane.state = [lane.offset, text]
                self._states = {
                    k: x for k, x in self._states.items() if k >= lane.offset
                }

    def is_due(self, held: Iterable[Held], ledger: Ledger) -> bool:
        return self._has_state and any(
            x.handed in self._states
            and (
                x.lane.state is None
                or x.handed >= x.lane.state[0] + _STATE_BATCHES
            )
            for x in held
        )

    def read(
        self, held: dict[int, Held], epoch: int
    ) -> Iterator[tuple[Ticket, Any]]:
        for own in [x for x in held.values() if not x.is_drained]:
            if self._place != (own.lane.claim, own.read):
                self._begin_seek(own)
            if self._seek is not None:
                wait = PATIENCE_SECONDS if self._batches is None else 0
                self._batches = self._seek.result(
                    None if self._is_alone else wait
                )
                if self._batches is None:
                    self._batches = iter(())  # it has waited once
                    return
                self._seek = None
                # A generator has not yet begun its pass.
                if own.read or not inspect.isgenerator(self._batches):
                    self._keep_state(own.read)
                if self.is_due([own], Ledger()):
                    return  # the shuffle is stored before its first batch
            assert self._batches is not None
            while (batch := next(self._batches, self)) is not self:
                self._place = own.lane.claim, own.read + 1
                self._keep_state(own.read + 1)
                yield own.take(own.read + 1), batch
            own.is_drained = True

    def close(self) -> None:
        self._batches = self._seek = self._place = None

    def _begin_seek(self, held: Held) -> None:
        start, stored = 0, held.lane.state
        same_lane = (
            self._place is not None and self._place[0] == held.lane.claim
        )
        if same_lane and held.read in self._states:
            start = held.read
            self._loader.load_state_dict(self._states[start])
        elif stored and self._has_state:
            start = stored[0]
            self._loader.load_state_dict(decode(base64.b64decode(stored[1])))
        elif held.read:
            warn_if_shuffled(self._loader)
        self._states, self._batches = {}, None
        self._seek = Seek(self._loader, held.read - start)
        self._place = held.lane.claim, held.read

    def _keep_state(self, offset: int) -> None:
        if self._has_state:
            self._states[offset] = copy.deepcopy(self._loader.state_dict())

    def _encode(self, state: Any) -> str | None:
        try:
            decode(data := encode(state))
        except (pickle.PickleError, AttributeError, TypeError):
            self._has_state = False
            warn(
                "the loader's state_dict cannot be saved, so a restart skips "
                "batches by loading them. Keep only tensors, numbers, strings, "
                "lists and dicts in it"
            )
            return None
        return base64.b64encode(data).decode()

    def _own_lane(self, ledger: Ledger, turn: Turn) -> Lane:
        """Ranks may have shifted, so the one of this worker may be taken."""
        roster = turn.roster
        for lane in ledger.lanes:
            if lane.owner == roster.me:
                return lane
        by_index = {lane.key[0]: lane for lane in ledger.lanes}
        index = next(
            x
            for x in itertools.chain([roster.rank], itertools.count())
            if x not in by_index or by_index[x].owner is None
        )
        if (found := by_index.get(index)) is None:
            found = ledger.add([index, roster.size], None)
            found.epoch, found.offset = turn.epoch, self._first
        before, now = found.key[2:] or [0], batch_size_of(self._loader)
        if found.offset and before[0] not in (0, now):
            warn_of_batch_size(found.epoch, before[0], now)
        found.key[2:] = [now]
        found.give(roster.me)
        return found

    @staticmethod
    def _check_size(ledger: Ledger, size: int) -> None:
        if not ledger.lanes or (before := ledger.lanes[0].key[1]) == size:
            return
        if any(x.offset or x.epoch > ledger.epoch for x in ledger.lanes):
            warn_of_workers(ledger.epoch, before, size)
        ledger.clear(ledger.epoch)

    @staticmethod
    def _warn_of_untrained(ledger: Ledger, reached: int) -> None:
        for lane in ledger.lanes:
            if ledger.epoch <= lane.epoch < reached:
                warn(
                    f"epoch {lane.epoch} ends without the rest of the loader "
                    f"of worker {lane.key[0]}, which is gone. {_USE_SAMPLER}"
                )
