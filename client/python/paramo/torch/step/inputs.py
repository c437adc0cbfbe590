"""The arguments of one call of an embedding module."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NoReturn

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor

from paramo.torch.messages import invalid
from paramo.torch.step import id_copies
from paramo.torch.table.rows import Rows

Integers = npt.NDArray[np.int64]


def check_keys(rows: Rows, ids: Tensor) -> None:
    """Raises InvalidArgument unless `ids` can be looked up now."""
    if ids.dtype.is_floating_point or ids.dtype == torch.bool:
        raise invalid(
            f"the keys for {rows.name} have type {ids.dtype}",
            "convert them with .long()",
        )
    if torch.jit.is_tracing():  # type: ignore
        raise invalid(
            f"the lookup in {rows.name} cannot be traced",
            "load the state_dict into a plain model first",
        )
    rows.checks.saved_rows.check_lookup()
    rows.checks.check_saved()


def host_integers(tensors: Sequence[Tensor]) -> list[Integers]:
    """Returns flat copies, after at most one download."""
    return [_integers(x) for x in id_copies.download(tensors)]


def _integers(tensor: Tensor) -> Integers:
    if tensor.dtype is not torch.int64:
        tensor = tensor.long()
    return tensor.numpy().flatten()


class Bags:
    """A copy of the arguments of `embedding_bag`, or without a `mode`, of
    `embedding`. The program may change its tensors after the call.

    Attributes:
        shape: of the output, without the width of a row.
        unread: the arguments of `read`, until it gets their host copies.
        ids, offsets: flat, on the host, once they are read.
        used: how many of those ids precede the end of the last bag.
        weights: float32, on the host, once they are read.

    Raises:
        ValueError, RuntimeError, IndexError: as PyTorch does for these
            arguments. Values on a device are only checked by `read`.
    """

    ids: Integers
    offsets: Integers | None = None
    used: int
    weights: Tensor | None = None
    unread: Mapping[str, id_copies.IdCopy] = {}

    def __init__(
        self,
        rows: Rows,
        ids: Tensor,
        offsets: Tensor | None = None,
        weights: Tensor | None = None,
        *,
        mode: str | None = None,
        padding_idx: int | None = None,
        include_last_offset: bool = False,
    ) -> None:
        self.rows, self.mode, self.padding_idx = rows, mode, padding_idx
        self.device, self.is_cpu = ids.device, ids.is_cpu
        self.has_last = include_last_offset
        self.ids_shape: tuple[int, ...] = ids.shape
        self.shape: tuple[int, ...] = self.ids_shape
        if mode is not None:
            self.shape = (self._count(offsets, weights),)
        if self.is_cpu:
            self.read(ids, None if offsets is None else offsets.cpu(), weights)
        else:
            given = {"ids": ids, "offsets": offsets, "weights": weights}
            self.unread = {
                k: id_copies.take(x) for k, x in given.items() if x is not None
            }

    def read(
        self,
        ids: Tensor,
        offsets: Tensor | None = None,
        weights: Tensor | None = None,
    ) -> None:
        """Copies and checks these host tensors."""
        self.ids, self.unread = _integers(ids), {}
        if weights is not None:
            self.weights = weights.detach().to("cpu", torch.float32, copy=True)
        self.used = len(self.ids)
        if offsets is not None:
            starts = self.offsets = _integers(offsets)
            if len(starts) and (
                starts[0]
                or starts[-1] > len(self.ids)
                or np.count_nonzero(starts[1:] < starts[:-1])
            ):
                self._refuse(offsets, self.weights)
            if self.has_last or not len(starts):
                self.used = int(starts[-1]) if len(starts) else 0
        if count := self.rows.count:
            self._check_range(count)

    def starts(self) -> Integers:
        """Returns where each output's ids start."""
        if self.mode is None:
            return np.arange(len(self.ids), dtype=np.int64)
        if self.offsets is None:
            return np.arange(self.shape[0], dtype=np.int64) * self.ids_shape[1]
        return self.offsets[: self.shape[0]]

    def _count(self, offsets: Tensor | None, weights: Tensor | None) -> int:
        shape = self.ids_shape
        if weights is None or (self.mode == "sum" and weights.shape == shape):
            if offsets is None:
                if len(shape) == 2:
                    return shape[0]
            elif len(shape) == offsets.dim() == 1:
                if (count := offsets.numel() - self.has_last) >= 0:
                    return count
        self._refuse(offsets, weights)

    def _check_range(self, count: int) -> None:
        rows, ids = self.rows, self.ids
        key = int(ids[ids.view(np.uint64).argmax()]) if len(ids) else 0
        if 0 <= key < count:
            return
        rows.checks.has_outside_keys = not rows.spec.is_bounded
        if rows.spec.is_bounded:
            raise IndexError(
                f"index {key} is out of range for {rows.name}, which has "
                f"{count} rows; paramo.torch.Embedding takes any key"
            )

    def _refuse(
        self, offsets: Tensor | None, weights: Tensor | None
    ) -> NoReturn:
        """Lets PyTorch raise the error that a program may expect."""
        torch.nn.functional.embedding_bag(
            torch.zeros(self.ids_shape, dtype=torch.int64, device="cpu"),
            torch.zeros(1, 1, device="cpu"),
            None if offsets is None else offsets.cpu().long(),
            mode=self.mode or "sum",
            include_last_offset=self.has_last,
            per_sample_weights=None if weights is None else weights.cpu(),
        )
        raise invalid(
            "the offsets of the bags do not ascend",
            "pass the start of each bag in the input",
        )


def read_all(calls: Sequence[Bags]) -> dict[Bags, Exception]:
    """Downloads what is unread, in one copy. Returns the calls' errors."""
    calls = [bags for bags in calls if bags.unread]
    hosts = iter(
        id_copies.download([x.view() for y in calls for x in y.unread.values()])
    )
    errors = {}
    for bags in calls:
        try:
            bags.read(**{name: next(hosts) for name in bags.unread})
        except Exception as error:
            errors[bags] = error
    return errors
