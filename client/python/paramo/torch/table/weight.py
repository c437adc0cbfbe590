"""The parameter that represents a table in a model."""

from __future__ import annotations

import weakref
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import torch
from torch import Tensor, nn

from paramo import rules
from paramo.internal import Link
from paramo.torch import private
from paramo.torch.messages import invalid, warn
from paramo.torch.table import accumulate
from paramo.torch.tensor.sparse_rows import SparseRows, constant_like
from paramo.torch.tensor.virtual import (
    Source,
    Virtual,
    aten,
    view_refuses_data,
)

if TYPE_CHECKING:
    from paramo.torch.table.rows import Rows

# Operators that select rows, with the position of their indices.
_GATHERS = {
    aten.embedding.default: 1,
    aten.index.Tensor: 1,
    aten.index_put_.default: 1,
    aten.index_select.default: 2,
}


class TableRows(Source):
    """Reads and writes a table. One without a size has the shape [1, 1].

    It corresponds to a tensor's storage. When the weight's `data` is replaced,
    the views that remain keep the earlier rows, in a local copy.
    """

    def __init__(self, rows: Rows) -> None:
        self._rows, self.name = weakref.ref(rows), rows.spec.declared
        self.count = rows.count
        self.shape = (rows.count, rows.dim) if rows.count else (1, 1)
        self.is_exact = bool(rows.count)
        self._copy: Tensor | None = None

    @property
    def rows(self) -> Rows:
        rows = self._rows()
        if rows is None or rows.cluster.closed:
            raise invalid(
                f"the rows of {self.name} are in a cluster, and its "
                + ("connection is closed" if rows else "module is deleted"),
                "clone the weight, or take the state_dict, before that",
            )
        return rows

    def read(self, keys: Tensor, for_write: bool = False) -> Tensor:
        if self._copy is not None:
            return self._copy[keys]
        rows = self.rows
        if rows.checks.has_outside_keys and len(keys) == self.count:
            warn(
                f"the weight of {self.name} omits the keys outside 0 to "
                f"{len(keys) - 1}; use state_dict and load_state_dict"
            )
        Link(rows.cluster).settle()  # completes the steps in flight
        handle = rows.gradient.handle
        return rows.pull(keys, for_write).to(handle.device, handle.dtype)

    def write(self, keys: Tensor, rows: Tensor) -> None:
        if self._copy is None:
            self.rows.write(keys, rows.cpu().float())
        else:
            self._copy.data[keys] = rows

    def rebind(self, tensor: Virtual, value: Tensor) -> None:
        if not isinstance(tensor, TableWeight):
            raise view_refuses_data()
        rows, new = self.rows, TableRows(self.rows)
        is_view = isinstance(value, Virtual)
        source = getattr(value, "source", None)
        if isinstance(source, TableRows) and value.is_contiguous():
            if source is self:
                return
            if source._rows() is rows:
                new = source  # earlier rows return, and follow the table again
        if not self.fits():
            raise self.too_large(self.shape[0])
        keys = torch.arange(self.shape[0], device="cpu")
        with torch.inference_mode(False), torch.no_grad():
            before = self.read(keys, for_write=True)
            after = before.clone().copy_(value)
        changed = (after != before).any(1)
        self.write(keys[changed.cpu()], after[changed])
        tensor.source, new._copy, self._copy = new, None, before
        rows.checks.watch_data(None if is_view else value)

    def stand_in(self) -> Tensor:
        warn_of_placeholder()
        handle = self.rows.gradient.handle
        return torch.zeros(1, 1, dtype=handle.dtype, device=handle.device)

    def too_large(self, count: int) -> Exception:
        return invalid(
            f"this operation needs {count:,} rows of {self.name} at once, "
            "which exceed 1 GiB",
            "call the module or index its weight; rank rows with "
            "module.topk; set initial rows with init= or "
            'table_options={"init": ...}',
        )

    def shortcut(self, func: Any, args: Any, kwargs: Any) -> Any:
        if (result := constant_like(func, args, kwargs)) is not NotImplemented:
            return result
        if func.overloadpacket in (
            aten.new_zeros,
            aten.new_empty,
            aten.new_full,
            aten.new_ones,
            aten.new_empty_strided,
        ):
            return func(
                torch.empty(0, dtype=args[0].dtype, device=args[0].device),
                *args[1:],
                **kwargs,
            )
        if (
            not self.fits()
            and torch.is_grad_enabled()
            and any(
                getattr(x, "source", None) is self and x.requires_grad
                for x in args
            )
        ):
            raise invalid(
                f"a gradient through the weight of {self.name} would exceed "
                "1 GiB",
                "call the module, or read weight.detach()",
            )
        if not (
            getattr(args[0], "source", None) is self
            and self.is_exact
            and args[0].is_matrix()
        ):
            return NotImplemented
        if func in _GATHERS:
            return self._select(func, args, kwargs)
        if not self.fits() and (init := equivalent_initializer(func, args)):
            return args[0] if self.rows.set_init(init) else NotImplemented
        return NotImplemented

    def _select(self, func: Any, args: Any, kwargs: Any) -> Any:
        """Runs an indexing operator on the rows that it names."""
        at = _GATHERS[func]
        listed = isinstance(args[at], (list, tuple))
        ids = args[at][0] if listed else args[at]
        if (
            ids is None
            or ids.dtype not in (torch.int32, torch.int64)
            or (at == 2 and args[1] not in (0, -2))
        ):
            return NotImplemented
        count = self.shape[0]
        wrong = (ids >= count) | (ids < (-count if listed else 0))
        if wrong.any():
            raise IndexError(
                f"index {int(ids[wrong][0])} is out of range for "
                f"{self.name}, which has {count} rows"
            )
        keys, places = (ids.long() % count).unique(return_inverse=True)
        writes = func is aten.index_put_.default
        rows = self.read(keys.cpu(), writes)
        result = func(
            rows,
            *args[1:at],
            [places, *args[at][1:]] if listed else places,
            *args[at + 1 :],
            **kwargs,
        )
        if writes:
            self.write(keys.cpu(), rows)
        return args[0] if writes else result


