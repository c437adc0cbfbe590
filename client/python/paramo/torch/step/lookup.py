"""One lookup in a table: its keys, its rows, and their pooling.

The work is done by a `KeyPlan` of the C++ client. Only outputs and their
gradients move between a GPU and the CPU.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np
import torch
from torch import Tensor
from torch.autograd.function import once_differentiable

from paramo import _core
from paramo.torch.messages import invalid
from paramo.torch.step import averaging
from paramo.torch.step.translate import array
from paramo.torch.table.rows import PlannedKeys, Rows
from paramo.torch.tensor.deferred import Deferred

_MODES = {None: 0, "sum": 1, "mean": 2, "max": 3}  # Bags::Mode

Gradients = list[tuple["Lookup", Tensor]]


def check_keys(rows: Rows, ids: Tensor) -> None:
    """Raises InvalidArgument unless `ids` can be looked up now."""
    if ids.dtype.is_floating_point or ids.dtype == torch.bool:
        raise invalid(f"the keys for {rows.name} have type {ids.dtype}",
                      "convert them with .long()")
    if torch.jit.is_tracing():  # type: ignore
        raise invalid(f"the lookup in {rows.name} cannot be traced",
                      "load the state_dict into a plain model first")
    rows.checks.check_saved()


def _int64(tensor: Tensor) -> Any:
    """Returns a contiguous array, which may share the tensor's memory."""
    if tensor.dtype is torch.int64 and tensor.is_cpu and tensor.is_contiguous():
        return tensor.numpy()
    return array(tensor.cpu().long())


class Lookup:
    """The distinct keys of an input, and a buffer for their rows.

    Attributes:
        keys: [u] int64, in the order in which they are sent.
        values: [u, dim] float32 on the CPU; valid once `arrived`.
    """

    def __init__(self, rows: Rows, ids: Tensor) -> None:
        self.rows = rows
        self.table = rows.source()
        self.plan = _core.KeyPlan(rows.cluster._core, self.table._core,
                                  _int64(ids))
        keys = np.frombuffer(self.plan.keys(), np.int64)
        self.keys = torch.from_numpy(keys)
        self._highest = int(keys.view(np.uint64).max(initial=0))
        self.array = np.empty((len(keys), rows.dim), np.float32)
        self.arrived = False

    @property
    def values(self) -> Tensor:
        return torch.from_numpy(self.array)

    def check_range(self) -> None:
        """Raises IndexError where the module that was converted would."""
        count = self.rows.count
        if not count or self._highest < count:
            return
        self.rows.note_outside_key()
        if self.rows.is_bounded:
            key = self._highest - (self._highest >> 63 << 64)
            raise IndexError(
                f"index {key} is out of range for {self.rows.name}, which has "
                f"{count} rows; paramo.torch.Embedding takes any key")

    def part(self) -> Any:
        """Returns its share of a pull. Call `receive` after that pull."""
        return self.table._core, self.plan, self.array

    def receive(self) -> None:
        if not self.arrived and (self.rows.staged or self.rows.padding):
            self.rows.overlay(self.keys, self.values)
        self.arrived = True

    def matches(self, ids: Tensor) -> bool:
        return self.plan.matches(self.rows.source()._core, _int64(ids))

    def add_gradient(self, grad: Tensor) -> None:
        """Accumulates `grad`, [u, dim], for the table's next step."""
        self.rows.add_gradient(self.keys, grad, self.planned())

    def planned(self) -> PlannedKeys:
        return PlannedKeys(self.keys, self.table, self.plan)


