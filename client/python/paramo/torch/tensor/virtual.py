"""A tensor that has a table's shape but no memory of that size.

Every PyTorch operator reaches `__torch_dispatch__`. A view stays virtual. Any
other operator runs on a copy of the rows that it covers, and the rows that it
changes are written back.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, NoReturn

import torch
from torch import Tensor

from paramo.torch import callers, private
from paramo.torch.messages import invalid
from paramo.torch.private import tree_leaves, tree_map_only

BYTES_MAX = 1 << 30  # of the rows that one operator may cover

aten: Any = torch.ops.aten
# They change no argument, and their results share no memory with one.
_PRODUCTS = {
    x.default for x in (aten.mm, aten.addmm, aten.bmm, aten.mv, aten.addmv)
}


class Source:
    """Holds the elements of a matrix and of all its views."""

    shape: tuple[int, int]
    # False if some keys have no position in `shape`.
    is_exact: bool

    def shortcut(self, func: Any, args: Any, kwargs: Any) -> Any:
        """Runs an operator without a copy of its range, if that is possible."""
        return NotImplemented

    def read(self, keys: Tensor, for_write: bool = False) -> Tensor:
        """Returns a copy of these rows, [n, dim]."""
        raise NotImplementedError

    def read_shared(self, keys: Tensor) -> Tensor:
        """As `read`, for consecutive keys. The result must not be changed."""
        return self.read(keys)

    def write(self, keys: Tensor, rows: Tensor) -> None:
        raise NotImplementedError

    def write_changes(
        self, func: Any, keys: Tensor, rows: Tensor, changed: Tensor
    ) -> None:
        """Writes an operator's result, [n, dim], where `changed`, [n]."""
        self.write(keys[changed.cpu()], rows[changed])

    def rebind(self, tensor: Virtual, value: Tensor) -> None:
        """Runs `tensor.data = value`, which leaves other views unchanged."""
        raise NotImplementedError

    def stand_in(self, for_write: bool) -> Tensor:
        """Returns what an operator gets unless `is_exact`, or raises."""
        raise NotImplementedError

    def check_group(self, group: dict[str, Any]) -> None:
        """Raises if a step of this parameter group must not update it."""

    def too_large(self, count: int) -> Exception:
        raise NotImplementedError

    def fits(self, count: int | None = None) -> bool:
        """Whether this many rows, or all, may be copied."""
        rows, dim = self.shape
        return 4 * (rows if count is None else count) * dim <= BYTES_MAX


class Virtual(Tensor):
    """The matrix of a `Source`, or a view of it."""

    __torch_function__: Any = private.no_torch_function
    source: Source

    @classmethod
    def of(
        cls,
        source: Source,
        dtype: torch.dtype,
        device: torch.device,
        view: Tensor | None = None,
    ) -> Any:
        """Returns the whole matrix, or the part with the strides of `view`."""
        made: Any = private.make_wrapper_subclass(
            cls,
            source.shape if view is None else view.shape,
            None if view is None else view.stride(),
            None if view is None else view.storage_offset(),
            dtype=dtype,
            device=device,
        )
        made.source = source
        return made

    @classmethod
    def __torch_dispatch__(  # type: ignore[override]
        cls, func: Any, types: Any, args: Any = (), kwargs: Any = None
    ) -> Any:
        kwargs = kwargs or {}
        # Under inference_mode, operators such as reshape arrive undecomposed.
        result = (
            func.decompose(*args, **kwargs)
            if func.namespace == "aten"
            else NotImplemented
        )
        if result is not NotImplemented:
            return result
        if func.is_view:
            return args[0]._view(func, args[1:], kwargs)
        if torch.Tag.inplace_view in func.tags:
            raise invalid(
                f"{func} would change the shape of a table",
                "use the operator that returns a view",
            )
        for tensor in virtuals((args, kwargs)):
            result = tensor.source.shortcut(func, args, kwargs)
            if result is not NotImplemented:
                return result
        return _run_on_copies(func, args, kwargs)

    def is_matrix(self) -> bool:
        """Whether this is the source's matrix, and not another view."""
        return self.shape == self.source.shape and self.is_contiguous()

    def is_whole(self) -> bool:
        """Whether it has each element of the matrix once, in any order."""
        rows, dim = self.source.shape
        return self.numel() == rows * dim and (
            self.is_contiguous() or 0 not in self.stride()
        )

    @property
    def data(self) -> Tensor:
        data: Tensor = private.PlainTensor.data.__get__(self)
        return data

    @data.setter
    def data(self, value: Tensor) -> None:
        if value.shape != self.shape and self.source.is_exact:
            raise resize_refusal(self.shape, value.shape)
        if value is self:
            return
        if self.source.is_exact:
            self.source.rebind(self, value)
        else:
            self.data.copy_(value.detach())

    def _view(self, func: Any, args: Any, kwargs: Any) -> Any:
        if func is aten.unbind.int and not self.source.fits():
            raise self.source.too_large(self.source.shape[0])

        def wrap(view: Tensor) -> Any:
            if view.dtype != self.dtype:
                raise invalid(
                    f"a table cannot be viewed as {view.dtype}",
                    "clone it first",
                )
            with torch.inference_mode(self.is_inference()):
                return Virtual.of(self.source, self.dtype, self.device, view)

        whole = torch.empty(self.source.shape, dtype=self.dtype, device="meta")
        return tree_map_only(
            Tensor, wrap, func(self._within(whole, 0), *args, **kwargs)
        )

    def _within(self, rows: Tensor, first: int) -> Tensor:
        """Returns this view of `rows`, which start at the row `first`."""
        offset = int(self.storage_offset()) - first * self.source.shape[1]
        return rows.as_strided(self.shape, self.stride(), max(offset, 0))

    def _range(self) -> tuple[int, int]:
        """Returns the first row that it covers, and the one after the last."""
        start = int(self.storage_offset())
        dim = self.source.shape[1]
        span = sum(
            (size - 1) * stride
            for size, stride in zip(self.shape, self.stride(), strict=True)
        )
        return start // dim, (
            (start + span) // dim + 1 if self.numel() else start // dim
        )

    def _refuse_sparse_method(self) -> NoReturn:
        raise invalid(
            "a table's grad has the dense layout, even with sparse=True",
            "use the grad itself, as in grad.clamp_(-1, 1) or grad.norm(); "
            "these operators touch only the used rows",
        )

    coalesce = indices = values = _indices = _values = _refuse_sparse_method

    # The remaining methods would reach the memory without an operator.

    def numpy(self, *, force: bool = False) -> Any:
        array = self.clone_rows(keep_grad=not force).numpy(force=force)
        array.flags.writeable = False  # a write would not reach the table
        return array

    def tolist(self) -> Any:
        return self.clone_rows().tolist()

    def __dlpack__(self, *args: Any, **kwargs: Any) -> Any:
        return self.clone_rows().__dlpack__(*args, **kwargs)

    def __reduce_ex__(self, protocol: Any) -> Any:
        plain: Any = self._saved()
        return plain.__reduce_ex__(protocol)

    def __deepcopy__(self, memo: Any) -> Any:
        return self.detach().clone().requires_grad_(self.requires_grad)

    def __repr__(self, **_: Any) -> str:  # type: ignore[override]
        first, end = self._range()
        if self.source.is_exact and self.source.fits(end - first):
            return repr(self.clone_rows())
        return f"tensor(..., size={tuple(self.shape)})"

    def clone_rows(self, keep_grad: bool = False) -> Tensor:
        """Returns the values in an ordinary tensor."""
        copy: Tensor = _run_on_copies(aten.clone.default, (self.detach(),), {})
        return copy.requires_grad_(keep_grad and self.requires_grad)

    def _saved(self) -> Tensor:
        constant = getattr(self.source, "constant", lambda: None)()
        if constant is not None and self.is_matrix():
            saved: Tensor = constant.expand(self.shape)
            return saved
        return self.clone_rows(keep_grad=True)


