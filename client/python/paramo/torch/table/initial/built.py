"""Represents the weight of an embedding that `building` has not allocated.

Such a weight reports a real device, because libraries skip the initialization
of meta tensors. Its `BuiltRows` record what the program writes, until
`distribute` turns it into a table or allocates it.
"""

from __future__ import annotations

import contextlib
import copy
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import torch
from torch import Tensor, nn

from paramo.torch import private
from paramo.torch.tensor.virtual import Virtual, virtuals

if TYPE_CHECKING:
    from paramo.torch.table.initial.built_rows import BuiltRows


class BuiltTensor(Virtual):
    """A weight of `BuiltRows`, or a view of it. `nn.Parameter` keeps the class
    of its argument."""

    source: BuiltRows

    @classmethod
    def __torch_dispatch__(  # type: ignore[override]
        cls, func: Any, types: Any, args: Any = (), kwargs: Any = None
    ) -> Any:
        tensors = virtuals((args, kwargs))
        if func.is_view or not any(map(_is_allocated, tensors)):
            return super().__torch_dispatch__(func, types, args, kwargs)
        args, kwargs = private.tree_map_only(
            BuiltTensor,
            lambda x: x.in_memory() if _is_allocated(x) else x,
            (args, kwargs or {}),
        )
        return func(*args, **kwargs)

    @property
    def data(self) -> Tensor:
        return super().data

    @data.setter
    def data(self, value: Tensor) -> None:
        if not isinstance(value, BuiltTensor):
            self.source.note_replacement()
            return self._become(value)
        if value.source.moved is self.source:
            self.source.dtype = value.dtype
            self.source.is_unplaced &= value.device == self.device
            self.source.device = value.device
        else:
            self.source = value.source
        plain = Virtual.of(self.source, value.dtype, value.device, value)
        private.PlainTensor.data.__set__(self, plain)

    def row_range(self) -> tuple[int, int]:
        """Returns the first row that it covers, and the one after the last."""
        return self._range()

    def is_small(self) -> bool:
        first, end = self._range()
        return self.source.fits(end - first)

    def has_whole_rows(self) -> bool:
        """Whether it has each element of its range of rows once."""
        first, end = self._range()
        has_all = self.numel() == (end - first) * self.source.shape[1]
        return has_all and 0 not in self.stride()

    def is_same_view(self, other: Tensor) -> bool:
        own = self.shape, self.stride(), self.storage_offset()
        return own == (other.shape, other.stride(), other.storage_offset())

    def in_memory(self) -> Tensor:
        """Returns this view of the rows, after allocating them if needed."""
        self.source.allocate()
        assert self.source.values is not None
        return self._within(self.source.values, 0)

    def allocate(self) -> None:
        """Becomes an ordinary tensor or parameter, and keeps its identity."""
        self._become(self.in_memory())

    def place(self, device: Any) -> None:
        """Moves the whole weight, and keeps its identity."""
        self.source.device = torch.empty(0, device=device).device
        self.source.is_unplaced = False
        moved = self.source.tensor().requires_grad_(self.requires_grad)
        private.swap_impl(self, moved)

    def data_ptr(self) -> int:
        """safetensors would read from a null pointer."""
        return self._memory().data_ptr()

    def untyped_storage(self) -> torch.UntypedStorage:
        """`save_pretrained` looks for shared memory."""
        return self._memory().untyped_storage()

    def share_memory_(self) -> Tensor:
        self._memory().share_memory_()
        return self

    def __deepcopy__(self, memo: dict[int, Any]) -> Tensor:
        source = copy.deepcopy(self.source, memo)
        other: Tensor = self.of(source, self.dtype, self.device, self)
        vars(other).update(copy.deepcopy(vars(self), memo))
        return other.requires_grad_(self.requires_grad)

    def _view(self, func: Any, args: Any, kwargs: Any) -> Any:
        views = super()._view(func, args, kwargs)
        for view in virtuals(views):
            view.__class__ = BuiltTensor
        return views

    def _saved(self) -> Tensor:
        rows = self.clone_rows()
        if isinstance(self, nn.Parameter):
            return nn.Parameter(rows, self.requires_grad)
        return rows

    def _memory(self) -> Tensor:
        if self.source.values is None:
            raise self.source.too_large(len(self))
        return self.in_memory()

    def _become(self, value: Tensor) -> None:
        kind = nn.Parameter if isinstance(self, nn.Parameter) else Tensor
        other = value.detach().requires_grad_(self.requires_grad)
        private.swap_impl(self, other)
        other.__class__ = BuiltTensor
        other.source = vars(self).pop("source")  # type: ignore[attr-defined]
        self.__class__ = kind  # type: ignore[assignment]


def record_of(tensor: Any) -> BuiltRows | None:
    """Returns the rows of an unallocated weight or of a view of it."""
    is_built = isinstance(tensor, BuiltTensor) and not _is_allocated(tensor)
    return tensor.source if is_built else None


@contextlib.contextmanager
def released(weight: Any) -> Iterator[None]:
    """Makes an unallocated weight a meta parameter, which the block must turn
    into a table's weight. That weight then gets the original device."""
    if record := record_of(weight):
        record.is_table = True
        weight._become(
            torch.empty(record.shape, dtype=record.dtype, device="meta")
        )
    yield
    if record:
        weight.move(record.dtype, record.device)


def has_values(tensor: Tensor) -> bool:
    return not tensor.is_meta and record_of(tensor) is None


def is_unplaced(tensor: Tensor) -> bool:
    """Whether the program has asked for the meta device."""
    record = record_of(tensor)
    return record.is_unplaced if record else tensor.is_meta


def _is_allocated(tensor: Tensor) -> bool:
    return isinstance(tensor, BuiltTensor) and tensor.source.values is not None
