"""Pulls the rows of coming batches together with an optimizer's steps."""

from __future__ import annotations

import copy
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Generic, TypeVar, cast

import torch
from torch import Tensor, nn

from paramo.cluster import Cluster
from paramo.job import Shards
from paramo.torch.messages import invalid, warn
from paramo.torch.registry import registry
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
# Of a step that accumulates gradients, so many batches are read ahead.
_STEP_BATCHES_MAX = 64


@dataclass
class _Batch:
    value: Any
    state: Any = None  # the loader's, before it read this batch
    step: int = 0  # that pulled its lookups; 0: none
    lookups: dict[Rows, list[tuple[KeySource | None, Lookup]]] = field(
        default_factory=dict)


class PrefetchedLoader(Generic[T]):
    """Has the loader's length and attributes; each loop is a new pass.

    Its `state_dict` is that of the loop's last batch, not of the last one read.
    """

    def __init__(self, loader: Any, start: Callable[[Any], Prefetcher]) -> None:
        self._loader, self._start = loader, start
        self._pass: Prefetcher | None = None

    def __iter__(self) -> Iterator[T]:
        loader = self._loader
        if isinstance(loader, Shards) and (feed := loader._job._feed):
            if (fed := feed(loader, self)) is not None:
                return cast(Iterator[T], fed)
        self._pass = self._start(loader)
        return self._pass.run()

    def __len__(self) -> int:
        return len(self._loader)

    def around(self, loader: Any) -> PrefetchedLoader[Any]:
        """Wraps another loader with the same options."""
        return PrefetchedLoader(loader, self._start)

    def over(self, batches: Iterator[Any], are_lists: bool) -> Iterator[Any]:
        """Prefetches other batches, or lists of them, with the same options."""
        prefetcher = self._start(batches)
        prefetcher.takes_lists, prefetcher.is_inner = are_lists, True
        return prefetcher.run()

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        found = getattr(self._loader, name)
        own = {"state_dict": self._save, "load_state_dict": self._load}
        return own.get(name, found)

    def _save(self) -> Any:
        if self._pass is not None and self._pass.state is not None:
            return copy.deepcopy(self._pass.state)
        return self._loader.state_dict()

    def _load(self, state: Any) -> Any:
        self._pass = None
        return self._loader.load_state_dict(state)


def unwrap(loader: Any) -> Any:
    return loader._loader if isinstance(loader, PrefetchedLoader) else loader


def prefetched(cluster: Cluster, steps: Steps, loader: Iterable[T],
               staleness: int, keys: KeysOf | None) -> PrefetchedLoader[T]:
    """Implements an optimizer's `prefetch`."""
    if type(staleness) is not int or not 0 <= staleness <= 16:
        raise invalid(f"staleness is {staleness!r}",
                      "pass a number of steps from 0 to 16")
    if keys is not None and not callable(keys):
        raise invalid(f"keys is a {type(keys).__name__}", KEYS_HINT)
    return PrefetchedLoader(loader, lambda batches: Prefetcher(
        cluster, steps, batches, staleness, keys))


class Prefetcher:
    """One pass over a loader; see `DistributedOptimizer.prefetch`.

    The loader is advanced inside `step`, after the backward pass, so random
    numbers are drawn in the same order as without prefetching, unless a step
    has several batches.
    """

    def __init__(self, cluster: Cluster, steps: Steps, loader: Iterable[Any],
                 staleness: int, keys: KeysOf | None) -> None:
        self.staleness, self.takes_lists = staleness, False
        self.is_inner = False  # `batches` reads it, and not the reverse
        self._cluster, self._steps, self._keys = cluster, steps, keys
        self._loader: Iterator[Any] | None = iter(loader)
        self._save = getattr(loader, "state_dict", None)
        self._error: Exception | None = None  # of the loader
        self._end: Any = None  # its state before it was found to have ended
        self._taken = 0  # batches since the last step
        self._coming: deque[_Batch] = deque()
        self._current = _Batch(None)
        # Those of the current batch's lookups so far, and of an earlier batch.
        self._sources: list[tuple[Rows, KeySource]] = []
        self._earlier: list[tuple[Rows, KeySource]] = []
        self._missed: set[Rows] = set()  # mispredicted in the current batch
        self._misses: dict[Rows, int] = {}  # batches in a row

    @property
    def state(self) -> Any:
        """The loader's after the loop's last batch, if it has read on."""
        return self._coming[0].state if self._coming else self._end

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
        self._end = None
        steps.drain()
        if self._error is not None:
            raise self._error

    def plan(self, step: int) -> list[Lookup]:
        """Returns the lookups to pull with `step`, for the coming batches."""
        self._current.lookups = {}
        job, pushes = self._cluster._job, registry(self._cluster).pushes
        if (job is not None and job._batch is not None) or (
                pushes and pushes.is_in_loop and not self.is_inner):
            warn("prefetch does not read ahead of batches() or job.shards(), "
                 "which would count a batch as trained before its step. Write "
                 "optimizer.batches(optimizer.prefetch(loader))")
            return []
        # The coming steps are expected to have as many batches as this one.
        each, self._taken = min(max(self._taken, 1), _STEP_BATCHES_MAX), 0
        wanted = each * (self.staleness + 1)
        while len(self._coming) < wanted and self._read(is_ahead=True):
            pass
        lookups = []
        for index, batch in enumerate(self._coming):
            age = step + index // each - batch.step  # when it is used
            if batch.step and age <= self.staleness:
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
        self._taken += 1
        self._earlier, self._sources = self._sources or self._earlier, []

    def _read(self, is_ahead: bool = False) -> bool:
        """Appends the next batch. An error is raised in that batch's place."""
        if self._loader is not None:
            state = None
            try:
                state = self._copy_state() if is_ahead else None
                self._coming.append(_Batch(next(self._loader), state))
                return True
            except StopIteration:
                self._end = state
            except Exception as error:
                self._error, self._end = error, state
        self._loader = None
        return False

    def _copy_state(self) -> Any:
        """A loader without one raises its error only if the program asks."""
        try:
            return copy.deepcopy(self._save()) if self._save else None
        except Exception:
            self._save = None
            return None

    def _predict(self, batch: Any
                 ) -> Iterator[tuple[Rows, KeySource | None, Tensor]]:
        if self._keys is not None:
            for each in batch if self.takes_lists else [batch]:
                for rows, ids in _named_inputs(self._keys(each)):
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
