"""Represents the weight of an embedding that `building` has not allocated.

Such a weight reports a real device, because libraries skip the initialization
of meta tensors. It records what the program writes, until `distribute` turns it
into a table or allocates it.
"""

from __future__ import annotations

import contextlib
import copy
import itertools
import math
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

import torch
from torch import Tensor, nn

from paramo.torch import private
from paramo.torch.messages import invalid
from paramo.torch.table.distribution import Distribution, drawn_by
from paramo.torch.table.known_rows import KnownRows
from paramo.torch.tensor import partial
from paramo.torch.tensor.virtual import Source, Virtual, aten, virtuals, written

if TYPE_CHECKING:
    from paramo.torch.table.row_files import RowFiles

ALLOCATE = "pass building a larger min_bytes, so that it allocates the weight"

_PART_BYTES_MAX = 64 << 20  # of the rows that one operator may allocate
# `Module.to` and `Module.to_empty` assign the results of these to `data`.
_MOVES = aten._to_copy.default, aten.empty_like.default
_CONSTANTS: dict[Any, Callable[..., float]] = {
    aten.zeros_like.default: lambda: 0.0,
    aten.ones_like.default: lambda: 1.0,
    aten.full_like.default: float,
}
_draws = itertools.count()


class BuiltRows(Source):
    """Holds the values of one weight and its views, mostly as a distribution.

    An operator on a few rows runs on real values, which are drawn at their
    first use. An operator on all other rows changes the distribution.

    Attributes:
        distribution: of the rows that are not `known`. It is None after an
            operation that the servers cannot reproduce, which `cause` names.
        draw: identifies the random values; a deep copy has the same number.
        writes: counts the program's writes after the embedding's constructor.
        values: all rows, once they are allocated.
        files: hold the rows instead, which can then be neither read nor
            written.
        moved: the weight that this one copies on another device or in another
            dtype, until it is written.
        is_unplaced: the program has asked for the meta device.
        is_registered: a module has it as a parameter.
        is_table: a table has taken over, so views of the weight are outdated.
    """

    def __init__(
        self, shape: tuple[int, int], dtype: torch.dtype, device: torch.device
    ) -> None:
        self.shape = shape
        self.dtype = dtype
        self.device = torch.device("cpu") if device.type == "meta" else device
        self.is_exact = True
        self.distribution: Distribution | None = None
        self.cause = "a missing initialization"
        self.known = KnownRows(shape[1])
        self.draw = next(_draws)
        self.writes = 0
        self.values: Tensor | None = None
        self.files: RowFiles | None = None
        self.moved: BuiltRows | None = None
        self.is_unplaced = device.type == "meta"
        self.is_registered = False
        self.is_table = False

    def __str__(self) -> str:
        return f"an embedding of shape {list(self.shape)}"

    @property
    def is_random(self) -> bool:
        return bool(self.distribution and not self.distribution.is_constant)

    def tensor(self) -> BuiltTensor:
        made: BuiltTensor = BuiltTensor.of(self, self.dtype, self.device)
        return made

    def fits(self, count: int | None = None) -> bool:
        rows, dim = self.shape
        if self.values is not None:
            return True
        if count is None or 2 * count > rows:
            return False
        return 4 * count * dim <= _PART_BYTES_MAX

    def too_large(self, count: int) -> Exception:
        return self._unreadable("this operation")

    def read(self, keys: Tensor, for_write: bool = False) -> Tensor:
        """A row without a distribution is NaN for a write, which may replace
        it, and otherwise an error."""
        if self.values is not None:
            return self.values[keys]
        self._check_current()
        missing = self.known.missing(keys)
        if self.distribution is None and for_write:
            is_known = ~torch.isin(keys, missing)
            known = self.known.get(keys[is_known])
            rows = known.new_full((len(keys), self.shape[1]), math.nan)
            rows[is_known] = known
        else:
            if len(missing):
                self.known.put(missing, self._sample(len(missing)))
            rows = self.known.get(keys)
        return rows.to(self.device, self.dtype)

    def write(self, keys: Tensor, rows: Tensor) -> None:
        self._note_write()
        if self.distribution is None:
            is_replaced = ~rows.isnan().any(1)
            keys, rows = keys[is_replaced.cpu()], rows[is_replaced]
        self.known.put(keys, rows)

    def shortcut(self, func: Any, args: Any, kwargs: Any) -> Any:
        tensor = args[0]
        if not (isinstance(tensor, BuiltTensor) and tensor.source is self):
            return NotImplemented
        if func is aten.new_zeros.default and self._is_large_part(args[1]):
            raise self._unreadable("a sharded copy")
        result = partial.new_tensor(func, args, kwargs)
        if result is NotImplemented and tensor.is_matrix():
            if func in _MOVES or func in _CONSTANTS:
                return self._similar(func, args, kwargs)
            if func in partial.GATHERS:
                result = partial.select(self, str(self), func, args, kwargs)
        if result is not NotImplemented or tensor.is_small():
            return result
        if not any(x is tensor for x in written(func, args, kwargs)):
            raise self._unreadable(func.overloadpacket.__name__)
        self._write_many(func, args, kwargs)
        return tensor

    def replace(
        self, tensor: BuiltTensor, new: Distribution | None, cause: str
    ) -> None:
        """Gives the elements of a large view another distribution.

        Args:
            new: None if the servers do not have it.
            cause: names the operation.
        """
        self._note_write()
        if new is not None and not self._keep_others(tensor):
            new, cause = None, f"{cause} on a part of the weight"
        self.known.remove(*tensor.row_range())
        self.distribution = new
        self.cause = cause
        self.draw = next(_draws)

    def forget(self, cause: str) -> None:
        """Marks the values as unknown, until the program replaces them."""
        self.distribution = None
        self.cause = cause

    def draw_row(self, key: int) -> None:
        """Makes a row known, if it has a distribution."""
        missing = self.known.missing(torch.tensor([key], device="cpu"))
        if self.distribution:
            self.known.put(missing, self._sample(len(missing)))

    def allocate(self) -> None:
        """Draws all rows, or reads them from their files.

        Raises:
            InvalidArgument: their distribution is unknown.
        """
        if self.files is not None and not self.is_table:
            self.values = self.files.read(self.dtype).to(self.device)
            self.files = None
        if self.values is None:
            self._check_current()
            keys = self.known.keys()
            values = self._sample(self.shape[0])
            values[keys] = self.known.get(keys)
            self.values = values.to(self.device, self.dtype)

    def _is_large_part(self, shape: list[int]) -> bool:
        """`fully_shard` fills such a tensor with zeros before it reads the
        weight, and could run out of memory before that refusal."""
        has_rows = len(shape) == 2 and shape[1] == self.shape[1]
        return has_rows and not Source.fits(self, shape[0])

    def _write_many(self, func: Any, args: Any, kwargs: Any) -> None:
        tensor = args[0]
        name = func.overloadpacket.__name__
        for other in map(record_of, args[1:]):
            if other and other is not self:  # "init" must not replace its files
                other._check_current()
        if func is aten.copy_.default and args[1].numel() > 1:
            self._copy(tensor, args[1])
        elif new := drawn_by(func, args):
            self.replace(tensor, new, name)
        elif self.distribution is None:
            self.replace(tensor, None, self.cause)
        else:
            first, end = tensor.row_range()
            keys = self.known.keys()
            keys = keys[(first <= keys) & (keys < end)]
            rows = self.known.get(keys)
            new = self.distribution.after(func, args, kwargs)
            self.replace(tensor, new, name)
            if self.distribution is not None:
                self.known.put(keys, func(rows, *args[1:], **kwargs))

    def _copy(self, tensor: BuiltTensor, values: Tensor) -> None:
        """Keeps real values, for which the program already has memory."""
        first, end = tensor.row_range()
        if isinstance(values, BuiltTensor):
            if not (values.source is self and values.is_same_view(tensor)):
                self.replace(tensor, None, "a copy of another weight")
        elif values.is_meta or values.numel() != tensor.numel():
            self.replace(tensor, None, "copy_")
        elif tensor.is_whole():
            self._note_write()
            self._check_current()
            self.values = torch.empty(
                self.shape, dtype=self.dtype, device=self.device
            )
            tensor.in_memory().copy_(values)
        elif tensor.is_contiguous() and tensor.has_whole_rows():
            keys = torch.arange(first, end, device="cpu")
            self.write(keys, values.reshape(len(keys), -1))
        else:
            self.allocate()
            tensor.in_memory().copy_(values)

    def _keep_others(self, tensor: BuiltTensor) -> bool:
        """Draws the rows outside a view, such as the padding row, and returns
        whether that is possible."""
        first, end = tensor.row_range()
        count = self.shape[0]
        if not (tensor.has_whole_rows() and self.fits(count - (end - first))):
            return False
        before = torch.arange(first, device="cpu")
        others = torch.cat([before, torch.arange(end, count, device="cpu")])
        if self.distribution is None and len(self.known.missing(others)):
            return False
        self.read(others)
        return True

    def _similar(self, func: Any, args: Any, kwargs: Any) -> Tensor:
        """Returns another unallocated matrix, such as an optimizer's state."""
        dtype = kwargs.get("dtype") or self.dtype
        device = torch.empty(0, device=kwargs.get("device") or self.device)
        other = BuiltRows(self.shape, dtype, device.device)
        if func in _MOVES:
            other.forget("a copy of another weight")
            other.moved = self
        else:
            value = _CONSTANTS[func](*args[1:])
            other.distribution = Distribution.constant(value)
        return other.tensor()

    def _sample(self, count: int) -> Tensor:
        if self.distribution is None:
            raise invalid(
                f"{self} needs values here, but it is not allocated and its "
                f"distribution is unknown, because of {self.cause}",
                ALLOCATE,
            )
        return self.distribution.sample(count, self.shape[1])

    def _note_write(self) -> None:
        self._check_current()
        self.writes += 1
        self.moved = None

    def _check_current(self) -> None:
        if self.is_table:
            raise invalid(
                f"this tensor was taken from {self} before it became a table",
                "take it from the module's weight again",
            )
        if self.files is not None:
            raise invalid(
                f"the pretrained rows of {self} are not in memory",
                "read or change them after distribute; to resize or copy the "
                "embedding, load the model outside paramo.torch.building()",
            )

    def _unreadable(self, operation: str) -> Exception:
        return invalid(
            f"{operation} needs the values of {self}, which building has not "
            "allocated",
            "initialize the weight in place and within the block, also with "
            "trunc_normal_, and read it only after distribute. With "
            f"fully_shard, list it in ignored_params. Or {ALLOCATE}",
        )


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
            self.source._note_write()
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

    def data_ptr(self) -> int:
        """safetensors would read from a null pointer."""
        return self._memory().data_ptr()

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
