"""Finds where in a batch a table's keys come from.

A source only predicts keys. The lookup compares them with those that the model
passes, so a wrong prediction costs a round trip and never changes a result.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

import torch
from torch import Tensor

from paramo.torch.step.batch_tensors import FEATURES, Named, Path

_CANDIDATES_MAX = 256  # of one dimension of one tensor


class Slice(NamedTuple):
    """One of a batch's tensors, or a range of one of its dimensions.

    If the batches name their tensors differently, `place` identifies it: its
    index among the batch's tensors, and their number.
    """

    path: Path
    place: tuple[int, int]
    dim: int | None = None
    start: int = 0
    width: int = 0

    def keys(self, tensors: Named) -> Tensor | None:
        tensor = tensors.get(self.path)
        if tensor is None and len(tensors) == self.place[1]:
            tensor = list(tensors.values())[self.place[0]]
        if tensor is None or self.dim is None:
            return tensor
        if (self.dim >= tensor.dim()
                or self.start + self.width > tensor.shape[self.dim]):
            return None
        return tensor.narrow(self.dim, self.start, self.width)


class Constant(NamedTuple):
    """The same keys in every batch, such as the positions of a sequence."""

    ids: Tensor

    def keys(self, tensors: Named) -> Tensor | None:
        return self.ids


KeySource = Slice | Constant


def predicts(source: KeySource, tensors: Named, ids: Tensor) -> bool:
    keys = source.keys(tensors)
    return (keys is not None and keys.numel() == ids.numel()
            and keys.reshape(-1).long().equal(
                ids.reshape(-1).to(keys.device, torch.long)))


def find(tensors: Named, ids: Tensor) -> Slice | None:
    """Returns the first slice that equals `ids`, whatever its shape."""
    return next((source for index, path in enumerate(tensors)
                 for source in _candidates(Slice(path, (index, len(tensors))),
                                           tensors[path], ids)
                 if predicts(source, tensors, ids)), None)


def _candidates(whole: Slice, tensor: Tensor, ids: Tensor) -> Iterator[Slice]:
    count = ids.numel()
    if tensor.numel() == count:
        yield whole
    # A few ids may occur by chance in a longer feature before their own.
    if tensor.numel() <= count or not count or FEATURES in whole.path:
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
            yield Slice(whole.path, whole.place, dim, start, width)
