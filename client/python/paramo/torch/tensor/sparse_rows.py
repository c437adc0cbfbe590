"""A matrix of a table's shape in which only a few rows differ from the rest.

It holds a table's gradient, and the result of `zeros_like(weight)`.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Any

import torch
from torch import Tensor

from paramo.torch.messages import invalid, warn
from paramo.torch.tensor import transfer
from paramo.torch.tensor.row_storage import RowStorage
from paramo.torch.tensor.virtual import (
    Source,
    Virtual,
    aten,
    view_refuses_data,
    virtuals,
    written,
)

_ELEMENTWISE = {
    aten._to_copy,
    aten.clone,
    aten.copy_,
    aten.fill_,
    aten.zero_,
    aten.nan_to_num_,
    aten.isinf,
    aten.isnan,
}
_SUMS = {aten.sum, aten.mean, aten.linalg_vector_norm, aten.norm}
_EXTREMES = {aten.any, aten.all, aten.max, aten.min, aten.amax, aten.amin}
_CONSTANTS = {
    aten.empty_like: 0,
    aten.zeros_like: 0,
    aten.ones_like: 1,
    aten.full_like: None,
}


class SparseRows(RowStorage, Source):
    """Attributes:
    rest: [1, dim], the value of every other row; None stands for zeros.
    has_rest: `nonzero` includes the rest; None until that is checked.
    changed: an operator has written to it.
    was_zeroed: `zero_` has run on it, which leaves a sparse tensor no keys.
    is_sent: it is a gradient that a step has applied.
    """

    rest: Tensor | None = None
    has_rest: bool | None = None
    changed = was_zeroed = is_sent = False

    def __init__(
        self,
        count: int | None,
        keys: Tensor,
        values: Tensor,
        rest: Tensor | None = None,
    ) -> None:
        self.count = count
        self._keys = keys
        self._values = values
        self.rest = rest

    def tensor(self, view: Tensor | None = None) -> Virtual:
        """Has the table's shape, or one row per key if keys lie outside it."""
        values = self.values
        count = self.count or 0
        self.is_exact = bool(count) and self.has_keys_below(count)
        self.shape = count if self.is_exact else len(values), values.shape[1]
        made: Virtual = Virtual.of(self, values.dtype, values.device, view)
        return made

    def constant(self) -> Tensor | None:
        """Returns [1, dim] if all rows are equal."""
        return None if len(self.keys) else self._rest()

    def nonzero(self) -> tuple[Tensor, Tensor]:
        """Returns keys and values, with the rest if that is not zero."""
        if self.rest is None:
            return self.keys, self.values
        check_rests([self])
        if self.has_rest:
            if not self.is_exact:
                return self.keys, self.stand_in(for_write=False)
            if not self.fits():
                raise self.too_large(self.shape[0])
            self._align(torch.arange(self.shape[0], device="cpu"))
            self.rest = None
        return self.keys, self.values

    def read(self, keys: Tensor, for_write: bool = False) -> Tensor:
        rows = self._rest().repeat(len(keys), 1)
        if len(keys):  # they ascend
            at = torch.searchsorted(keys, self.keys).clamp(max=len(keys) - 1)
            found = keys[at] == self.keys
            rows[at[found]] = self.values[found]
        return rows

    def write(self, keys: Tensor, rows: Tensor) -> None:
        self._align(torch.cat([self.keys, keys]).unique())
        self.values[torch.searchsorted(self.keys, keys)] = rows
        self.changed = True

    def rebind(self, tensor: Virtual, value: Tensor) -> None:
        if not tensor.is_matrix():
            raise view_refuses_data()
        if not (
            isinstance(value, Virtual)
            and isinstance(value.source, SparseRows)
            and value.source.is_exact
            and value.is_matrix()
            and value.dtype == tensor.dtype
        ):
            empty = SparseRows(self.count, self.keys[:0], self.values[:0])
            value = empty.tensor().copy_(value.detach())
        source: Any = value.source  # type: ignore[attr-defined]
        tensor.source = source
        source.changed = True

    def stand_in(self, for_write: bool) -> Tensor:
        difference = (
            "this embedding's grad has one row per used key, so this "
            "operation differs from PyTorch's"
        )
        remedy = (
            "scale, clamp or reduce the gradient, or register a hook on the "
            "embedding's output"
        )
        if for_write:
            raise invalid(difference, remedy)
        warn(f"{difference}; {remedy}")
        return self.values

    def too_large(self, count: int) -> Exception:
        return invalid(
            f"this operation needs {count:,} rows of an embedding's gradient "
            "at once, which exceed 1 GiB",
            "scale, clamp or reduce the "
            "gradient, or register a hook on the embedding's output",
        )

    def shortcut(self, func: Any, args: Any, kwargs: Any) -> Any:
        kind = func.overloadpacket
        if kind in _CONSTANTS:
            return constant_like(func, args, kwargs)
        if kind is aten._amp_foreach_non_finite_check_and_unscale_:
            if self.values.is_cpu:
                # GradScaler copies its scale from the device without waiting.
                transfer.wait_for_devices()
            return func([_unscaled(x) for x in args[0]], *args[1:])
        if _ignores_zero_rows(kind, args) and all(map(_is_direct, args[0])):
            return _run_on_values(func, args, kwargs)
        if kind.__name__.startswith("_foreach_") and len(args[0]) > 1:
            results = [
                func(
                    *(
                        [x[i]] if isinstance(x, (list, tuple)) else x
                        for x in args
                    ),
                    **kwargs,
                )
                for i in range(len(args[0]))
            ]
            return None if results[0] is None else [x[0] for x in results]
        if kind is aten._foreach_norm:
            return [torch.linalg.vector_norm(args[0][0], *args[1:], **kwargs)]
        if kind in (
            aten._foreach_mul_,
            aten._foreach_div_,
            aten._foreach_zero_,
            aten._foreach_clamp_min_,
            aten._foreach_clamp_max_,
        ):
            first, *others = (
                x[0] if isinstance(x, (list, tuple)) else x for x in args
            )
            getattr(first, kind.__name__.removeprefix("_foreach_"))(*others)
            return None
        self.was_zeroed |= kind is aten.zero_
        if kind in _ELEMENTWISE or torch.Tag.pointwise in func.tags:
            return self._map(func, args, kwargs)
        if kind in _SUMS or kind in _EXTREMES:
            return self._reduce(func, args, kwargs)
        return NotImplemented

    def _map(self, func: Any, args: Any, kwargs: Any) -> Any:
        """Applies an elementwise operator to the values and to the rest."""
        operands = list(virtuals((args, kwargs)))
        sources: list[Any] = [x.source for x in operands]
        targets = written(func, args, kwargs)
        if not (
            all(
                isinstance(x, SparseRows)
                and x.count == self.count
                and x.shape[1] == self.shape[1]
                for x in sources
            )
            and (
                all(x.is_matrix() for x in operands)
                or (
                    len(operands) == 1
                    and operands[0].is_whole()
                    and (targets or operands[0].is_contiguous())
                )
            )
            and all(
                isinstance(x, Virtual) or not x.dim()
                for x in (*args, *kwargs.values())
                if torch.is_tensor(x)
            )
            and all(x is operands[0] for x in targets)
        ):
            return NotImplemented
        keys = self.keys
        if not all(x.keys is keys or x.keys.equal(keys) for x in sources):
            if not all(x.is_exact for x in sources):
                return NotImplemented
            keys = torch.cat([x.keys for x in sources]).unique()

        def run(part: Any) -> Any:
            def real(x: Any) -> Any:
                return part(x.source) if isinstance(x, Virtual) else x

            return func(
                *map(real, args),
                **{name: real(x) for name, x in kwargs.items()},
            )

        values = run(lambda x: x.values if keys is self.keys else x.read(keys))
        if not torch.is_tensor(values):
            return NotImplemented
        is_zero = func.overloadpacket is aten.zero_
        rest = None if is_zero else run(lambda x: x._rest())
        if targets:
            self.keys = keys
            self.values = values
            self.rest = rest
            self.changed = True
            self.has_rest = None
            return targets[0]
        return SparseRows(self.count, keys, values, rest).tensor(
            None if operands[0].is_matrix() else operands[0]
        )

    def _reduce(self, func: Any, args: Any, kwargs: Any) -> Any:
        """Reduces all elements to one."""
        kind = func.overloadpacket
        tensor = args[0]
        named = (
            dict(
                zip(
                    (x.name for x in func._schema.arguments), args, strict=False
                )
            )
            | kwargs
        )
        if not (
            isinstance(tensor, Virtual)
            and tensor.is_whole()
            and named.get("dim") in (None, [])
            and not named.get("keepdim")
            and not any(map(torch.is_tensor, (*args[1:], *kwargs.values())))
        ):
            return NotImplemented
        rows = self.values
        if not (self.is_exact and len(rows) == self.count):
            order = named.get("ord", named.get("p"))
            has_rest = self.rest is not None and self.rest.any()
            if (
                kind in _SUMS
                and (has_rest or (order or 0) < 0)
                and (self._rest().isfinite().all())
            ):
                return NotImplemented
            rows = torch.cat([rows, self._rest()])
        if kind is not aten.mean:
            return func(rows, *args[1:], **kwargs)
        if not self.is_exact:
            return NotImplemented
        return rows.sum(dtype=named.get("dtype")) / math.prod(self.shape)

    def _rest(self) -> Tensor:
        if self.rest is None:
            return self.values.new_zeros(1, self.values.shape[1])
        return self.rest

    def _align(self, keys: Tensor) -> None:
        """Gives each of these ascending keys a row of its own."""
        self.values = self.read(keys)
        self.keys = keys


