"""Pulls the rows of coming batches together with an optimizer's steps."""

from __future__ import annotations

import contextlib
import copy
import sys
import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Any, Generic, TypeVar

from torch import nn

from paramo import _core
from paramo.cluster import Cluster
from paramo.internal import Link, fed_shards
from paramo.torch.batch.call import Call
from paramo.torch.batch.table_batch import TableBatch
from paramo.torch.messages import invalid, warn
from paramo.torch.registry import registry
from paramo.torch.step import accelerated
from paramo.torch.step.dry_run import DryRun
from paramo.torch.step.dry_run import LookupsOf as LookupsOf
from paramo.torch.step.key_predictor import (
    KEYS_HINT,
    STEP_BATCHES_MAX,
    KeyPredictor,
    Prediction,
)
from paramo.torch.step.key_predictor import KeysOf as KeysOf
from paramo.torch.step.read_order import FAR_BATCHES, ReadOrder
from paramo.torch.step.reads import reads
from paramo.torch.step.steps import Steps
from paramo.torch.table.rows import Rows

T = TypeVar("T")


@dataclass
class _Batch:
    value: Any
    state: Any = None  # the loader's, before it read this batch
    is_near: bool = False  # its rows have been requested
    step: int = 0  # that pulled its lookups; 0: none
    prediction: Prediction | None = None
    ends: Any = None  # the loader of Accelerate whose last batch this is


class PrefetchedLoader(Generic[T]):
    """Has the loader's length and attributes; each loop is a new pass.

    Its `state_dict` is that of the loop's last batch, not of the last one read.
    """

    def __init__(self, loader: Any, start: Callable[[Any], Prefetcher]) -> None:
        self._loader = loader
        self._start = start
        self._pass: Prefetcher | None = None

    def __iter__(self) -> Iterator[T]:
        if (fed := fed_shards(self._loader, self)) is not None:
            return fed
        self._pass = self._start(self._loader)
        return self._pass.run()

    def __len__(self) -> int:
        return len(self._loader)

    def around(self, loader: Any) -> PrefetchedLoader[Any]:
        """Wraps another loader with the same options."""
        return PrefetchedLoader(loader, self._start)

    def over(self, batches: Iterator[Any], are_lists: bool) -> Iterator[Any]:
        """Prefetches other batches, or lists of them, with the same options."""
        prefetcher = self._start(batches)
        prefetcher.predictor.takes_lists = are_lists
        prefetcher.is_inner = True
        prefetcher.order = ReadOrder(self._loader)
        return prefetcher.run()

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        """Accelerate's `skip_first_batches` rebuilds a loader by its class and
        its private attributes. With another class, the result would lose its
        epoch, and repeat the order of the first one."""
        is_prepared = accelerated.is_prepared_loader(self._loader)
        return type(self._loader if is_prepared else self)

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_") and not (
            accelerated.is_prepared_loader(vars(self).get("_loader"))
            and name in vars(self._loader)
        ):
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


def prefetched(
    cluster: Cluster,
    steps: Steps,
    loader: Iterable[T],
    staleness: int,
    keys: KeysOf | None,
    lookups: LookupsOf | None,
    model: nn.Module | None,
) -> PrefetchedLoader[T]:
    """Implements an optimizer's `prefetch`."""
    if type(staleness) is not int or not 0 <= staleness <= 16:
        raise invalid(
            f"staleness is {staleness!r}", "pass a number of steps from 0 to 16"
        )
    for name, function in (("keys", keys), ("lookups", lookups)):
        if function is not None and not callable(function):
            raise invalid(f"{name} is a {type(function).__name__}", KEYS_HINT)
    if keys is not None and lookups is not None:
        raise invalid(
            "prefetch has both keys and lookups",
            "call all tables in the function of lookups",
        )

    def start(batches: Iterable[Any]) -> Prefetcher:
        dry_run = None if lookups is None else DryRun(lookups, model)
        predictor = KeyPredictor(cluster, keys, dry_run)
        return Prefetcher(cluster, steps, batches, staleness, predictor)

    return PrefetchedLoader(loader, start)


