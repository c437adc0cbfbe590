"""Learns from a loop's lookups which ids the coming batches will need."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import Tensor, nn

from paramo import _core
from paramo.cluster import Cluster
from paramo.internal import Link
from paramo.torch.batch.call import Call, read_on_host
from paramo.torch.batch.inputs import check_keys
from paramo.torch.batch.table_batch import TableBatch
from paramo.torch.messages import invalid
from paramo.torch.step import batch_tensors, key_sources
from paramo.torch.step.batch_tensors import Named
from paramo.torch.step.dry_run import DryRun
from paramo.torch.step.expected import Expected, Items, Key
from paramo.torch.step.key_sources import Constant, KeySource
from paramo.torch.step.misses import Misses
from paramo.torch.table.rows import Rows
from paramo.torch.tensor import jagged

# The inputs of a batch's lookups, by embedding module.
KeysOf = Callable[[Any], Mapping[nn.Module, Tensor | list[Tensor]]]
# By table and identity of the source.
Sources = dict[Key, KeySource]

# Of a step that accumulates gradients, so many batches are read ahead.
STEP_BATCHES_MAX = 64

KEYS_HINT = (
    "pass lookups=lambda batch: submodule(batch) with the submodule that "
    "computes the keys, or keys=lambda batch: {embedding module: its ids}"
)
_LOOKUPS_ADVICE = (
    "lookups= must pass each table the same ids as the model does, before it "
    "uses a dense parameter or a table's output"
)


class Prediction(NamedTuple):
    """The planned lookups of one batch."""

    expected: Expected
    batches: dict[TableBatch, Items]

    def has_table(self, rows: Rows) -> bool:
        return any(
            batch.native.has_input(index)
            for batch in self.batches
            for index, own in enumerate(batch.inputs.tables)
            if own is rows
        )


class KeyPredictor:
    """Attributes:
    native: pulls the expected lookups early.
    takes_lists: each item of the loop is a list of batches.
    """

    def __init__(
        self, cluster: Cluster, keys: KeysOf | None, lookups: DryRun | None
    ) -> None:
        self._cluster = Link(cluster).native
        self.native = _core.Lookahead(self._cluster)
        self._expected = Expected(self._cluster, [], None)
        # Lists the lookups of a batch, unless they must be learned.
        self._inputs: Callable[[Any], list[tuple[Rows, Tensor]]] | None = None
        advice = f"If the model computes its keys, {KEYS_HINT}"
        if keys is not None:
            self._inputs = lambda batch: list(_named_inputs(keys(batch)))
            advice = "keys= returns other ids than the model passes"
        elif lookups is not None:
            self._inputs = lookups.inputs
            advice = _LOOKUPS_ADVICE
        self.takes_lists = False
        # The current batch, and then those that the loop has taken with it.
        self._batches: deque[Any] = deque(maxlen=STEP_BATCHES_MAX)
        self._tensors: list[Named] | None = None  # their own, on the host
        # Those of the current batch's lookups so far, and of an earlier batch.
        self._sources: Sources = {}
        self._earlier: Sources = {}
        self.misses = Misses(advice)

    @property
    def sources(self) -> Sources:
        """Those that `predict` uses."""
        return self._sources or self._earlier

    def end_batches(self, were_predicted: bool) -> None:
        """The loop has computed all the batches that it has taken."""
        self.misses.end_batch(were_predicted)
        self._batches.clear()

    def begin(self, batch: Any) -> None:
        if self._inputs is None:
            self._batches.appendleft(batch)
        self._tensors = None
        self._earlier = self.sources
        self._sources = {}

    def predict(self, batch: Any, on_thread: bool, keep: int) -> Prediction:
        """Takes the options of `TableBatch.plan`."""
        if self._inputs is None:
            sources = self.sources
            expected = self._expect(list(sources), list(sources.values()))
            arrays = expected.arrays(batch_tensors.named_tensors(batch))
        else:
            named = [
                x
                for each in (batch if self.takes_lists else [batch])
                for x in self._inputs(each)
            ]
            keys = [(rows, i) for i, (rows, _) in enumerate(named)]
            expected = self._expect(keys, None)
            arrays = [ids for _, ids in named]
        return Prediction(expected, expected.plan(arrays, on_thread, keep))

    def is_current(self, prediction: Prediction | None) -> bool:
        """Returns whether it has all known sources, and the present tables."""
        if prediction is None:
            return False
        expected = prediction.expected
        keys = list(self.sources)
        is_whole = keys == expected.keys or set(keys) <= set(expected.keys)
        return is_whole and expected.has_current_tables()

    def serve(self, prediction: Prediction, calls: Sequence[Call]) -> bool:
        """Gives the rows that have arrived to the calls with the same ids.
        Returns whether there was one."""
        hits: list[int] = []
        for batch, items in prediction.batches.items():
            own = [x for x in calls if x.device == batch.device]
            if own and batch.rows is not None:
                hits += (found := batch.serve(own))
                if items:
                    self._sources.update(map(items.__getitem__, found))
        return bool(hits)

    def learn(self, calls: Sequence[Call]) -> None:
        """Takes the lookups of the current batch that were not predicted."""
        if self._inputs is not None:
            return
        hopeless = {x.rows for x in calls if self.misses.is_hopeless(x.rows)}
        if hopeless:  # they are pulled on demand
            earlier = self._earlier.items()
            self._earlier = {x: y for x, y in earlier if x[0] not in hopeless}
        read_on_host(calls := [x for x in calls if x.rows not in hopeless])
        for call in calls:
            if call.host:
                ids = np.frombuffer(call.host.ids(), np.int64)
                self._learn(call.rows, torch.from_numpy(ids))

    def _learn(self, rows: Rows, ids: Tensor) -> None:
        if (batches := self._tensors) is None:
            batches = list(map(batch_tensors.on_host, self._batches))
            self._tensors = batches
        # Batches that were taken together share their sources.
        shared = self._sources if len(batches) > 1 else {}
        known = (
            source
            for (of, _), source in (*self._earlier.items(), *shared.items())
            for tensors in batches
            if of is rows and key_sources.predicts(source, tensors, ids)
        )
        found = filter(None, (key_sources.find(x, ids) for x in batches))
        source = next(known, None) or next(found, None)
        source = source or Constant(ids)
        self._sources[rows, id(source)] = source

    def _expect(
        self, keys: list[Key], sources: list[KeySource] | None
    ) -> Expected:
        expected = self._expected
        if keys != expected.keys or not expected.has_current_tables():
            expected = self._expected = Expected(self._cluster, keys, sources)
        return expected


def _named_inputs(named: Any) -> Iterator[tuple[Rows, Tensor]]:
    """Checks and lists the result of a `KeysOf`."""
    if not isinstance(named, Mapping):
        raise invalid(f"keys= returned a {type(named).__name__}", KEYS_HINT)
    for module, inputs in named.items():
        if not isinstance(module, (nn.Embedding, nn.EmbeddingBag)):
            raise invalid(f"keys= names a {type(module).__name__}", KEYS_HINT)
        rows: Rows | None = getattr(module, "_rows", None)
        if rows is None:
            raise invalid(
                f"keys= names {module}, which is a dense parameter",
                "leave it out; only tables are prefetched",
            )
        for ids in inputs if isinstance(inputs, (list, tuple)) else [inputs]:
            if not isinstance(ids, Tensor):
                raise invalid(
                    f"keys= returned a {type(ids).__name__} for {rows.name}",
                    KEYS_HINT,
                )
            check_keys(rows, ids)
            yield rows, jagged.flat(ids)