class MemberRows(SparseRows):
    """Begins as a view of one member of a group."""

    def __init__(self, count: int | None, group: Any, index: int) -> None:
        self.count = count
        self.group = group
        self.index = index


def check_rests(sources: Iterable[SparseRows]) -> None:
    """Sets `has_rest`, with at most one wait for a device."""
    # A rest that is not finite comes from a factor that `values` got too.
    flags = {
        x: x.rest.any() & x.rest.isfinite().all()
        for x in sources
        if x.rest is not None and x.has_rest is None
    }
    hosts = transfer.download_all(list(flags.values()))
    for source, flag in zip(flags, hosts, strict=True):
        source.has_rest = bool(flag)


def constant_like(func: Any, args: Any, kwargs: Any) -> Any:
    """Runs `zeros_like` or a similar operator without allocating its result."""
    tensor = args[0]
    if func.overloadpacket not in _CONSTANTS or "out" in kwargs:
        return NotImplemented
    value = _CONSTANTS[func.overloadpacket]
    row = torch.full(
        (1, tensor.source.shape[1]),
        args[1] if value is None else value,
        dtype=kwargs.get("dtype") or tensor.dtype,
        device=kwargs.get("device") or tensor.device,
    )
    if row.is_meta or not (tensor.source.is_exact and tensor.is_matrix()):
        return row[0, 0].expand(tensor.shape).clone()
    keys = torch.empty(0, dtype=torch.int64, device="cpu")
    return SparseRows(len(tensor), keys, row[:0], row).tensor()


