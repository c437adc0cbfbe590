"""Finds where in a batch a table's keys come from.

A source only predicts keys. The lookup compares them with those that the model
passes, so a wrong prediction costs a round trip and never changes a result.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import Tensor, nn

from paramo.torch.tensor import jagged
from paramo.torch.tensor.deferred import Deferred

_DEPTH_MAX = 5
_CANDIDATES_MAX = 256  # of one dimension of one tensor


def tensors_of(batch: Any, depth: int = 0) -> Iterator[Tensor]:
    """Yields the tensors in nested containers and in objects' attributes."""
    if isinstance(batch, Deferred):  # an output that the model stored there
        return
    if isinstance(batch, Tensor):
        batch = jagged.flat(batch)
        if batch.layout == torch.strided and not batch.is_complex():
            yield batch.detach()
    elif isinstance(batch, np.ndarray):
        if batch.dtype.kind in "iuf" and batch.dtype.isnative:
            yield torch.from_numpy(np.require(batch, requirements=["C", "W"]))
    elif depth < _DEPTH_MAX and not isinstance(batch, (str, bytes, nn.Module)):
        items = (list(batch.values()) if isinstance(batch, Mapping)
                 else batch if isinstance(batch, Sequence)
                 else list(getattr(batch, "__dict__", {}).values()))
        for item in items:
            if not isinstance(item, (int, float, str)):
                yield from tensors_of(item, depth + 1)


class Slice(NamedTuple):
    """One of a batch's tensors, or a range of one of its dimensions."""

    tensor: int
    dim: int | None = None
    start: int = 0
    width: int = 0

    def keys(self, tensors: Sequence[Tensor]) -> Tensor | None:
        if self.tensor >= len(tensors):
            return None
        tensor = tensors[self.tensor]
        if self.dim is None:
            return tensor
        if (self.dim >= tensor.dim()
                or self.start + self.width > tensor.shape[self.dim]):
            return None
        return tensor.narrow(self.dim, self.start, self.width)


class Constant(NamedTuple):
    """The same keys in every batch, such as the positions of a sequence."""

    ids: Tensor

    def keys(self, tensors: Sequence[Tensor]) -> Tensor | None:
        return self.ids


KeySource = Slice | Constant


def predicts(source: KeySource, tensors: Sequence[Tensor], ids: Tensor) -> bool:
    keys = source.keys(tensors)
    return (keys is not None and keys.numel() == ids.numel()
            and keys.reshape(-1).long().equal(
                ids.reshape(-1).to(keys.device, torch.long)))


def find(tensors: Sequence[Tensor], ids: Tensor) -> Slice | None:
    """Returns the first slice that equals `ids`, whatever its shape."""
    return next((source for index, tensor in enumerate(tensors)
                 for source in _candidates(index, tensor, ids)
                 if predicts(source, tensors, ids)), None)


def _candidates(index: int, tensor: Tensor, ids: Tensor) -> Iterator[Slice]:
    count = ids.numel()
    if tensor.numel() == count:
        yield Slice(index)
    if tensor.numel() <= count or not count:
        return
    first = int(ids.reshape(-1)[0])
    for dim, size in enumerate(tensor.shape):
        width, rest = divmod(count * size, tensor.numel())
        if rest:
            continue
        line = tensor[tuple(slice(size - width + 1) if at == dim else 0
                            for at in range(tensor.dim()))]
        starts = (line.long() == first).nonzero().reshape(-1)
        for start in starts[:_CANDIDATES_MAX].tolist():
            yield Slice(index, dim, start, width)