def equivalent_initializer(func: Any, args: Any) -> rules.Initializer | None:
    """Returns the initializer that is equivalent to a call of `nn.init`."""
    first, second = (*args[1:3], *(0.0, 1.0)[len(args) - 1 :])[:2]
    if func is aten.normal_.default and first == 0:
        return rules.Normal(second)
    if func is aten.uniform_.default and first == -second:
        return rules.Uniform(second)
    if func in (aten.zero_.default, aten.fill_.Scalar):
        return rules.Constant(first)
    return None


def warn_of_placeholder() -> None:
    warn(
        "the weight of an embedding without num_embeddings, and any weight in "
        "a collective, is a placeholder that does not reach the rows; use "
        "init=, state_dict, load_state_dict, or the embedding's output"
    )


class TableWeight(Virtual, nn.Parameter):
    """Its `grad` stores only the rows that were used."""

    source: TableRows
    held: SparseRows | None = None
    # The object that `grad` returns, once the program has read or assigned it.
    _shown: Tensor | None = None
    when_optimized: Callable[[], None] | None = None
    on_read: Callable[[Tensor | None], Tensor | None] | None = None  # of `grad`

    @property
    @torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
    def is_leaf(self) -> bool:  # type: ignore[override]
        """An optimizer reads this when it gets a parameter."""
        if self.when_optimized is not None:
            self.when_optimized()
        return True

    @property
    @torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
    def grad(self) -> Any:
        held = self.gradient()
        if held is not None and self._shown is None:
            with torch.inference_mode(False):
                self._shown = held.tensor()
        return self.on_read(self._shown) if self.on_read else self._shown

    @grad.setter
    @torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
    def grad(self, value: Tensor | None) -> None:
        private.TensorBase.grad.__set__(self, None)
        source, is_same = getattr(value, "source", None), False
        if value is None or isinstance(source, SparseRows):
            self.held = source
            is_same = isinstance(value, Virtual) and value.is_matrix()
        elif self.source.is_exact and value.shape == self.shape:
            self.held = self._from_dense(value.detach())
            is_same = source is None and value.layout == torch.strided
        elif self.held is not None and value.shape == self.held.values.shape:
            self.held = SparseRows(self.source.count, self.held.keys, value)
        elif self.source.is_exact:
            raise invalid(
                f"the gradient has shape {list(value.shape)}",
                f"assign one of shape {list(self.shape)}",
            )
        else:
            self.held = None
            if value.any():
                warn_of_placeholder()
        self._shown = value if is_same else None
        if self.held is not None:
            self.held.changed = True

    @grad.deleter
    def grad(self) -> None:
        self.grad = None

    def clear_gradient(self) -> None:
        private.TensorBase.grad.__set__(self, None)
        self.held = self._shown = None

    def take_gradient(self) -> Any:
        """Clears `grad`; `restore_gradient` brings back the same object."""
        taken = self.gradient(), self._shown
        self.clear_gradient()
        return taken

    def restore_gradient(self, taken: Any) -> None:
        self.held, self._shown = taken

    def gradient(self) -> SparseRows | None:
        """Includes the gradient that operators on the weight have left."""
        if (dense := private.TensorBase.grad.__get__(self)) is not None:
            private.TensorBase.grad.__set__(self, None)
            if self.source.is_exact:
                accumulate.add([(self, *self._from_dense(dense).nonzero())])
        self._follow_shown()
        return self.held

    def unsent_gradient(self) -> SparseRows | None:
        """Returns the gradient to which a backward pass adds."""
        self._follow_shown()
        if self.held is not None and self.held.is_sent:
            self.held = self._shown = None
        return self.held

    def replace_gradient(self, keys: Tensor, rows: Tensor) -> None:
        """Sets the gradient, in the tensor that the program may have kept."""
        self._follow_shown()
        held, shown, count = self.held, self._shown, self.source.count
        self.held = SparseRows(count, keys, rows) if len(keys) else None
        if held is None or shown is None:
            return
        if not count or ((keys < 0) | (keys >= count)).any():
            self._shown = None  # its shape depends on the keys
        elif not isinstance(shown, Virtual):
            shown.data.zero_()[keys] = rows.to(shown)
            self.held = SparseRows(count, keys, rows)
        elif held.is_exact:
            held.keys, held.values, held.rest = keys, rows.to(shown.dtype), None
            held.changed = held.is_sent = False
            self.held = held
        else:
            self._shown = None

    def _follow_shown(self) -> None:
        """Takes what the program has done to the tensor in `grad`."""
        held, shown = self.held, self._shown
        if isinstance(shown, Virtual):
            self.held = shown.source  # type: ignore[assignment]
        elif shown is not None and held is not None and not held.is_sent:
            self.held = self._from_dense(shown.detach())
            self.held.changed = held.changed

    def needs_autograd(self) -> bool:
        """Whether hooks or the caller of this backward pass want the gradient.

        Otherwise `accumulate.add` is faster.
        """
        return private.has_hooks(self) or not private.is_plain_backward()

    def for_autograd(self, keys: Tensor, rows: Tensor) -> Tensor | None:
        """Returns a lookup's gradient as a tensor, or None for hashed keys."""
        if torch.is_grad_enabled():
            raise invalid(
                "a table's gradient cannot be differentiated",
                "leave its weight out of create_graph=True",
            )
        grad = SparseRows(
            self.source.count, keys, rows.to(self.device)
        ).tensor()
        if private.has_hooks(self) and not grad.source.is_exact:
            warn(
                "a hook on a table's weight does not see the gradient of "
                "hashed keys; register it on the embedding's output"
            )
        return grad if grad.source.is_exact else None

    def _from_dense(self, grad: Tensor) -> SparseRows:
        if isinstance(source := getattr(grad, "source", None), SparseRows):
            keys, rows = source.nonzero()
            return SparseRows(self.source.count, keys, rows.float())
        if not grad.is_sparse:  # `to_sparse` is far slower
            keys = grad.ne(0).any(1).nonzero()[:, 0]
            return SparseRows(self.source.count, keys.cpu(), grad[keys].float())
        grad = grad.coalesce()
        if grad.sparse_dim() != 1:
            return self._from_dense(grad.to_dense())
        return SparseRows(
            self.source.count, grad.indices()[0].cpu(), grad.values().float()
        )

    def move(self, dtype: torch.dtype, device: torch.device) -> None:
        if (dtype, device) != (self.dtype, self.device):
            private.TensorBase.data.__set__(
                self, Virtual.of(self.source, dtype, device)
            )

    def replace(self, parameter: Any) -> TableWeight:
        """Turns `parameter` into this weight, so that references stay valid."""
        grad = None if parameter.is_meta else parameter.grad
        self.requires_grad_(parameter.requires_grad)
        private.swap_impl(parameter, self)
        self.__class__, parameter.__class__ = type(parameter), TableWeight
        vars(parameter).update(vars(self))
        parameter.grad = grad
        weight: TableWeight = parameter
        return weight

    def __deepcopy__(self, memo: Any) -> Any:
        return self._saved()

    def __repr__(self, **_: Any) -> str:  # type: ignore[override]
        return (
            f"TableWeight({self.source.name!r}, size={tuple(self.shape)}, "
            f"requires_grad={self.requires_grad})"
        )

    def _saved(self) -> Tensor:
        return nn.Parameter(self.clone_rows(), self.requires_grad)
