"""Gives each request a version, and switches versions without waiting."""

from __future__ import annotations

import contextlib
import contextvars
import threading
import time
from collections.abc import Callable
from concurrent import futures
from typing import Any, NamedTuple, cast

import torch

from paramo.errors import FailedPrecondition, InvalidArgument
from paramo.torch.serving.binding import Binding, Weights
from paramo.torch.serving.dense import DenseValues, Loaded
from paramo.torch.serving.redirect import Attributes
from paramo.torch.serving.request import Request
from paramo.torch.serving.source import Source, View, eager

# Periodic refreshes spend at most this share of the time comparing values.
_COMPARING_SHARE = 0.01


class Connection(NamedTuple):
    source: Source
    binding: Binding
    dense: DenseValues


class Follower:
    """A request keeps the `Loaded` that was current when it opened.

    A switch stages new tensors and makes them current at once. When the last
    request has left the module's own tensors, those get the same values:

        own tensors    1 1 1 1 1 1 1 . 2 2 2 2
        staged              2 2 2 2 2 2 2
        new requests   own  staged     own

    Args:
        connect: is called before the first request or refresh, until it
            succeeds. It fills the module.
        deadline: the default seconds of a request.

    Attributes:
        problem: why the last refresh failed, or None.

    Threads: any. Requests take only `_counting`, under which nothing blocks.
    `_switching` comes first, and no lock is held while weights are read.
    """

    _connection: Connection
    _own: Loaded

    def __init__(
        self,
        connect: Callable[[], Connection],
        unknown: str,
        deadline: float | None,
    ) -> None:
        self._connect = connect
        self._unknown = unknown
        self.deadline = deadline
        self.context: contextvars.ContextVar[Request | None] = (
            contextvars.ContextVar("paramo.request", default=None)
        )
        self.problem: str | None = None
        self._background = futures.ThreadPoolExecutor(2, "paramo-switch")

        self._switching = threading.RLock()
        self._read_at = 0.0  # when the last read that took effect began
        self._compare_at = 0.0
        self._retired: list[Loaded] = []  # a device may still read them
        self._withdrawal: str | None = None  # why requests are refused

        self._counting = threading.RLock()
        self._current: Loaded | None = None
        self._recovery: futures.Future[None] | None = None

    @property
    def is_started(self) -> bool:
        return self._current is not None

    def start(self) -> Loaded:
        """Returns what a new request would get."""
        if self._current is None:
            with self._switching, torch.inference_mode(False):
                if self._current is None:
                    self._connection = self._connect()
                    self._current = self._own = self._connection.dense.first
        return self._current

    def request(self) -> Request | None:
        """Returns the open request of this thread or task."""
        request = self.context.get()
        return request if request and request.is_open else None

    def current(self) -> Request:
        """Returns the request that the caller has opened."""
        return cast(Request, self.context.get())

    def weights(self) -> Weights:
        """Returns those of the caller's request, or else the newest."""
        request = self.request()
        return request.weights if request else self.start().weights

    def attributes(self) -> Attributes:
        """Returns what the caller sees instead of the module's own tensors."""
        if (request := self.context.get()) and request.is_open:
            return request.attributes
        return self._current.attributes if self._current else {}

    def copies_for_deepcopy(self) -> dict[int, Any]:
        return self._connection.dense.copies_for_deepcopy(self.current().loaded)

    @eager
    def open(self, end: float | None = None) -> Request:
        """Opens a request, within the caller's if there is one.

        Raises:
            FailedPrecondition: a rollback has withdrawn the version in use.
        """
        self.start()
        with self._counting:
            outer = self.request()
            if not outer and (withdrawal := self._withdrawal):
                raise FailedPrecondition(
                    withdrawal,
                    action="serve a model",
                    hint="run the code that fits that version, or promote a "
                    "version that fits this code",
                )
            loaded = outer.loaded if outer else self.start()
            loaded.readers += 1
        if outer and outer.end:
            end = min(end or outer.end, outer.end)
        elif end is None and self.deadline:
            end = time.monotonic() + self.deadline
        request = Request(loaded, self._unknown, end, outer)
        try:
            request.attributes = (
                outer.attributes
                if outer
                else self._connection.dense.attributes_for(loaded)
            )
        except BaseException:
            self.finish(request, succeeded=False)
            raise
        self.context.set(request)
        return request

    @eager
    def finish(self, request: Request, succeeded: bool) -> None:
        try:
            if succeeded:
                request.complete()
        finally:
            self.context.set(request.outer)
            loaded = request.loaded
            queued = self._connection.dense.queued
            if queued.devices:
                queued.note()
            with self._counting:
                request.close()
                loaded.readers -= 1
                is_last = not loaded.readers and loaded is not self._current
            if is_last:
                with contextlib.suppress(RuntimeError):  # Python is exiting
                    self._background.submit(self._settle)

    def refresh(self, is_periodic: bool = False) -> None:
        known = self.start().weights
        read_at = time.monotonic()
        try:
            weights = self._connection.source.read(
                lambda view: self._load(view, known, read_at)
            )
            with self._switching, torch.inference_mode(False):
                if read_at >= self._read_at:  # or another thread read later
                    if weights is not self.start().weights or (
                        self._was_written(is_periodic)
                    ):
                        self._switch(weights)
                    self._read_at = read_at
                    self.problem = self._withdrawal = None
        except Exception as error:
            self.problem = str(error) or repr(error)
            raise

    @eager
    def recover(self, failed: Request) -> bool:
        """Follows a table that is gone. Returns whether the weights changed.

        It returns at the request's deadline, while the refresh continues.
        """
        if self.request():
            return False
        if self.start().weights is failed.weights:
            if failed.end is None:
                self.refresh()
            else:
                with self._counting:
                    if self._recovery is None or self._recovery.done():
                        self._recovery = self._background.submit(self.refresh)
                    recovery = self._recovery
                futures.wait([recovery], failed.end - time.monotonic())
        return self.start().weights is not failed.weights

    def _load(self, view: View, known: Weights, read_at: float) -> Weights:
        try:
            return self._connection.binding.load(view, known)
        except InvalidArgument as error:
            wanted = view.number
            held = known.view.number
            source = self._connection.source
            if wanted and held and source.has_withdrawn(held, wanted):
                with self._switching:
                    if read_at >= self._read_at:
                        self._read_at = read_at
                        self._withdrawal = (
                            f"version {held} was rolled back to version "
                            f"{wanted}, which does not fit: {error.message}"
                        )
            raise

    def _was_written(self, is_periodic: bool) -> bool:
        began = time.monotonic()
        if is_periodic and began < self._compare_at:
            return False
        differs = self._connection.dense.differs(self.start())
        self._compare_at = began + (time.monotonic() - began) / _COMPARING_SHARE
        return differs

    def _switch(self, weights: Weights) -> None:
        staged = self._connection.dense.stage(weights)
        self._connection.binding.serve(weights, self.weights)
        self._publish(staged)
        self._settle()

    def _publish(self, loaded: Loaded) -> None:
        self._retired.append(self.start())
        with self._counting:
            self._current = loaded

    def _settle(self) -> None:
        """Updates the module's own tensors, and frees the unused others."""
        dense = self._connection.dense
        with self._switching, torch.inference_mode(False):
            # Only the current one can go from no readers to some.
            staged = self.start()
            if staged is not self._own and not self._own.readers:
                dense.synchronize()
                self._own = dense.overwrite(staged)
                self._publish(self._own)
            used = [x for x in self._retired if x.readers]
            dense.synchronize()
            self._retired = used


class PinningLock:
    """A reentrant lock whose holder keeps its version, and delays no switch."""

    def __init__(self, follower: Follower) -> None:
        self._follower = follower
        self._lock = threading.RLock()
        self._requests: list[Request] = []

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        if not self._lock.acquire(blocking, timeout):
            return False
        try:
            request = self._follower.open()
        except BaseException:
            self._lock.release()
            raise
        # Each call opens a request within this one, with its own deadline.
        request.thread = request.end = None
        self._requests.append(request)
        return True

    __enter__ = acquire

    def release(self) -> None:
        self._follower.finish(self._requests.pop(), succeeded=False)
        self._lock.release()

    def __exit__(self, *error: object) -> None:
        self.release()
