"""Learns from a loop's lookups which ids the coming batches will need."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Any

import torch
from torch import Tensor, nn

from paramo.torch.messages import invalid
from paramo.torch.step import batch_tensors, key_sources
from paramo.torch.step.batch_tensors import Named
from paramo.torch.step.calls import Integers
from paramo.torch.step.inputs import check_keys, host_integers
from paramo.torch.step.key_sources import Constant, KeySource
from paramo.torch.step.misses import Misses
from paramo.torch.table.rows import Rows
from paramo.torch.tensor import jagged

# The inputs of a batch's lookups, by embedding module.
KeysOf = Callable[[Any], Mapping[nn.Module, Tensor | list[Tensor]]]
# By table and identity of the source.
Sources = dict[tuple[Rows, int], KeySource]
# The ids of one expected lookup; they may share the batch's memory.
Predicted = tuple[Rows, KeySource | None, Integers]

KEYS_HINT = "pass keys=lambda batch: {embedding module: tensor of its ids}"


class KeyPredictor:
    """Attributes:
    takes_lists: each item of the loop is a list of batches.
    """

    def __init__(self, keys: KeysOf | None) -> None:
        self._keys = keys
        self.takes_lists = False
        self._batch: Any = None  # the current one
        self._tensors: Named | None = None  # its own, on the host
        # Those of the current batch's lookups so far, and of an earlier batch.
        self._sources: Sources = {}
        self._earlier: Sources = {}
        self.misses = Misses(
            "keys= returns other ids than the model passes"
            if keys
            else f"If the model computes its keys, {KEYS_HINT}"
        )

    @property
    def sources(self) -> Sources:
        """Those that `predict` uses."""
        return self._sources or self._earlier

    def begin(self, batch: Any, last_was_predicted: bool) -> None:
        self.misses.end_batch(last_was_predicted)
        self._batch = batch
        self._tensors = None
        self._earlier = self.sources
        self._sources = {}

    def predict(self, batch: Any) -> list[Predicted]:
        if self._keys is not None:
            named = [
                x
                for each in (batch if self.takes_lists else [batch])
                for x in _named_inputs(self._keys(each))
            ]
            arrays = host_integers([ids for _, ids in named])
            return [(x[0], None, arrays[i]) for i, x in enumerate(named)]
        tensors = batch_tensors.named_tensors(batch)
        paths = key_sources.paths_of(self.sources.values(), tensors)
        arrays = host_integers([tensors[path] for path in paths])
        hosts = {**tensors, **dict(zip(paths, arrays, strict=True))}
        return [
            (rows, source, ids)
            for (rows, _), source in self.sources.items()
            if (ids := source.keys(hosts)) is not None
        ]

    def note(self, rows: Rows, source: KeySource) -> None:
        self._sources[rows, id(source)] = source

    def learn(self, rows: Rows, keys: Integers) -> None:
        """Takes a lookup of the current batch that was not predicted."""
        ids = torch.from_numpy(keys)
        if self._keys is not None:
            return
        if self.misses.is_hopeless(rows):  # it is pulled on demand
            earlier = self._earlier.items()
            self._earlier = {x: y for x, y in earlier if x[0] is not rows}
            return
        if (tensors := self._tensors) is None:
            tensors = self._tensors = batch_tensors.on_host(self._batch)
        known = (
            source
            for (of, _), source in self._earlier.items()
            if of is rows and key_sources.predicts(source, tensors, ids)
        )
        source = next(known, None) or key_sources.find(tensors, ids)
        self.note(rows, source or Constant(keys))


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
