"""Reads the optimizer state of many dense tensors in few requests."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator

from paramo import _core
from paramo.cluster import Cluster
from paramo.dense import Dense
from paramo.row_state import State

# Of one request, unless a single tensor is larger: 16 MiB of values.
_ELEMENTS_MAX = 1 << 22


def read_states(
    cluster: Cluster, tensors: Iterable[_core.Tensor]
) -> Iterator[State]:
    """Yields each tensor's state, in the format of `Dense.read`."""
    batch: dict[str, _core.Tensor] = {}
    elements = 0
    for tensor in tensors:
        size = math.prod(tensor.info["shape"])
        if batch and elements + size > _ELEMENTS_MAX:
            yield from Dense(cluster, "", batch).read()[1].values()
            batch, elements = {}, 0
        batch[str(len(batch))] = tensor
        elements += size
    if batch:
        yield from Dense(cluster, "", batch).read()[1].values()


def any_trained(cluster: Cluster, tensors: Iterable[_core.Tensor]) -> bool:
    """Whether one of the tensors has changed since its creation."""
    return any(x["count"].max() > 1 for x in read_states(cluster, tensors))
