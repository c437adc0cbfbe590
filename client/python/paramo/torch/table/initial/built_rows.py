"""Records what the program writes to an unallocated weight."""

from __future__ import annotations

import copy
import itertools
import math
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import torch
from torch import Tensor

from paramo.torch.messages import invalid
from paramo.torch.table.initial.built import BuiltTensor, record_of
from paramo.torch.table.initial.distribution import Distribution, drawn_by
from paramo.torch.table.initial.known_rows import KnownRows
from paramo.torch.tensor import partial
from paramo.torch.tensor.virtual import Source, aten, written

if TYPE_CHECKING:
    from paramo.torch.table.initial.resized_files import ResizedFiles
    from paramo.torch.table.initial.row_files import RowFiles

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
        seed: of a new table; the last random draw has taken it from PyTorch.
        writes: counts the program's writes after the embedding's constructor.
        values: all rows, once they are allocated.
        files: hold the rows instead, which can then only be replaced as a
            whole.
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
        self.seed = 0
        self.writes = 0
        self.values: Tensor | None = None
        self.files: RowFiles | ResizedFiles | None = None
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

    def resized(self, count: int) -> BuiltRows:
        """Returns a copy in which added rows have the same distribution."""
        other = copy.deepcopy(self)
        other.shape = count, self.shape[1]
        other.known.remove(count, self.shape[0])
        return other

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
        self.note_write()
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
        # Transformers compares the tied weights that a checkpoint has twice.
        if func is aten.equal.default and tensor.is_matrix() and self.files:
            if (other := record_of(args[1])) and other.files:
                own = self.files.read(self.dtype)
                return own.equal(other.files.read(other.dtype))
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
        self.note_write()
        if new is not None and not self._keep_others(tensor):
            new, cause = None, f"{cause} on a part of the weight"
        self.known.remove(*tensor.row_range())
        self.distribution = new
        self.cause = cause
        self.draw = next(_draws)

    def take_seed(self, new: Distribution, generator: Any) -> None:
        """Stands for a draw of all rows, from `generator` or the default."""
        if not new.is_constant:
            device = generator.device if generator else "cpu"
            drawn = torch.randint(2**62, (), generator=generator, device=device)
            self.seed = int(drawn)

    def note_write(self) -> None:
        self._check_current()
        self.writes += 1
        self.moved = None

    def note_replacement(self) -> None:
        """Precedes a write of real values to all rows."""
        self.files = None
        self.note_write()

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
            self.take_seed(new, kwargs.get("generator"))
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
            self.note_replacement()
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

    def _check_current(self) -> None:
        if self.is_table:
            raise invalid(
                f"this tensor was taken from {self} before it became a table",
                "take it from the module's weight again",
            )
        if self.files is not None:
            raise self._still_in_files()

    def _still_in_files(self) -> Exception:
        return invalid(
            f"the pretrained rows of {self} are not in memory",
            "for a copy that distribute does not get, such as a frozen "
            "reference, load the model outside paramo.torch.building(). "
            "Otherwise use or save the model after distribute. With "
            "fully_shard, list the weight in ignored_params",
        )

    def _unreadable(self, operation: str) -> Exception:
        if self.files is not None:
            return self._still_in_files()
        return invalid(
            f"{operation} needs the values of {self}, which building has not "
            "allocated",
            "initialize the weight in place and within the block, also with "
            "trunc_normal_, and read or save it only after distribute. With "
            f"fully_shard, list it in ignored_params. Or {ALLOCATE}",
        )