class Bags:
    """How a lookup's keys form outputs; arguments as for `embedding_bag`.

    Without a `mode`, each key gives its own row, as in `embedding`.

    Raises:
        ValueError, RuntimeError: as `embedding_bag` does for these arguments.
    """

    def __init__(self, ids: Tensor, offsets: Tensor | None = None,
                 weights: Tensor | None = None, *, mode: str | None = None,
                 padding_idx: int | None = None,
                 include_last_offset: bool = False) -> None:
        self.device, self.weights = ids.device, weights
        self.shape: tuple[int, ...] = ids.shape
        try:
            if mode is not None:
                self.shape = (_count_bags(ids, offsets, include_last_offset),)
            if weights is not None and (mode != "sum"
                                        or weights.shape != ids.shape):
                raise ValueError("invalid weights")
            self.core = _core.Bags(
                _MODES[mode], ids.numel(), self.shape[0] if mode else 0,
                None if offsets is None else _int64(offsets),
                None if weights is None else array(weights.cpu().float()),
                None if padding_idx is None else padding_idx % 2**64)
            return
        except ValueError:
            pass
        # PyTorch raises the error that a program may expect.
        torch.nn.functional.embedding_bag(
            torch.zeros(ids.shape, dtype=torch.int64), torch.zeros(1, 1),
            None if offsets is None else offsets.cpu().long(),
            mode=mode or "sum", include_last_offset=include_last_offset,
            per_sample_weights=None if weights is None else weights.cpu())
        raise invalid("the offsets of the bags do not ascend",
                      "pass the start of each bag in the input")


def _count_bags(ids: Tensor, offsets: Tensor | None, has_last: bool) -> int:
    if offsets is None and ids.dim() == 2:
        return ids.shape[0]
    if (offsets is None or ids.dim() != 1 or offsets.dim() != 1
            or offsets.shape[0] < has_last):
        raise ValueError("invalid offsets")
    return offsets.shape[0] - has_last


class Output:
    """The result of a lookup, which `fill` computes once the rows are here."""

    def __init__(self, lookup: Lookup, bags: Bags, dtype: torch.dtype) -> None:
        self.lookup, self.bags, self._dtype = lookup, bags, dtype
        self._buffer: Tensor | None = torch.empty(
            *bags.shape, lookup.rows.dim, dtype=dtype, device=bags.device)
        # Pulls the rows and calls `fill`; set while that is outstanding.
        self.wait: Callable[[], None] | None = None

    def tensor(self, receive: Callable[[Gradients], None]) -> Tensor:
        """Returns the output. A backward pass calls `receive`."""
        weights = self.bags.weights
        if weights is not None and weights.requires_grad:
            # A separate node for the rows, which autograd.grad can leave out.
            return self.tensor_of(track([self.lookup], receive)[0])
        if not (torch.is_grad_enabled() and self.lookup.rows.gradient.trains()):
            return self._take()
        result: Tensor = _PoolAndTrack.apply(self.lookup.rows.gradient.handle,
                                             self, receive)
        return result

    def tensor_of(self, values: Tensor) -> Tensor:
        """Returns the output, as a function of `values` from `track`."""
        result: Tensor = _Pool.apply(values, self.bags.weights, self)
        return result

    def sum_gradients(self, grad: Tensor, weight_grads: Any = None) -> Tensor:
        """Returns the gradient of the rows, [u, dim], for the output's."""
        if self.wait is not None:
            self.wait()
        lookup, dim = self.lookup, self.lookup.rows.dim
        if grad.dtype is not torch.float32 or not grad.is_cpu:
            grad = grad.cpu().float()
        grads = grad.numpy(force=True).reshape(-1, dim)
        if grads.strides[1] != 4 or grads.strides[0] < 4 * dim:
            grads = grads.copy()
        sums = np.empty_like(lookup.array)
        lookup.plan.sum_gradients(self.bags.core, self.rows(), grads, sums,
                                  weight_grads)
        return torch.from_numpy(sums)

    def fill(self) -> None:
        buffer = self._buffer
        if buffer is None:
            return
        lookup, dtype = self.lookup, self._dtype
        if dtype is torch.float32 and buffer.is_cpu:
            lookup.plan.pool(self.bags.core, lookup.array, buffer.numpy())
        else:
            pooled = np.empty(buffer.shape, np.float32)
            lookup.plan.pool(self.bags.core, self.rows(), pooled)
            with torch.inference_mode(buffer.is_inference()):
                buffer.data.copy_(torch.from_numpy(pooled))
        self._buffer = self.wait = None

    def rows(self) -> Any:
        """Returns [u, dim] float32, rounded to the module's dtype."""
        if self._dtype is torch.float32:
            return self.lookup.array
        return array(self.lookup.values.to(self._dtype).float())

    def _take(self) -> Tensor:
        assert self._buffer is not None
        buffer = self._buffer
        if self.wait is None:
            self.fill()
            return buffer
        # Code that reads the memory without telling PyTorch must not find
        # plausible values there.
        return Deferred.over(buffer.fill_(float("nan")), self.wait)