def _ignores_zero_rows(kind: Any, args: Any) -> bool:
    """Whether this is a `foreach` operator that can leave out rows of zeros."""
    if len(args) > 1 and isinstance(args[1], (list, tuple, Virtual)):
        return False
    if kind is aten._foreach_norm:
        return len(args) == 1 or bool(args[1] > 0)
    if kind is aten._foreach_clamp_min_:
        return bool(args[1] <= 0)
    if kind is aten._foreach_clamp_max_:
        return bool(args[1] >= 0)
    return kind is aten._foreach_mul_


def _is_direct(tensor: Tensor) -> bool:
    """Whether all elements of a tensor, except for zeros, are in one array."""
    if not isinstance(tensor, Virtual):
        return True
    source = tensor.source
    is_sparse = isinstance(source, SparseRows) and source.rest is None
    return is_sparse and tensor.is_matrix()


def _run_on_values(func: Any, args: Any, kwargs: Any) -> Any:
    """Runs one `foreach` operator for tables and dense gradients together."""
    is_norm = func.overloadpacket is aten._foreach_norm
    arrays = []
    zeros = {}
    for tensor in args[0]:
        if isinstance(tensor, Virtual):
            source: Any = tensor.source
            source.changed |= not is_norm
            tensor = source.values
            if is_norm and not len(tensor):  # an empty tensor has no maximum
                if (kind := (tensor.device, tensor.dtype)) not in zeros:
                    zeros[kind] = tensor.new_zeros(1)
                tensor = zeros[kind]
        arrays.append(tensor)
    return func(arrays, *args[1:], **kwargs)


def _unscaled(tensor: Tensor) -> Tensor:
    """Returns the memory in which GradScaler divides a gradient."""
    source = getattr(tensor, "source", None)
    if not isinstance(source, SparseRows):
        return tensor
    return source.values if source.rest is None else source.nonzero()[1]
