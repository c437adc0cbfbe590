"""Decides when a connection pulls the rows of its lookups."""

from __future__ import annotations

import weakref
from collections.abc import Callable, Sequence

from torch import Tensor

from paramo.cluster import Cluster
from paramo.errors import NotFound
from paramo.internal import Link
from paramo.torch import private
from paramo.torch.batch import pooling
from paramo.torch.batch.call import Call
from paramo.torch.batch.table_batch import TableBatch
from paramo.torch.batch.verdict import Verdict
from paramo.torch.batch.waiting import WAITING_MAX, Unfilled, Waiting
from paramo.torch.messages import table_replaced
from paramo.torch.step.output import Graph
from paramo.torch.step.prepared import PreparedOutputs
from paramo.torch.step.sources import Sources
from paramo.torch.tensor import transfer


class Reads(Waiting):
    """Collects lookups into one pull, which precedes the next write.

    Attributes:
        has_devices: some lookup was not on the CPU.

    Threads: any.
    """

    def __init__(self, cluster: Cluster) -> None:
        super().__init__()
        self.graph = Graph()
        self._outputs = PreparedOutputs()
        self.sources = Sources()
        self.has_devices = False
        # The batches since the last write. The graph of their outputs keeps
        # them alive, so that activation checkpointing can repeat their calls.
        self._recent: list[weakref.ref[TableBatch]] = []
        self._verdicts: list[Verdict] = []  # that nobody has read yet
        # Each waits for an optimizer's steps in flight, if it still exists.
        self.drains: list[weakref.WeakMethod[Callable[[], None]]] = []
        # Raises the error of a step that has returned, or completes the step.
        self.deferred: Callable[[], None] | None = None
        Link(cluster).on_write(self.settle)

    def raise_deferred(self) -> None:
        if self.deferred:
            self.deferred()
            self.deferred = None

    def look_up(self, call: Call, weights: Tensor | None) -> Tensor:
        """Returns the call's output, after a pull if that is needed.

        `weights` are its per-sample weights.
        """
        return self.graph.attach(call, self.read(call), weights)

    def read_joined(self, calls: Sequence[Call]) -> Tensor:
        """Returns `pooling.joined`, after one pull with the waiting lookups."""
        self.pull(others=calls)
        return pooling.joined(calls)

    def defer(self, call: Call, weights: Tensor | None) -> Tensor:
        """As `look_up`, but the output is filled at the next `pull`, or when it
        is used."""
        learns_weights = weights is not None and weights.requires_grad
        has_node = (
            call.has_graph
            and call.rows.gradient.handle.requires_grad
            and not learns_weights
        )
        with self.lock:
            if len(self.waiting) >= WAITING_MAX:
                self.pull()
            output, buffer = self._outputs.take(call, has_node, self.graph)
            output._wait = Unfilled(self, call, buffer)
        if learns_weights:
            return self.graph.attach(call, output, weights)
        return output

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

    def raise_late_error(self) -> None:
        """Reads the verdicts that have arrived. A bad one has made outputs and
        gradients NaN, and its error names the cause."""
        with self.lock:
            known = [x for x in self._verdicts if x.is_known()]
            self._verdicts = [x for x in self._verdicts if x not in known]
        for verdict in known:
            verdict.check()

    def _end_pass(self) -> None:
        self._outputs.end_pass()

    def _resolve(self, calls: Sequence[Call]) -> None:
        self.raise_deferred()
        if self._verdicts:
            self.raise_late_error()
        missing = [x for x in calls if not (x.batch or x.error)]
        if private.backward_pass_id() >= 0:
            missing = self._repeat(missing)
        self.sources.serve(missing)
        while missing := [x for x in missing if not (x.batch or x.error)]:
            try:
                _pull(missing)
            except NotFound:
                if not (gone := [x for x in missing if x.rows.is_replaced()]):
                    raise
                for call in gone:
                    call.error = table_replaced(call.rows.name)
        if used := {x.batch for x in calls if x.has_graph and x.batch}:
            self._note_use(used)

    def _note_use(self, batches: set[TableBatch]) -> None:
        earlier = [x for x in self._recent if x() and x() not in batches]
        self._recent = [*earlier, *map(weakref.ref, batches)]
        for batch in batches:
            self.has_devices |= batch.device != transfer.CPU
            while batch.verdicts:
                self._verdicts.append(batch.verdicts.pop())

    def _repeat(self, calls: list[Call]) -> list[Call]:
        """Gives recomputed calls the rows of their forward pass, and returns
        the other calls."""
        for ref in self._recent[::-1]:
            if calls and (batch := ref()):
                batch.serve([x for x in calls if x.device == batch.device])
                calls = [x for x in calls if not (x.batch or x.error)]
        return calls


def _pull(calls: Sequence[Call]) -> None:
    batches = pooling.plan(calls)
    Link(calls[0].rows.cluster).pull([x.part() for x in batches])
    for batch, own in batches.items():
        batch.receive()
        batch.give(own)


_reads: weakref.WeakKeyDictionary[Cluster, Reads] = weakref.WeakKeyDictionary()


def reads(cluster: Cluster) -> Reads:
    return _reads.get(cluster) or _reads.setdefault(cluster, Reads(cluster))
