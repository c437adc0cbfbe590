"""Collects calls until one of their outputs is used, and then fills all."""

from __future__ import annotations

import abc
import threading
import weakref
from collections.abc import Collection, Sequence
from typing import Any

import torch
from torch import Tensor

from paramo.torch.batch import pooling
from paramo.torch.batch.call import Call, refuse_capture, wait_for_rows
from paramo.torch.tensor import raw_access, transfer
from paramo.torch.tensor.deferred import Joinable, Wait

# Bounds the memory of outputs that a program never uses.
WAITING_MAX = 1024


class Unfilled(Joinable):
    """The memory of a deferred output, which joins the owner's waiting ones.
    Its maker holds the owner's lock.

    Attributes:
        joined: the outputs that were pooled straight into a concatenation with
            this one. If one is used again, all are filled.
        ready: orders any stream after the kernel that has filled the memory.
    """

    joined: Sequence[weakref.ref[Unfilled]] = ()
    ready: transfer.Ready | None = None

    def __init__(self, owner: Waiting, call: Call, buffer: Tensor) -> None:
        self.owner: Waiting | None = owner
        self.call = call
        self.buffer = buffer
        self.width = call.rows.dim
        call.pull = owner.pull
        owner.waiting += (self,)

    def __call__(self) -> Wait | None:
        if (owner := self.owner) is not None:
            with owner.lock:
                wait_for_rows([self.call])
                if self.buffer is not None:
                    owner.pull()
                    others = [x for ref in self.joined if (x := ref())]
                    _fill(list(dict.fromkeys([self, *others])))
        return self.ready and self.ready()

    def write_all(
        self, waits: Sequence[Any], matrix: Any, bounds: list[tuple[int, int]]
    ) -> None:
        joined = list(map(weakref.ref, waits))
        if (owner := self.owner) is not None:
            owner.pull(skipped=set(waits))
        for unfilled in waits:
            unfilled.joined = joined
        starts = [start for start, _ in bounds]
        pooling.fill_columns([x.call for x in waits], matrix, starts)


class Waiting(abc.ABC):
    """Holds the calls whose outputs wait for their rows.

    Threads: any.
    """

    def __init__(self) -> None:
        self.lock = threading.RLock()
        self.waiting: list[Unfilled] = []

    def read(self, call: Call) -> Tensor:
        """Returns the call's output without autograd, after a pull."""
        self._resolve([call])
        shape = *call.shape, call.rows.dim
        values = torch.empty(shape, dtype=call.dtype, device=call.device)
        pooling.fill([call], [values])
        return values

    def pull(
        self, skipped: Collection[Unfilled] = (), others: Sequence[Call] = ()
    ) -> None:
        """Pulls all waiting lookups, and fills all but the `skipped` ones.

        After an error of the pull, they keep waiting.
        """
        with self.lock:
            if not ((waiting := self.waiting) or others):
                return
            calls = [x.call for x in waiting]
            streams = {x.stream: x for x in calls}
            for call in streams.values():
                if call.stream is not None:
                    refuse_capture(call)
            with transfer.between(set(streams)):
                self._resolve([*calls, *others])
                if unfilled := [x for x in waiting if x not in skipped]:
                    _fill(unfilled)
            self.waiting = []
            self._end_pass()

    @abc.abstractmethod
    def _resolve(self, calls: Sequence[Call]) -> None:
        """Gives each call its batch, or an error that concerns it alone."""

    def _end_pass(self) -> None:  # noqa: B027
        """Follows each pull."""


def _fill(candidates: Sequence[Unfilled]) -> None:
    own = [x for x in candidates if x.buffer is not None and x.call.batch]
    if not own:
        return
    buffers = [x.buffer for x in own]
    raw_access.allow(buffers, [x.call.stream for x in own])
    pooling.fill([x.call for x in own], buffers)
    devices = {x.call.device for x in own if x.call.stream is not None}
    ready = {device: transfer.Ready(device) for device in devices}
    for unfilled in own:
        if ready:
            unfilled.ready = ready.get(unfilled.call.device)
        unfilled.buffer = unfilled.owner = unfilled.call.pull = None
