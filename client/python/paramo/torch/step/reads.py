"""Decides when a connection pulls and pools the rows of its lookups."""

from __future__ import annotations

import threading
import weakref
from collections.abc import Callable, Collection, Sequence
from typing import Any

import torch
from torch import Tensor

from paramo import _core
from paramo.cluster import Cluster
from paramo.errors import NotFound
from paramo.internal import Link
from paramo.torch import private
from paramo.torch.messages import table_replaced
from paramo.torch.step import inputs, pooling
from paramo.torch.step.calls import Call, wait_for_rows
from paramo.torch.step.lookup import Lookups, distinct_tables
from paramo.torch.step.output import Graph
from paramo.torch.step.prepared import PreparedOutputs
from paramo.torch.step.sources import Sources
from paramo.torch.tensor import raw_access, transfer
from paramo.torch.tensor.deferred import Joinable

# Bounds the memory of outputs that a program never uses.
_WAITING_MAX = 1024


class _Unfilled(Joinable):
    """The memory of a deferred output.

    Attributes:
        joined: the outputs that were pooled straight into a concatenation with
            this one. If one is used again, all are filled.
    """

    joined: Sequence[weakref.ref[_Unfilled]] = ()

    def __init__(self, shared: Reads, call: Call, buffer: Tensor) -> None:
        self._reads = shared
        self.call = call
        self.buffer = buffer
        self.width = call.rows.dim

    def __call__(self) -> None:
        if self.buffer is None:
            return
        with self._reads.lock:
            wait_for_rows([self.call])
            if self.buffer is not None:
                self._reads.pull()
                others = [x for ref in self.joined if (x := ref())]
                _fill(list(dict.fromkeys([self, *others])))

    def write_all(
        self, waits: Sequence[Any], matrix: Any, bounds: list[tuple[int, int]]
    ) -> None:
        joined = list(map(weakref.ref, waits))
        self._reads.pull(skipped=set(waits))
        for unfilled in waits:
            unfilled.joined = joined
        starts = [start for start, _ in bounds]
        pooling.fill_columns([x.call for x in waits], matrix, starts)


def _fill(candidates: Sequence[_Unfilled]) -> None:
    own = [x for x in candidates if x.buffer is not None and x.call.lookups]
    if buffers := [x.buffer for x in own]:
        raw_access.allow([x for x in buffers if x.is_cpu])
        pooling.fill([x.call for x in own], buffers)
    for unfilled in own:
        unfilled.buffer = None


class Reads:
    """Collects lookups into one pull, which precedes the next write.

    Threads: any.
    """

    def __init__(self, cluster: Cluster) -> None:
        self.lock = threading.RLock()
        self.graph = Graph()
        self._waiting: list[_Unfilled] = []
        self._outputs = PreparedOutputs()
        self.sources = Sources()
        # The lookups since the last write. The graph of their outputs keeps
        # them alive, so that activation checkpointing can repeat their calls.
        self._recent: list[weakref.ref[Lookups]] = []
        # Each waits for an optimizer's steps in flight, if it still exists.
        self.drains: list[weakref.WeakMethod[Callable[[], None]]] = []
        # Raises the error of a step that has returned, or completes the step.
        self.deferred: Callable[[], None] | None = None
        Link(cluster).on_write(self.settle)

    def raise_deferred(self) -> None:
        if self.deferred:
            self.deferred()
            self.deferred = None

    def read(self, call: Call, weights: Tensor | None) -> Tensor:
        """Returns the call's output, after a pull if that is needed.

        `weights` are its per-sample weights.
        """
        self._resolve([call])
        shape = *call.shape, call.rows.dim
        values = torch.empty(shape, dtype=call.dtype, device=call.device)
        pooling.fill([call], [values])
        return self.graph.attach(call, values, weights)

    def read_joined(self, calls: Sequence[Call]) -> Tensor:
        """Returns `pooling.joined`, after one pull with the waiting lookups."""
        self.pull(others=calls)
        return pooling.joined(calls)

    def defer(self, call: Call, weights: Tensor | None) -> Tensor:
        """As `read`, but the output is filled at the next `pull`, or when it is
        used."""
        call.pull = self.pull
        learns_weights = weights is not None and weights.requires_grad
        has_node = (
            call.has_graph
            and call.rows.gradient.handle.requires_grad
            and not learns_weights
        )
        with self.lock:
            if len(self._waiting) >= _WAITING_MAX:
                self.pull()
            output, buffer = self._outputs.take(call, has_node, self.graph)
            output._wait = unfilled = _Unfilled(self, call, buffer)
            self._waiting.append(unfilled)
        if learns_weights:
            return self.graph.attach(call, output, weights)
        return output

    def pull(
        self, skipped: Collection[_Unfilled] = (), others: Sequence[Call] = ()
    ) -> None:
        """Pulls all waiting lookups, and fills all but the `skipped` ones.

        After an error of the pull, they keep waiting.
        """
        with self.lock:
            if not ((waiting := self._waiting) or others):
                return
            calls = [x.call for x in waiting]
            with transfer.between({x.stream for x in calls}):
                self._resolve([*calls, *others])
                if unfilled := [x for x in waiting if x not in skipped]:
                    _fill(unfilled)
            self._waiting = []
            self._outputs.end_pass()

    def pull_before_write(self) -> None:
        """Pulls all waiting lookups. No later lookup gets their rows."""
        self.pull()
        self._recent = []

    def settle(self) -> None:
        """Completes all reads and steps, because rows are about to change."""
        self.graph = Graph()  # drops what a failed backward pass has left
        self.pull_before_write()
        for drain in self.drains:
            if method := drain():
                method()
        self.sources.invalidate()

    def _resolve(self, calls: Sequence[Call]) -> None:
        """Gives each call its rows, or an error that concerns it alone."""
        self.raise_deferred()
        inputs.read_all(calls)
        missing = [x for x in calls if not (x.lookups or x.error)]
        if private.backward_pass_id() >= 0:
            missing = self._repeat(missing)
        self.sources.serve(missing)
        while missing := [x for x in missing if not (x.lookups or x.error)]:
            try:
                _pull(missing)
            except NotFound:
                if not (gone := [x for x in missing if x.rows.is_replaced()]):
                    raise
                for call in gone:
                    call.error = table_replaced(call.rows.name)
        if used := {x.lookups for x in calls if x.has_graph and x.lookups}:
            earlier = [x for x in self._recent if x() and x() not in used]
            self._recent = [*earlier, *map(weakref.ref, used)]

    def _repeat(self, calls: list[Call]) -> list[Call]:
        """Gives recomputed calls the rows of their forward pass, and returns
        the other calls."""
        for ref in self._recent[::-1]:
            if calls and (lookups := ref()):
                lookups.serve(calls)
                calls = [x for x in calls if not x.lookups]
        return calls


def _pull(calls: Sequence[Call]) -> None:
    link = Link(calls[0].rows.cluster)
    native = _core.Lookups(link.native, [x.arguments for x in calls])
    lookups = Lookups(
        native, distinct_tables([(x.rows, x.table) for x in calls])
    )
    link.pull([lookups.part()])
    lookups.receive()
    lookups.serve(calls)


_reads: weakref.WeakKeyDictionary[Cluster, Reads] = weakref.WeakKeyDictionary()


def reads(cluster: Cluster) -> Reads:
    return _reads.get(cluster) or _reads.setdefault(cluster, Reads(cluster))
