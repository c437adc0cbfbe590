"""Calls of tables whose rows have arrived, and how several of them combine."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import Tensor

from paramo.torch.step.inputs import Bags, Integers
from paramo.torch.step.lookup import Lookup, Lookups, Wanted


class Pooling(NamedTuple):
    """One call.

    Attributes:
        first: where its ids start among those of `lookup`.
        dtype: that of its module.
    """

    lookup: Lookup
    first: int
    bags: Bags
    dtype: torch.dtype

    def kind(self) -> tuple[Any, ...]:
        """Calls of one kind can be pooled by one operator."""
        bags = self.bags
        is_weighted = bags.weights is not None
        return bags.device, bags.rows.dim, self.dtype, bags.mode, is_weighted

    def inverse(self) -> Any:
        """Returns the index in the lookup's rows of each id in its bags."""
        return self.lookup.inverse[self.first : self.first + self.bags.used]


class TableGradients(NamedTuple):
    """Calls of one kind whose ids, in this order, are all those of their
    lookup, with the gradients of their outputs."""

    calls: list[Pooling]
    grads: list[Tensor]


def bounds(calls: Sequence[Pooling], first: int = 0) -> Integers:
    """Returns the offsets of all outputs with their end, if the calls' ids
    follow each other from `first`."""
    parts = []
    for call in calls:
        parts.append(call.bags.starts() + first)
        first += call.bags.used
    return np.concatenate([*parts, [first]], dtype=np.int64)


def joined_weights(calls: Sequence[Pooling]) -> Tensor | None:
    parts = [
        x.bags.weights.reshape(-1)[: x.bags.used]
        for x in calls
        if x.bags.weights is not None
    ]
    return torch.cat(parts) if parts else None


def by_table(grads: Sequence[tuple[Pooling, Tensor]]) -> list[TableGradients]:
    """Groups the gradients that are summed together.

    Neither the groups nor their keys depend on which calls have shared a pull,
    so the sums have the same bits with and without prefetch.
    """
    groups: dict[Any, TableGradients] = {}
    for index, (call, grad) in enumerate(grads):
        lookup, bags = call.lookup, call.bags
        # The gradient of a maximum depends on the rows that its call has read.
        own = index if bags.mode == "max" else None
        key = lookup.rows, lookup.table, call.kind(), bags.padding_idx, own
        group = groups.setdefault(key, TableGradients([], []))
        group.calls.append(call)
        group.grads.append(grad)
    return [
        x if _is_whole(x.calls) else TableGradients(_replan(x.calls), x.grads)
        for x in groups.values()
    ]


def _is_whole(calls: Sequence[Pooling]) -> bool:
    lookup, end = calls[0].lookup, 0
    for call in calls:
        if call.lookup is not lookup or call.first != end:
            return False
        end += call.bags.used
    return end == lookup.id_count


def _replan(calls: Sequence[Pooling]) -> list[Pooling]:
    """Gives the calls a lookup of their own, without a pull."""
    old = calls[0].lookup
    lookups = Lookups(
        old.rows.cluster,
        [Wanted(old.rows, old.table, x.bags.ids[: x.bags.used]) for x in calls],
    )
    lookup = lookups.members[0]
    if calls[0].bags.mode == "max":
        lookup.array[lookup.inverse] = old.array[calls[0].inverse()]
    return [
        Pooling(lookup, first, x.bags, x.dtype)
        for x, first in zip(calls, lookups.starts, strict=True)
    ]