def resize_refusal(old: Iterable[int], new: Iterable[int]) -> Exception:
    return invalid(
        f"a table of shape {list(old)} cannot take the shape {list(new)}",
        "resize the embedding before distribute, or construct it with the new "
        "size; then resume",
    )


def view_refuses_data() -> Exception:
    return invalid(
        "the `data` of a view of a table or of its gradient cannot be replaced",
        "use copy_ to change the rows, or clone the view first",
    )


def virtuals(values: Any) -> Iterator[Virtual]:
    return (x for x in tree_leaves(values) if isinstance(x, Virtual))


def written(func: Any, args: Any, kwargs: Any) -> list[Any]:
    """Returns the arguments that an operator changes."""
    return [
        args[index] if index < len(args) else kwargs.get(argument.name)
        for index, argument in enumerate(func._schema.arguments)
        if argument.alias_info and argument.alias_info.is_write
    ]


def refuse_plain_optimizer() -> None:
    """Raises inside the step of an optimizer that must not step its tables.

    Such a step writes a weight, or first uses a placeholder for its moments.
    """
    optimizer = callers.stepping_optimizer()
    for group in optimizer.param_groups if optimizer else ():
        for parameter in group["params"]:
            if isinstance(parameter, Virtual) and parameter.requires_grad:
                parameter.source.check_group(group)


def _run_on_copies(func: Any, args: Any, kwargs: Any) -> Any:
    if func.namespace == "c10d":  # it writes after it has returned
        raise invalid(
            "a table and its gradient cannot take part in a collective",
            "leave them out; all workers share the table, and the servers "
            "average its gradients",
        )
    groups: dict[Source, list[Virtual]] = {}
    for tensor in virtuals((args, kwargs)):
        groups.setdefault(tensor.source, []).append(tensor)
    changes = {x.source for x in virtuals(written(func, args, kwargs))}
    copies: dict[int, Tensor] = {}
    pending = []
    for source, tensors in groups.items():
        if not source.is_exact:
            refuse_plain_optimizer()
            rows = source.stand_in(source in changes)
            copies |= {
                id(x): x._within(rows, 0)
                if rows.shape == source.shape
                else rows
                for x in tensors
            }
            continue
        first = min(x._range()[0] for x in tensors)
        end = max(x._range()[1] for x in tensors)
        if not source.fits(end - first):
            raise source.too_large(end - first)
        keys = torch.arange(first, end, device="cpu")
        if func in _PRODUCTS:
            rows = source.read_shared(keys)
        else:
            rows = source.read(keys, source in changes)
        copies |= {id(x): x._within(rows, first) for x in tensors}
        if source in changes:
            pending.append((source, keys, rows.clone(), rows))
    real_args, real_kwargs = tree_map_only(
        Virtual, lambda x: copies[id(x)], (args, kwargs)
    )
    result = func(*real_args, **real_kwargs)
    for source, keys, before, rows in pending:
        source.write_changes(func, keys, rows, (rows != before).any(1))
    originals = {id(copies[id(x)]): x for x in virtuals((args, kwargs))}
    return tree_map_only(Tensor, lambda x: originals.get(id(x), x), result)
