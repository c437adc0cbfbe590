"""Defines the parameter that represents a table in a model."""

from __future__ import annotations

import functools
from collections.abc import Callable, Sequence
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn

from paramo.torch import private
from paramo.torch.messages import invalid
from paramo.torch.table.gradients import accumulate
from paramo.torch.tensor import second_order
from paramo.torch.tensor.sparse_rows import SparseRows
from paramo.torch.tensor.virtual import Source, Virtual


class TableSource(Source):
    """Stands for a table's rows. `count` is None for a table without a size."""

    name: str
    count: int | None


def index_by_lookup(
    weight: Tensor, index: Any, look_up: Callable[[Tensor], Tensor]
) -> Tensor | None:
    """Returns `weight[index]`, or None unless `index` begins with ids."""
    first, *rest = index if isinstance(index, tuple) and index else [index]
    ids = _row_ids(first)
    if ids is None or not all(isinstance(x, int | slice) for x in rest):
        return None
    ids = ids.to(weight.device)
    rows = look_up(ids.where(ids >= 0, ids + len(weight)))
    return rows[(..., *rest)] if rest else rows


def _row_ids(index: Any) -> Tensor | None:
    """Returns None for an index that gives a view, and for a mask."""
    if isinstance(index, list | np.ndarray):
        index = torch.as_tensor(index, device="cpu")
    if not (isinstance(index, Tensor) and index.ndim):
        return None
    return index.long() if index.dtype in (torch.int32, torch.int64) else None