class _Pool(torch.autograd.Function):
    """Pools the rows of distinct keys, and sums the gradients by key."""

    @staticmethod
    def forward(ctx: Any, _values: Tensor, _weights: Tensor | None,
                output: Output) -> Tensor:
        ctx.output = output
        return output._take()

    @staticmethod
    @once_differentiable
    def backward(ctx: Any, grad: Tensor) -> tuple[Tensor | None, ...]:
        weights = ctx.output.bags.weights
        if not ctx.needs_input_grad[1]:
            return ctx.output.sum_gradients(grad), None, None
        weight_grads = np.empty(weights.shape, np.float32)
        sums = ctx.output.sum_gradients(grad, weight_grads)
        return sums, torch.from_numpy(weight_grads).to(weights), None


class _PoolAndTrack(torch.autograd.Function):
    """`_Track` and `_Pool` of one lookup in one node, which is cheaper."""

    @staticmethod
    def forward(ctx: Any, _weight: Tensor, output: Output,
                receive: Callable[[Gradients], None]) -> Tensor:
        ctx.output, ctx.receive = output, receive
        return output._take()

    @staticmethod
    def backward(ctx: Any, grad: Tensor) -> tuple[Tensor | None, ...]:
        sums = [(ctx.output.lookup, ctx.output.sum_gradients(grad))]
        return *_deliver(sums, ctx.receive), None, None


class _Track(torch.autograd.Function):
    """Puts pulled rows into the graph and reports their gradients."""

    @staticmethod
    def forward(ctx: Any, lookups: Sequence[Lookup],
                receive: Callable[[Gradients], None], *_weights: Tensor
                ) -> tuple[Tensor, ...]:
        ctx.lookups, ctx.receive = lookups, receive
        ctx.set_materialize_grads(False)
        return tuple(lookup.values for lookup in lookups)

    @staticmethod
    @once_differentiable
    def backward(ctx: Any, *grads: Tensor | None) -> tuple[Tensor | None, ...]:
        return None, None, *_deliver([
            (lookup, grads[i] if ctx.needs_input_grad[i + 2] else None)
            for i, lookup in enumerate(ctx.lookups)], ctx.receive)


def _deliver(grads: Sequence[tuple[Lookup, Tensor | None]],
             receive: Callable[[Gradients], None]) -> list[Tensor | None]:
    """Passes each gradient to `receive`, or returns it for autograd."""
    direct: Gradients = []
    results: list[Tensor | None] = [None] * len(grads)
    for index, (lookup, grad) in enumerate(grads):
        weight = lookup.rows.gradient.handle
        if grad is not None and weight.requires_grad:
            results[index] = weight.for_autograd(lookup.keys, grad)
            if results[index] is None:
                direct.append((lookup, grad))
            else:
                averaging.after_backward(lookup.rows)
    receive(direct)
    return results


def track(lookups: Sequence[Lookup],
          receive: Callable[[Gradients], None]) -> Sequence[Tensor]:
    """Returns the lookups' rows. A backward pass calls `receive` once."""
    values: Sequence[Tensor] = _Track.apply(
        lookups, receive, *(x.rows.gradient.handle for x in lookups))
    return values
