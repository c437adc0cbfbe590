"""Pulls the rows of coming batches together with an optimizer's steps."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Generic, TypeVar

import torch
from torch import Tensor, nn

from paramo.cluster import Cluster
from paramo.torch.messages import invalid, warn
from paramo.torch.step import key_sources
from paramo.torch.step.key_sources import Constant, KeySource
from paramo.torch.step.lookup import Lookup, check_keys
from paramo.torch.step.reads import reads
from paramo.torch.step.steps import Steps
from paramo.torch.table.rows import Rows
from paramo.torch.tensor import jagged

# The inputs of a batch's lookups, by embedding module.
KeysOf = Callable[[Any], Mapping[nn.Module, Tensor | list[Tensor]]]

KEYS_HINT = "pass keys=lambda batch: {embedding module: tensor of its ids}"
T = TypeVar("T")

# A table whose keys were mispredicted so often in a row is pulled on demand.
_MISSES_MAX = 4


@dataclass
class _Batch:
    value: Any
    step: int = 0  # that pulled its lookups; 0: none
    lookups: dict[Rows, list[tuple[KeySource | None, Lookup]]] = field(
        default_factory=dict)


class PrefetchedLoader(Generic[T]):
    """Has the loader's length and attributes; each loop is a new pass."""

    def __init__(self, loader: Any, start: Callable[[], Iterator[T]]) -> None:
        self._loader, self._start = loader, start

    def __iter__(self) -> Iterator[T]:
        return self._start()

    def __len__(self) -> int:
        return len(self._loader)

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        return getattr(self._loader, name)


def prefetched(cluster: Cluster, steps: Steps, loader: Iterable[T],
               staleness: int, keys: KeysOf | None) -> PrefetchedLoader[T]:
    """Implements an optimizer's `prefetch`."""
    if type(staleness) is not int or not 0 <= staleness <= 16:
        raise invalid(f"staleness is {staleness!r}",
                      "pass a number of steps from 0 to 16")
    if keys is not None and not callable(keys):
        raise invalid(f"keys is a {type(keys).__name__}", KEYS_HINT)
    return PrefetchedLoader(loader, lambda: Prefetcher(
        cluster, steps, loader, staleness, keys).run())


