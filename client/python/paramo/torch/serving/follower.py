"""Holds the weights that a module has, and switches them between requests."""

from __future__ import annotations

import contextvars
import functools
import threading
import time
from collections.abc import Callable
from typing import Any, cast

import torch

from paramo.torch.serving.binding import Binding, Weights
from paramo.torch.serving.gate import Gate
from paramo.torch.serving.request import Request
from paramo.torch.serving.source import Source, T, refusal


def eager(function: T) -> T:
    """Keeps `torch.compile` from tracing locks, clocks and contexts."""
    disable: Any = torch.compiler.disable
    return cast(T, disable(function))


class Follower:
    """Dense values change in place, and only while no request is open.

    Args:
        connect: is called before the first request or refresh, until it
            succeeds. It fills the module and returns the first weights.
        deadline: the default seconds of a request.

    Threads: any. A switch takes `lock` and then shuts the gate. No lock is held
    while later weights are read.
    """

    _source: Source
    _binding: Binding

    def __init__(
        self,
        connect: Callable[[], tuple[Source, Binding, Weights]],
        unknown: str,
        deadline: float | None,
    ) -> None:
        self._connect, self._unknown, self._deadline = (
            connect,
            unknown,
            deadline,
        )
        self.lock: Any = threading.RLock()
        self.weights: Weights | None = None
        self._read_at = 0.0  # when the read of `weights` began
        self._gate = Gate()
        self.context: contextvars.ContextVar[Request | None] = (
            contextvars.ContextVar("paramo.request", default=None)
        )

    def start(self) -> Weights:
        """Returns the present weights."""
        if self.weights is None:
            with self.lock, torch.inference_mode(False):
                if self.weights is None:
                    self._source, self._binding, self.weights = self._connect()
        return self.weights

    @eager
    def request(self) -> Request | None:
        """Returns the open request of this thread or task."""
        request = self.context.get()
        return request if request and request.is_open else None

    def current(self) -> Request:
        """Returns the request that the caller has opened."""
        return cast(Request, self.context.get())

    @eager
    def open(self, deadline: float | None = None) -> tuple[Request, Any]:
        """Returns a request, and the ticket for `finish`."""
        self.start()
        outer = self.request()
        seconds = deadline or (None if outer else self._deadline)
        end = time.monotonic() + seconds if seconds else None
        if outer and outer.end:
            end = min(end or outer.end, outer.end)
        entered = self._gate.enter(joins=outer is not None)
        request = Request(self.start(), self._unknown, end)
        self.context.set(request)
        return request, (request, outer, entered)

    @eager
    def finish(self, ticket: Any, succeeded: bool) -> None:
        request, outer, entered = ticket
        try:
            if succeeded:
                succeeded = False
                request.flush()
                succeeded = True
        finally:
            request.is_open = False
            self.context.set(outer)
            self._gate.leave(entered, succeeded)

    def refresh(self) -> None:
        if self.request():
            raise refusal(
                "refresh cannot run inside pin or a forward pass",
                "call it afterwards",
            )
        began = time.monotonic()
        # A read of another thread will do, if it began after this call.
        while self._read_at < began:
            read_at, known = time.monotonic(), self.start()
            load = functools.partial(self._binding.load, known=known)
            if (weights := self._source.read(load)) is known:
                return
            while not self._try_switch(known, weights, read_at):
                self._gate.wait_for_readers()

    @eager
    def recover(self, failed: Weights) -> bool:
        """Follows a table that is gone. Returns whether the weights changed."""
        # A caller that holds the lock relies on the weights staying the same.
        if self.weights is failed and not (
            self.lock._is_owned() or self.request()
        ):
            self.refresh()
        return self.weights is not failed

    def _try_switch(self, old: Weights, new: Weights, read_at: float) -> bool:
        """Returns False if open requests prevent it."""
        with self.lock:
            if self.weights is not old:  # `new` omits the values of `old`
                return True
            with self._gate.shut() as is_empty:
                if is_empty:
                    self._binding.apply(new)
                    self.weights, self._read_at = new, read_at
                return is_empty