class TableWeight(Virtual, nn.Parameter):
    """Represents a table. Its `grad` stores only the rows that were used.

    `held` is the one stored gradient, and `grad` is a view of it. A backward
    pass leaves it as a member of its batch's matrix.
    """

    source: TableSource
    held: SparseRows | None = None
    # The object that `grad` returns, once the program has read or assigned it.
    shown: Tensor | None = None
    # What `grad` depends on under `create_graph`, while there is no `shown`.
    graph_inputs: Sequence[Tensor] = ()
    on_read: Callable[[Tensor | None], Tensor | None] | None = None  # of `grad`
    _last_pass: int | None = None  # in which `for_autograd` was called

    @property
    @torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
    def grad(self) -> Any:
        held = self.gradient()
        if held is not None and self.shown is None:
            with torch.inference_mode(False):
                self.shown = held.tensor()
                if inputs := self.graph_inputs:
                    name = self.source.name
                    self.graph_inputs = ()
                    self.shown = second_order.guard(name, self.shown, inputs)
        return self.on_read(self.shown) if self.on_read else self.shown

    @grad.setter
    @torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
    def grad(self, value: Tensor | None) -> None:
        private.PlainTensor.grad.__set__(self, None)
        source = getattr(value, "source", None)
        is_same = False
        if value is None or isinstance(source, SparseRows):
            self.held = source
            is_same = isinstance(value, Virtual) and value.is_matrix()
        elif self.source.is_exact and value.shape == self.shape:
            self.held = self._from_dense(value.detach())
            is_same = source is None and value.layout == torch.strided
        elif self.held is not None and value.shape == self.held.values.shape:
            rows = value.detach()
            self.held = SparseRows(self.source.count, self.held.keys, rows)
        elif self.source.is_exact:
            raise invalid(
                f"the gradient has shape {list(value.shape)}",
                f"assign one of shape {list(self.shape)}",
            )
        elif value.any():
            raise invalid(
                f"the gradient of {self.source.name} has one row per used key, "
                f"so it cannot take a tensor of shape {list(value.shape)}",
                "assign a result of its own grad, or change the gradient of "
                "the embedding's output",
            )
        else:
            self.held = None
        self.shown = value
        self.graph_inputs = ()
        if value is not None and not is_same:
            self._drop_shown()
        if self.held is not None:
            self.held.changed = True

    @grad.deleter
    def grad(self) -> None:
        self.grad = None

    @torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
    def __getitem__(self, index: Any) -> Tensor:
        """Gives the rows of a large table a sparse gradient. That of plain
        indexing has the size of the table."""
        trains = torch.is_grad_enabled() and self.requires_grad
        rows = None
        if trains and not self.source.fits():
            embed = functools.partial(
                nn.functional.embedding, weight=self, sparse=True
            )
            rows = index_by_lookup(self, index, embed)
        return super().__getitem__(index) if rows is None else rows

    def register_hook(self, hook: Any) -> Any:
        """A group's node would call the hook of an unused table with None."""
        return super().register_hook(  # type: ignore[no-untyped-call]
            private.skipping_none(hook)
        )

    def register_post_accumulate_grad_hook(self, hook: Any) -> Any:
        def if_used(weight: TableWeight) -> Any:
            is_used = weight._last_pass == private.backward_pass_id()
            dense = private.PlainTensor.grad.__get__(weight)
            return hook(weight) if is_used or dense is not None else None

        register: Any = super().register_post_accumulate_grad_hook
        return register(if_used)

    def clear_gradient(self) -> None:
        private.PlainTensor.grad.__set__(self, None)
        self.held = self.shown = None
        self.graph_inputs = ()

    def expect_graph(self, inputs: Sequence[Tensor]) -> None:
        """Call this before adding a gradient that depends on `inputs`.

        As in PyTorch, that sum leaves a `grad` that the program has kept alone.
        """
        if self.unsent_gradient() is None:
            self.graph_inputs = ()
        self._drop_shown()
        self.graph_inputs = *self.graph_inputs, *inputs

    def _drop_shown(self) -> None:
        if self.shown is not None and self.shown.requires_grad:
            self.graph_inputs = (self.shown,)
        self.shown = None

    def mark_sent(self) -> None:
        """Keeps `grad` readable, but excludes it from later steps."""
        if self.held is not None:
            self.held.is_sent = True

    def gradient(self) -> SparseRows | None:
        """Returns the result of `update_held`, on the weight's device."""
        if (held := self.update_held()) is not None and self.shown is None:
            held.move(self.device)
        return held

    def update_held(self) -> SparseRows | None:
        """Includes the gradient that operators on the weight have left."""
        if (dense := private.PlainTensor.grad.__get__(self)) is not None:
            private.PlainTensor.grad.__set__(self, None)
            if self.source.is_exact:
                if dense.requires_grad:
                    self.expect_graph([dense])
                    dense = dense.detach()
                accumulate.add([(self, *self._from_dense(dense).nonzero())])
        self._follow_shown()
        return self.held

    def unsent_gradient(self) -> SparseRows | None:
        """Returns the gradient to which a backward pass adds."""
        self._follow_shown()
        if self.held is not None and self.held.is_sent:
            self.held = None
            self.shown = None
            self.graph_inputs = ()
        return self.held

    def replace_gradient(self, new: SparseRows) -> None:
        """Sets the gradient, in the tensor that the program may have kept."""
        self._follow_shown()
        held = self.held
        shown = self.shown
        count = self.source.count
        self.held = new
        if held is None or shown is None:
            return
        if not (count and new.has_keys_below(count)):
            self._drop_shown()  # its shape depends on the keys
        elif not isinstance(shown, Virtual):
            shown.data.zero_()[new.keys] = new.values.to(shown)
        elif held.is_exact:
            new.move(shown.device)
            new.values = new.values.to(shown.dtype)
            held.take_storage(new)
            held.rest = None
            held.changed = held.was_zeroed = held.is_sent = False
            self.held = held
        else:
            self._drop_shown()

    def _follow_shown(self) -> None:
        """Takes what the program has done to the tensor in `grad`."""
        held = self.held
        shown = self.shown
        if isinstance(shown, Virtual):
            self.held = shown.source  # type: ignore[assignment]
        elif shown is not None and held is not None and not held.is_sent:
            self.held = self._from_dense(shown.detach())
            self.held.changed = held.changed

    def for_autograd(self, keys: Tensor, rows: Tensor) -> Tensor | None:
        """Returns a lookup's gradient as a tensor, or None for hashed keys."""
        self._last_pass = private.backward_pass_id()
        if torch.is_grad_enabled():
            raise second_order.refusal(self.source.name)
        grad = SparseRows(
            self.source.count, keys, rows.to(self.device)
        ).tensor()
        if private.has_hooks(self) and not grad.source.is_exact:
            raise invalid(
                f"a hook on the weight of {self.source.name} cannot see the "
                "gradient of hashed keys",
                "register it on the embedding's output",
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
            private.PlainTensor.data.__set__(
                self, Virtual.of(self.source, dtype, device)
            )

    def replace(self, parameter: Any) -> TableWeight:
        """Turns `parameter` into this weight, so that references stay valid."""
        grad = None if parameter.is_meta else parameter.grad
        self.requires_grad_(parameter.requires_grad)
        private.swap_impl(parameter, self)
        self.__class__ = type(parameter)
        parameter.__class__ = TableWeight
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
