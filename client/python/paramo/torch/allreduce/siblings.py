"""Keeps several runs of one thread, as in a GAN, from waiting for each other.

After a failure or a join, one worker can wait in one run while its peer waits
in another. So while a thread waits in a run, a stand-in thread attends the
rounds of each of its other runs. See docs/internals/collectives.md.
"""

from __future__ import annotations

import contextlib
import os
import threading
import weakref
from collections.abc import Iterator
from typing import Protocol

from paramo.errors import Aborted, Cancelled, DeadlineExceeded
from paramo.torch.allreduce.agenda import Kind

# Seconds of waiting before a stand-in calls. The call costs the peers one more
# round, so a worker that may only be ahead of a slow peer is more patient.
_DELAY = 0.25
_DELAY_WHEN_BEHIND = 0.01

_lock = threading.Lock()
_seats: weakref.WeakSet[Seat] = weakref.WeakSet()


class Holder(Protocol):
    """The part of `Member` that its seat uses."""

    @property
    def is_current(self) -> bool: ...

    @property
    def is_open(self) -> bool: ...

    def attend(self, sits_out: bool) -> Kind: ...

    def recover(self) -> object: ...

    def fall_behind(self) -> None: ...


class Seat:
    """Decides whether the training thread or a stand-in uses a run's group.

    A stand-in starts only while the training thread waits in another run, and
    the training thread calls `reclaim` before it uses the group again.

    Attributes:
        is_late: the worker got its state from peers that were already training.
        is_rehearsing: it must call `step` once before it asks for the state.
    """

    def __init__(self, name: str, holder: Holder) -> None:
        self._name = name
        self._holder = holder
        self._thread = _this_thread()
        self.is_late = self.is_rehearsing = False
        self._in_pass = self._overlaps = False
        self._changed = threading.Condition()
        # Guarded by `_changed`:
        self._away: Kind | None = None  # what the thread waits for elsewhere
        self._has_stand_in = self._is_lent = False
        self._error: Exception | None = None

    def open(self) -> None:
        """Called once the worker has the run's state.

        A late worker got each run's state at another point of the peers' loop,
        and cannot know which. It asks again after its own first step, because
        the round after a step is at the same point of the loop for all.
        """
        with _lock:
            _seats.add(self)
        if siblings := self._siblings():
            for seat in (self, *siblings):
                if seat.is_late:
                    seat.is_late = False
                    seat.is_rehearsing = True
                    seat._holder.fall_behind()

    def has_outdated_sibling(self) -> bool:
        return not all(x._holder.is_current for x in self._siblings())

    def begin_pass(self) -> bool:
        """Returns whether rounds may begin during this backward pass.

        Of several runs in one pass, only the first may: a begun round has no
        stand-in, so it must not wait for the end of another run's.
        """
        with self._changed:
            self._in_pass = True
            self._overlaps = not (self._is_lent or self._error) and all(
                x._holder.is_current and not x._in_pass
                for x in self._siblings()
            )
            return self._overlaps

    def end_pass(self) -> None:
        with self._changed:
            self._in_pass = self._overlaps = False

    def after_step(self) -> None:
        self._thread = _this_thread()
        self.is_late = self.is_rehearsing = False

    def waiting(self, kind: Kind) -> contextlib.AbstractContextManager[None]:
        """The thread waits in this run, with a request of this kind."""
        return _away_from(self._siblings(), kind)

    def reclaim(self, kind: Kind) -> None:
        """Waits for the end of the stand-in's round, and raises its error."""
        if self._is_lent:
            with self.waiting(kind), self._changed:
                self._changed.wait_for(lambda: not self._is_lent)
        if self._error:
            raise self._error

    def _siblings(self) -> list[Seat]:
        return _seats_of(self._thread, self._name)

    def _set_away(self, kind: Kind | None) -> None:
        with self._changed:
            self._away = kind
            self._changed.notify_all()
            if kind is not None and not (
                self._has_stand_in or self._overlaps or self._error
            ):
                self._has_stand_in = True
                threading.Thread(
                    target=self._stand_in, name="paramo-stand-in", daemon=True
                ).start()

    def _stand_in(self) -> None:
        asked = Kind.JOIN
        while (sits_out := self._next_round(asked)) is not None:
            asked = Kind.JOIN
            try:
                try:
                    asked = self._holder.attend(sits_out)
                except Aborted:
                    if self._away is not None:
                        self._holder.recover()
            except (Cancelled, DeadlineExceeded):
                pass  # the next call finds that the generation has ended
            except Exception as error:
                self._error = error

    def _next_round(self, asked: Kind) -> bool | None:
        """Returns whether to sit out the next round, or None to stop.

        Args:
            asked: what a peer asked for in the last round, and now waits for.
        """
        with self._changed:
            if self._yields_to(asked):
                return True
            self._is_lent = False
            self._changed.notify_all()
            if not self._error:
                self._changed.wait_for(
                    lambda: self._away is None,
                    _DELAY_WHEN_BEHIND
                    if self._yields_to(Kind.GRADIENTS)
                    else _DELAY,
                )
            if self._away is None or self._overlaps or self._error:
                self._has_stand_in = False
                return None
            self._is_lent = True
            return False

    def _yields_to(self, asked: Kind) -> bool:
        """Of two workers that wait for each other, one must not yield."""
        if self._away is None or asked == Kind.JOIN or self._error:
            return False
        if self._away == Kind.JOIN or not self._holder.is_current:
            return True
        return self._away <= Kind.EPOCH < asked


def joining(name: str) -> contextlib.AbstractContextManager[None]:
    """This thread waits for the group of the run `name` to form."""
    return _away_from(_seats_of(_this_thread(), name), Kind.JOIN)


def _this_thread() -> tuple[int, threading.Thread]:
    return os.getpid(), threading.current_thread()


def _seats_of(thread: object, other_than: str) -> list[Seat]:
    with _lock:
        seats = [x for x in _seats if x._thread == thread]
    return [x for x in seats if x._name != other_than and x._holder.is_open]


@contextlib.contextmanager
def _away_from(seats: list[Seat], kind: Kind) -> Iterator[None]:
    try:
        for seat in seats:
            seat._set_away(kind)
        yield
    finally:
        for seat in seats:
            seat._set_away(None)
