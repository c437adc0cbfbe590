"""Describes the lookups that a loop expects of each batch."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

import torch
from torch import Tensor

from paramo.torch.batch import pooling
from paramo.torch.batch.call import partition
from paramo.torch.batch.table_batch import Inputs, TableBatch
from paramo.torch.step.batch_tensors import Named
from paramo.torch.step.key_sources import Constant, KeySource, Slice
from paramo.torch.table.rows import Rows

# A table, and the identity of a source or the number of a listed input.
Key = tuple[Rows, int]
Items = list[tuple[Key, KeySource]]


class _Part(NamedTuple):
    """Has the lookups of one device, and the indices of their arrays."""

    device: torch.device
    inputs: Inputs
    items: Items
    arrays: set[int]


class Expected:
    """Is made again only when the calls, their tables or their devices change.

    Args:
        cluster: the native connection.
        sources: of each lookup, or None if the program lists its inputs.
    """

    def __init__(
        self, cluster: Any, keys: list[Key], sources: Sequence[KeySource] | None
    ) -> None:
        self.keys = keys
        self._rows = [rows for rows, _ in keys]
        self._tables = self._find_tables()
        wholes = {x[:2]: x for x in sources or () if type(x) is Slice}
        self._wholes = list(wholes.values())
        self._constants: list[Tensor] = []
        described = []
        place: tuple[Any, ...]
        for index, rows in enumerate(self._rows):
            source = sources[index] if sources else None
            if isinstance(source, Slice):
                span = () if source.dim is None else source[2:]
                place = list(wholes).index(source[:2]), *span
            elif isinstance(source, Constant):
                place = (len(wholes) + len(self._constants),)
                self._constants.append(source.ids)
            else:
                place = (index,)
            table = self._tables[index][0]
            described.append((table._core, rows.number, rows.dim, *place))
        self._parts = []
        for indices in partition([device for _, device in self._tables]):
            own = [described[i] for i in indices]
            self._parts.append(
                _Part(
                    self._tables[indices[0]][1],
                    Inputs(cluster, own, [self._rows[i] for i in indices]),
                    [(keys[i], sources[i]) for i in indices if sources],
                    {x[3] for x in own},
                )
            )

    def has_current_tables(self) -> bool:
        return self._tables == self._find_tables()

    def arrays(self, tensors: Named) -> list[Tensor | None]:
        """Returns the ids that its sources refer to. None stands for a tensor
        that the batch lacks."""
        paths: list[Any] = [x.path_in(tensors) for x in self._wholes]
        return [*map(tensors.get, paths), *self._constants]

    def plan(
        self, arrays: Sequence[Tensor | None], on_thread: bool, keep: int
    ) -> dict[TableBatch, Items]:
        """Returns a batch for each device, with the source of each input."""
        batches = {}
        for device, inputs, items, used in self._parts:
            own = [x if i in used else None for i, x in enumerate(arrays)]
            batch = pooling.new_batch(device, inputs)
            batch.plan(own, on_thread, keep)
            batches[batch] = items
        return batches

    def _find_tables(self) -> list[tuple[Any, torch.device]]:
        return [(x.table or x.source(), x.ids_device) for x in self._rows]
