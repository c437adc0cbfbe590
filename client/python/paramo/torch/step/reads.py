"""Decides when a connection pulls and pools the rows of its lookups."""

from __future__ import annotations

import collections
import math
import threading
import weakref
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Any, Protocol

import torch
from torch import Tensor

from paramo.cluster import Cluster
from paramo.errors import NotFound
from paramo.internal import Link
from paramo.torch.step import blanks, inputs, pooling
from paramo.torch.step.calls import Pooling
from paramo.torch.step.lookup import Lookup, Lookups, Wanted
from paramo.torch.step.output import Graph, Output
from paramo.torch.tensor import raw_access, transfer
from paramo.torch.tensor.deferred import Deferred, Joinable

# Bounds the memory of outputs that a program never uses.
_WAITING_MAX = 1024


class Source(Protocol):
    """Has lookups that were pulled ahead."""

    def take(self, wanted: Wanted, learns: bool) -> tuple[Lookup, int] | None:
        """Returns a lookup that has these ids, and where they start."""

    def invalidate(self) -> None: ...


class _Unfilled(Joinable):
    """The memory of a deferred output.

    Attributes:
        buffer: None once it is filled.
        joined: the outputs that were pooled straight into a concatenation with
            this one. If one is used again, all are filled.
    """

    joined: Sequence[weakref.ref[_Unfilled]] = ()

    def __init__(self, shared: Reads, output: Output, buffer: Tensor) -> None:
        self._reads, self.output = shared, output
        self.buffer: Tensor | None = buffer

    def __call__(self) -> None:
        with self._reads.lock:
            self.output.pooling()
            if self.buffer is not None:
                self._reads.pull()
                _fill({self, *(x for ref in self.joined if (x := ref()))})

    def __del__(self) -> None:
        if self.joined and self.buffer is not None:
            self._reads.spare.append(self.buffer)

    def can_write(self, width: int) -> bool:
        return self.buffer is not None and width == self.output.bags.rows.dim

    def write_all(self, targets: Sequence[tuple[Any, Any]]) -> None:
        joined = [weakref.ref(x) for x, _ in targets]
        self._reads.pull(skipped={x for x, _ in targets})
        for unfilled, _ in targets:
            unfilled.joined = joined
        pooling.fill_arrays([(x.output.pooling(), out) for x, out in targets])


def _fill(candidates: Iterable[_Unfilled]) -> None:
    outputs = {
        x: (x.output.result, x.buffer)
        for x in candidates
        if x.buffer is not None and isinstance(x.output.result, Pooling)
    }
    for _, buffer in outputs.values():
        raw_access.allow(buffer)
    pooling.fill(list(outputs.values()))
    for unfilled in outputs:
        unfilled.buffer = None


class Reads:
    """Collects lookups into one pull, which precedes the next write.

    Threads: any.
    """

    def __init__(self, cluster: Cluster) -> None:
        self.lock = threading.RLock()
        self.graph = Graph()
        self._waiting: list[_Unfilled] = []
        # Float32 host buffers that still hold NaN and that no tensor uses.
        self.spare: list[Tensor] = []
        self._blanks = collections.defaultdict[Any, blanks.Blanks](
            blanks.Blanks
        )
        self.source: Source | None = None
        # Each waits for an optimizer's steps in flight, if it still exists.
        self.drains: list[weakref.WeakMethod[Callable[[], None]]] = []
        # Raises the error of a step that has returned, or completes the step.
        self.deferred: Callable[[], None] | None = None
        Link(cluster).on_write(self.settle)

    def raise_deferred(self) -> None:
        if self.deferred:
            self.deferred()
            self.deferred = None

    def read(self, output: Output) -> Tensor:
        """Returns the output's values, after a pull if that is needed."""
        self._resolve([output])
        buffer = output.buffer()
        pooling.fill([(output.pooling(), buffer)])
        return buffer

    def defer(self, output: Output) -> Tensor:
        """Returns a tensor that is filled at the next `pull`, or when used."""
        output.pull = self.pull
        with self.lock:
            if len(self._waiting) >= _WAITING_MAX:
                self.pull()
            buffer = self._blank(output)
            raw_access.forbid(buffer)
            self._waiting.append(unfilled := _Unfilled(self, output, buffer))
        return Deferred.over(buffer, unfilled)

    def pull(self, skipped: Collection[_Unfilled] = ()) -> None:
        """Pulls all waiting lookups, and fills all but the `skipped` ones.

        After an error of the pull, they keep waiting.
        """
        with self.lock:
            if not (waiting := self._waiting):
                return
            with transfer.between(x.output.stream for x in waiting):
                self._resolve([x.output for x in waiting])
                _fill(x for x in waiting if x not in skipped)
            self._waiting = []
            for own in self._blanks.values():
                own.end_group()

    def settle(self) -> None:
        """Completes all reads and steps, because rows are about to change."""
        self.graph = Graph()  # drops what a failed backward pass has left
        self.pull()
        for drain in self.drains:
            if method := drain():
                method()
        if self.source:
            self.source.invalidate()

    def _blank(self, output: Output) -> Tensor:
        """Code that reads the memory without telling PyTorch must not find
        plausible values there."""
        if not (bags := output.bags).is_cpu:
            return self._blanks[blanks.kind(output)].take(output)
        spare = self.spare.pop() if self.spare else None
        if (
            spare is not None
            and spare.shape == (*bags.shape, bags.rows.dim)
            and output.dtype is torch.float32
            and spare.is_inference() == torch.is_inference_mode_enabled()
        ):
            return spare
        return output.buffer().fill_(math.nan)

    def _resolve(self, outputs: Sequence[Output]) -> None:
        """Gives each output its rows, or an error that concerns it alone."""
        self.raise_deferred()
        errors = inputs.read_all([x.bags for x in outputs])
        source, missing = self.source, {}
        for output in outputs:
            bags = output.bags
            if bags in errors:
                output.result = errors[bags]
            elif output.result is None:
                wanted = Wanted(bags.rows, output.table, bags.ids)
                if found := source and source.take(wanted, output.has_graph):
                    output.use(*found)
                else:
                    missing[output] = wanted
        while missing:
            try:
                return _pull(missing)
            except NotFound:
                gone = [x for x in missing if x.bags.rows.is_replaced()]
                if not gone:
                    raise
                for output in gone:
                    output.result = _replaced(missing.pop(output).rows.name)


def _pull(outputs: dict[Output, Wanted]) -> None:
    wanted = list(outputs.values())
    cluster = wanted[0].rows.cluster
    lookups = Lookups(cluster, wanted)
    Link(cluster).pull([lookups.part()])
    lookups.receive()
    for index, output in enumerate(outputs):
        output.use(lookups.members[index], lookups.starts[index])


def _replaced(name: str) -> NotFound:
    return NotFound(
        f"table {name} was dropped or replaced",
        action="look up rows",
        table=name,
        hint="start the trainer again",
    )


_reads: weakref.WeakKeyDictionary[Cluster, Reads] = weakref.WeakKeyDictionary()


def reads(cluster: Cluster) -> Reads:
    return _reads.get(cluster) or _reads.setdefault(cluster, Reads(cluster))
