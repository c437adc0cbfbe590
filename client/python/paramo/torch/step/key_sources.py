"""Finds where in a batch a table's keys come from.

A source only predicts keys. The lookup compares them with those that the model
passes, so a wrong prediction costs a round trip and never changes a result.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from torch import Tensor

from paramo.torch.step.batch_tensors import FEATURES, Named, Path

_CANDIDATES_MAX = 256  # of one dimension of one tensor
_ALL = slice(None)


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

    def path_in(self, tensors: Mapping[Path, Any]) -> Path | None:
        if self.path in tensors:
            return self.path
        is_alike = len(tensors) == self.place[1]
        return list(tensors)[self.place[0]] if is_alike else None

    def keys(self, tensors: Mapping[Path, Any]) -> Any:
        """Returns a view of one of the tensors, or None."""
        path = self.path if self.path in tensors else self.path_in(tensors)
        if path is None:
            return None
        whole = tensors[path]
        dim = self.dim
        end = self.start + self.width
        if dim is None:
            return whole
        if dim >= whole.ndim or end > whole.shape[dim]:
            return None
        return whole[(_ALL,) * dim + (slice(self.start, end),)]


class Constant(NamedTuple):
    """The same keys in every batch, such as the positions of a sequence."""

    ids: Tensor

    def keys(self, tensors: Mapping[Path, Any]) -> Any:
        return self.ids


KeySource = Slice | Constant


def predicts(source: KeySource, tensors: Named, ids: Tensor) -> bool:
    """Takes tensors on the host."""
    if (keys := source.keys(tensors)) is None:
        return False
    return keys.numel() == ids.numel() and bool(
        keys.reshape(-1).long().equal(ids.reshape(-1))
    )


def find(tensors: Named, ids: Tensor) -> Slice | None:
    """Returns the first slice that equals `ids`, whatever its shape."""
    return next(
        (
            source
            for index, path in enumerate(tensors)
            for source in _candidates(
                Slice(path, (index, len(tensors))), tensors[path], ids
            )
            if predicts(source, tensors, ids)
        ),
        None,
    )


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
        line = tensor[
            tuple(
                slice(size - width + 1) if at == dim else 0
                for at in range(tensor.dim())
            )
        ]
        starts = (line.long() == first).nonzero().reshape(-1)
        for start in starts[:_CANDIDATES_MAX].tolist():
            yield Slice(whole.path, whole.place, dim, start, width)