class Prefetcher:
    """One pass over a loader; see `DistributedOptimizer.prefetch`.

    The loader is advanced inside `step`, after the backward pass, so random
    numbers are drawn in the same order as without prefetching.
    """

    def __init__(self, cluster: Cluster, steps: Steps, loader: Iterable[Any],
                 staleness: int, keys: KeysOf | None) -> None:
        self.staleness = staleness
        self._cluster, self._steps, self._keys = cluster, steps, keys
        self._loader: Iterator[Any] | None = iter(loader)
        self._error: Exception | None = None  # of the loader
        self._coming: deque[_Batch] = deque()
        self._current = _Batch(None)
        # Those of the current batch's lookups so far, and of an earlier batch.
        self._sources: list[tuple[Rows, KeySource]] = []
        self._earlier: list[tuple[Rows, KeySource]] = []
        self._missed: set[Rows] = set()  # mispredicted in the current batch
        self._misses: dict[Rows, int] = {}  # batches in a row

    def run(self) -> Iterator[Any]:
        steps, shared = self._steps, reads(self._cluster)
        outer = steps.lookahead, shared.source
        shared.settle()
        steps.lookahead = shared.source = self
        try:
            while self._coming or self._read():
                self._begin(self._coming.popleft())
                steps.receive(self._current.step)
                yield self._current.value
        finally:
            # A generator that was left early may be finalized after its
            # successor has started.
            if steps.lookahead is self:
                steps.lookahead = outer[0]
            if shared.source is self:
                shared.source = outer[1]
            self._loader = None
            self.invalidate()
            if not self._cluster.closed:
                steps.drain_quietly()  # `break` would swallow an error
        steps.drain()
        if self._error is not None:
            raise self._error

    def plan(self, step: int) -> list[Lookup]:
        """Returns the lookups to pull with `step`, for the coming batches."""
        self._current.lookups = {}
        job = self._cluster._job
        if job is not None and job._batch is not None:
            warn("prefetch does not read ahead in job.shards(), which would "
                 "count a batch as trained before its step")
            return []
        while len(self._coming) <= self.staleness and self._read():
            pass
        lookups = []
        for index, batch in enumerate(self._coming):
            if batch.step and step + index - batch.step <= self.staleness:
                continue
            batch.step, batch.lookups = step, {}
            for rows, source, ids in self._predict(batch.value):
                lookups.append(Lookup(rows, ids))
                batch.lookups.setdefault(rows, []).append((source, lookups[-1]))
        return lookups

    def take(self, rows: Rows, ids: Tensor) -> Lookup | None:
        """Returns the current batch's lookup of these keys, if it has one."""
        offered = self._current.lookups.get(rows, ())
        for source, lookup in offered:
            if lookup.arrived and lookup.matches(ids):
                if source is not None:
                    self._note(rows, source)
                return lookup
        if torch.is_grad_enabled():
            self._on_miss(rows, ids, predicted=bool(offered))
        return None

    def invalidate(self) -> None:
        for batch in (self._current, *self._coming):
            batch.step, batch.lookups = 0, {}

    def _begin(self, batch: _Batch) -> None:
        if self._current.step:
            self._misses = {rows: count for rows, count in self._misses.items()
                            if count >= _MISSES_MAX or rows in self._missed}
        for rows in self._missed:
            self._misses[rows] = self._misses.get(rows, 0) + 1
            if self._misses[rows] == _MISSES_MAX:
                warn(f"prefetch cannot predict the keys of {rows.name}, so "
                     "each step waits for them. " + (
                         "keys= returns other ids than the model passes"
                         if self._keys else
                         f"If the model computes its keys, {KEYS_HINT}"))
        self._current, self._missed = batch, set()
        self._earlier, self._sources = self._sources or self._earlier, []

    def _read(self) -> bool:
        """Appends the next batch. An error is raised in that batch's place."""
        if self._loader is not None:
            try:
                self._coming.append(_Batch(next(self._loader)))
                return True
            except StopIteration:
                pass
            except Exception as error:
                self._error = error
        self._loader = None
        return False

    def _predict(self, batch: Any
                 ) -> Iterator[tuple[Rows, KeySource | None, Tensor]]:
        if self._keys is not None:
            for rows, ids in _named_inputs(self._keys(batch)):
                yield rows, None, ids
            return
        tensors = list(key_sources.tensors_of(batch))
        for rows, source in self._sources or self._earlier:
            if (keys := source.keys(tensors)) is not None:
                yield rows, source, keys

    def _note(self, rows: Rows, source: KeySource) -> None:
        if not any(of is rows and known is source
                   for of, known in self._sources):
            self._sources.append((rows, source))

    def _on_miss(self, rows: Rows, ids: Tensor, predicted: bool) -> None:
        if predicted:
            self._missed.add(rows)
        if self._misses.get(rows, 0) >= _MISSES_MAX or self._keys is not None:
            return
        tensors = list(key_sources.tensors_of(self._current.value))
        known = (source for of, source in self._earlier if of is rows
                 and key_sources.predicts(source, tensors, ids))
        self._note(rows, next(known, None) or key_sources.find(tensors, ids)
                   or Constant(ids.detach().clone()))


def _named_inputs(named: Any) -> Iterator[tuple[Rows, Tensor]]:
    """Checks and lists the result of a `KeysOf`."""
    if not isinstance(named, Mapping):
        raise invalid(f"keys= returned a {type(named).__name__}", KEYS_HINT)
    for module, inputs in named.items():
        if not isinstance(module, (nn.Embedding, nn.EmbeddingBag)):
            raise invalid(f"keys= names a {type(module).__name__}", KEYS_HINT)
        rows: Rows | None = getattr(module, "_rows", {}).get("")
        if rows is None:
            raise invalid(f"keys= names {module}, which is a dense parameter",
                          "leave it out; only tables are prefetched")
        for ids in inputs if isinstance(inputs, (list, tuple)) else [inputs]:
            if not isinstance(ids, Tensor):
                raise invalid(f"keys= returned a {type(ids).__name__} for "
                              f"{rows.name}", KEYS_HINT)
            check_keys(rows, ids)
            yield rows, jagged.flat(ids)