class Prefetcher:
    """One pass over a loader; see `DistributedOptimizer.prefetch`.

    While the loop computes a batch, a thread plans the next one's lookups and
    pulls their rows. The step then fetches the rows that have changed since,
    and those of the tables that the native `Lookahead` has left out.
    `ReadOrder` may leave the reading to the step, or to the loop itself.

    Every planned batch is announced to the servers. If they report evicted
    rows, `FAR_BATCHES` more batches are read, but only planned and announced.

    A loop may take all batches of a step before it computes the first, as the
    `Trainer` of Transformers does. A batch therefore keeps its rows if the loop
    takes the next one without a lookup.
    """

    def __init__(
        self,
        cluster: Cluster,
        steps: Steps,
        loader: Iterable[Any],
        staleness: int,
        predictor: KeyPredictor,
    ) -> None:
        self.staleness = staleness
        self.predictor = predictor
        self.order = ReadOrder(loader)
        self.is_inner = False  # `batches` reads it, and not the reverse
        self.thread = threading.get_ident()
        self._is_outdated = False  # another thread has changed rows
        self._cluster = cluster
        self._steps = steps
        self._link = Link(cluster)
        self._shared = registry(cluster)
        self._loader: Iterator[Any] | None = iter(loader)
        self._save = getattr(loader, "state_dict", None)
        self._error: Exception | None = None  # of the loader
        self._end: Any = None  # its state before it was found to have ended
        self._taken = 0  # batches since the last step
        self._step_batches = 0  # of the last step
        self._coming: deque[_Batch] = deque()
        self._current = self._newest = _Batch(None)
        self._is_used = True  # a lookup or a step has followed `_current`
        self._held: list[Prediction] = []  # of the batches taken with it
        self._last_served = 0  # the index of one of those
        self._has_accelerate = "accelerate" in sys.modules

    @property
    def state(self) -> Any:
        """The loader's after the loop's last batch, if it has read on."""
        return self._coming[0].state if self._coming else self._end

    def run(self) -> Iterator[Any]:
        steps = self._steps
        shared = reads(self._cluster)
        outer = steps.lookahead
        shared.settle()
        steps.lookahead = self
        self.thread = threading.get_ident()
        shared.sources.add(self)
        try:
            while self._coming or self._read():
                self._begin(self._coming.popleft())
                self._start_early()
                steps.receive_for_loop(self._current.step)
                self._finish_early(self._current)
                yield self._current.value
        finally:
            # A generator that was left early may be finalized after its
            # successor has started.
            if steps.lookahead is self:
                steps.lookahead = outer
            shared.sources.remove(self)
            self._loader = None
            self._held = []
            for batch in (self._current, *self._coming):
                batch.prediction = None
            if not self._cluster.closed:
                steps.drain_quietly()  # `break` would swallow an error
        self._end = None
        steps.drain()
        shared.raise_late_error()  # a GradScaler may have left out the step
        if self._error is not None:
            raise self._error

    def plan(self, step: int) -> list[TableBatch]:
        """Returns the lookups to pull with `step`, for the coming batches."""
        self._current.prediction = None
        self._is_used = True
        self._held = []
        if self._is_outdated:
            self._drop_rows()
        if self._is_outside_batches():
            warn(
                "prefetch does not read ahead of batches() or job.shards(), "
                "which would count a batch as trained before its step. Write "
                "optimizer.batches(optimizer.prefetch(loader))"
            )
            return []
        # The coming steps are expected to have as many batches as this one.
        each = self._step_batches = min(max(self._taken, 1), STEP_BATCHES_MAX)
        self._taken = 0
        if self.staleness or self.order.allows_ahead():
            before = self.order.contents(self._current.value)
            if self._read_ahead(self._near) and before is not None:
                self.order.compare(
                    before, self._current.value, self._coming[-1].value
                )
        self.order.watch(self._current.value, self._near + FAR_BATCHES)
        lookups: list[TableBatch] = []
        for index, batch in enumerate(self._coming):
            if index >= self._near and not batch.is_near:
                break
            age = step + index // each - batch.step  # when it is used
            if batch.step and age <= self.staleness:
                continue
            if batch.step or not self.predictor.is_current(batch.prediction):
                self._finish_early(batch)
                batch.prediction = self._predict(batch)
            batch.step = step
            batch.is_near = True
            assert batch.prediction
            lookups += batch.prediction.batches
        return lookups

    def serve(self, calls: Sequence[Call]) -> None:
        """Gives their rows to the calls whose ids it has predicted."""
        self._is_used = True
        predictor = self.predictor
        missing = calls
        predictions = self._with_rows()
        # A loop that holds several batches usually computes them in order, and
        # each comparison may wait for a device.
        turns = list(enumerate(predictions))
        first = self._last_served
        for turn, prediction in turns[first:] + turns[:first]:
            if missing and predictor.serve(prediction, missing):
                self._last_served = turn
                missing = [x for x in missing if not (x.batch or x.error)]
        predictor.misses.note_hits(calls)
        # An empty lookup equals any empty tensor.
        if missing := [x for x in missing if x.used and not x.error]:
            for call in missing:
                was_predicted = any(x.has_table(call.rows) for x in predictions)
                predictor.misses.note_miss(
                    call.rows, call.has_graph and was_predicted
                )
            predictor.learn([x for x in missing if x.has_graph])

    def _with_rows(self) -> list[Prediction]:
        """Returns those of the taken batches whose rows a step has pulled."""
        if self._is_outdated:
            return []
        own = self._current.prediction if self._current.step else None
        return [*self._held, own] if own else self._held

    def invalidate(self) -> None:
        """Drops the rows that no step is going to refresh. Another thread
        leaves that to the loop's thread, which may be using them."""
        self._is_outdated = True
        if threading.get_ident() == self.thread:
            self._drop_rows()

    def trains(self, rows: Rows) -> bool:
        pipelines = list(self._shared.pipelines)
        own = [x.tables for x in pipelines if x.steps is self._steps]
        return rows.owner() in own

    def _drop_rows(self) -> None:
        self._is_outdated = False
        self._held = []
        for batch in (self._current, *self._coming):
            if batch.step:
                batch.step = 0
                batch.prediction = None

    def _begin(self, batch: _Batch) -> None:
        if self._is_used:
            was_prefetched = bool(self._current.step) and not self._is_outdated
            self.predictor.end_batches(was_prefetched)
        self._held = [] if self._is_used else self._with_rows()
        self._last_served = 0
        self._is_used = False
        self.predictor.begin(batch.value)
        self._current = batch
        if batch.ends is not None:
            batch.ends.end_of_dataloader = True
        self._taken += 1

    def _start_early(self) -> None:
        if (
            self._taken > self._step_batches
            or self._is_outside_batches()
            or not self.order.allows_early()
        ):
            return
        self._read_ahead(self._near)
        for batch in islice(self._coming, self._near):
            if batch.is_near:
                continue
            batch.is_near = True
            if not self.predictor.is_current(batch.prediction):
                batch.prediction = self._predict(batch, on_thread=True)
            if batch.prediction and not self.staleness:
                for own in batch.prediction.batches:
                    self.predictor.native.pull_early(own.native)
        far = self._near + FAR_BATCHES
        if self.order.allows_far(far) and _core.announcing_helps(
            self._link.native
        ):
            for batch in self._read_ahead(far):
                # The batch's own turn raises the function's error again.
                with contextlib.suppress(Exception):
                    batch.prediction = self._predict(batch, on_thread=True)

    def _finish_early(self, batch: _Batch) -> None:
        for own in batch.prediction.batches if batch.prediction else ():
            self.predictor.native.finish(own.native)

    @property
    def _near(self) -> int:
        """The number of coming batches whose rows are pulled."""
        return self._step_batches * (self.staleness + 1)

    def _predict(self, batch: _Batch, on_thread: bool = False) -> Prediction:
        # A backup applies a step about one step after its primary.
        keep = self._near + FAR_BATCHES + 2 * self._step_batches
        return self.predictor.predict(batch.value, on_thread, keep)

    def _is_outside_batches(self) -> bool:
        member = self._link.member
        pushes = self._shared.pushes
        return bool(member and member.holds_batch) or bool(
            pushes and pushes.is_in_loop and not self.is_inner
        )

    def _read_ahead(self, wanted: int) -> list[_Batch]:
        """Returns the batches that it has added."""
        added = []
        while len(self._coming) < wanted and self._read(is_ahead=True):
            added.append(self._coming[-1])
        return added

    def _read(self, is_ahead: bool = False) -> bool:
        """Appends the next batch. An error is raised in that batch's place."""
        if is_ahead and self._newest.ends is not None:
            return False  # Accelerate would end its epoch before the loop does
        if self._loader is not None:
            state = None
            outer = self._has_accelerate and accelerated.ending_loader()
            try:
                state = self._copy_state() if is_ahead else None
                with self.order.reading():
                    batch = self._newest = _Batch(next(self._loader), state)
                    self._coming.append(batch)
                if self._has_accelerate:
                    batch.ends = accelerated.delay_end(outer)
                return True
            except StopIteration:
                self._end = state
            except Exception as error:
                self._error = error
                self._end = state
        self._loader = None
        return False

    def _copy_state(self) -> Any:
        """A loader without one raises its error only if the program asks."""
        try:
            return copy.deepcopy(self._save()) if self._save else None
        except Exception:
            self._save = None
            return None
