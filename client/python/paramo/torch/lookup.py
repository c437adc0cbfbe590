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
from paramo.torch.deferred import Deferred
from paramo.torch.messages import invalid
from paramo.torch.rows import PlannedKeys, Rows
from paramo.torch.translate import array, key_array

_MODES = {None: 0, "sum": 1, "mean": 2, "max": 3}  # Bags::Mode


def check_keys(rows: Rows, ids: Tensor) -> None:
    """Raises InvalidArgument unless `ids` can be looked up now."""
    if ids.dtype.is_floating_point or ids.dtype == torch.bool:
        raise invalid(f"the keys for {rows.name} have type {ids.dtype}",
                      "convert them with .long()")
    if torch.jit.is_tracing():  # type: ignore
        raise invalid(f"the lookup in {rows.name} cannot be traced",
                      "load the state_dict into a plain model first")
    rows.checks.check_saved()


def flat_keys(ids: Tensor) -> Any:
    """Returns [n] uint64, which may share the memory of `ids`."""
    return key_array(ids.long()).reshape(-1)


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
                                  flat_keys(ids))
        self.keys = torch.from_numpy(np.frombuffer(self.plan.keys(), np.int64))
        self.array = np.empty((len(self.keys), rows.dim), np.float32)
        self.values = torch.from_numpy(self.array)
        self.arrived = False

    def part(self) -> Any:
        """Returns its share of a pull. Call `receive` after that pull."""
        return self.table._core, self.plan, self.array

    def receive(self) -> None:
        if not self.arrived and self.rows.staged is not None:
            self.rows.overlay(self.keys, torch.from_numpy(self.array))
        self.arrived = True

    def matches(self, ids: Tensor) -> bool:
        return self.plan.matches(self.rows.source()._core, flat_keys(ids))

    def add_gradient(self, grad: Tensor) -> None:
        """Accumulates `grad`, [u, dim], for the table's next step."""
        self.rows.gradient.add(self.keys, grad)
        self.rows.planned = self.planned()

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
        self.shape: tuple[int, ...] = tuple(ids.shape)
        bounds = None
        if mode is not None:
            bounds = _bounds(ids, offsets, include_last_offset)
            if bounds is None or (weights is not None and (
                    mode != "sum" or weights.shape != ids.shape)):
                # PyTorch raises the error that a program may expect.
                torch.nn.functional.embedding_bag(
                    torch.zeros_like(ids).long(),
                    torch.zeros(1, 1, device=ids.device),
                    None if offsets is None else offsets.long(), mode=mode,
                    per_sample_weights=weights,
                    include_last_offset=include_last_offset)
                raise invalid("the offsets of the bags do not ascend",
                              "pass the start of each bag in the input")
            self.shape = (len(bounds) - 1,)
        self.spec = (
            _MODES[mode], bounds,
            None if weights is None else array(weights.cpu().float()).copy(),
            None if padding_idx is None else padding_idx % 2**64)


def _bounds(ids: Tensor, offsets: Tensor | None, has_last: bool) -> Any:
    """Returns [bags + 1] int64, or None if the arguments are invalid."""
    if ids.dim() == 2 and offsets is None:
        return np.arange(len(ids) + 1, dtype=np.int64) * ids.shape[1]
    if ids.dim() != 1 or offsets is None or offsets.dim() != 1:
        return None
    count = len(offsets)
    bounds = np.empty(count + (not has_last), np.int64)
    bounds[count:] = len(ids) if count else 0
    bounds[:count] = array(offsets.cpu())
    valid = (len(bounds) and bounds[0] == 0 and bounds[-1] <= len(ids)
             and not (bounds[1:] < bounds[:-1]).any())
    return bounds if valid else None


class Output:
    """The result of a lookup, which `fill` computes once the rows are here."""

    def __init__(self, lookup: Lookup, bags: Bags, dtype: torch.dtype) -> None:
        self.lookup, self.bags, self._dtype = lookup, bags, dtype
        self._buffer: Tensor | None = torch.empty(
            *bags.shape, lookup.rows.dim, dtype=dtype, device=bags.device)
        # Pulls the rows and calls `fill`; set while that is outstanding.
        self.wait: Callable[[], None] | None = None

    def tensor(self, values: Tensor) -> Tensor:
        """Returns the output, as a function of `values` from `track`."""
        result: Tensor = _Pool.apply(values, self.bags.weights, self)
        return result

    def fill(self) -> None:
        buffer = self._buffer
        if buffer is None:
            return
        lookup, dtype = self.lookup, self._dtype
        if dtype is torch.float32 and buffer.is_cpu:
            lookup.plan.pool(self.bags.spec, lookup.array, buffer.numpy())
        else:
            pooled = np.empty(buffer.shape, np.float32)
            lookup.plan.pool(self.bags.spec, self.rows(), pooled)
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
        output: Output = ctx.output
        if output.wait is not None:
            output.wait()
        lookup, weights = output.lookup, output.bags.weights
        grads = grad.cpu().float().reshape(-1, lookup.rows.dim)
        if grads.stride(1) != 1 or grads.stride(0) < lookup.rows.dim:
            grads = grads.clone(memory_format=torch.contiguous_format)
        sums = np.empty_like(lookup.array)
        weight_grads = (np.empty(weights.shape, np.float32)
                        if weights is not None and ctx.needs_input_grad[1]
                        else None)
        lookup.plan.sum_gradients(output.bags.spec, output.rows(),
                                  grads.detach().numpy(), sums, weight_grads)
        return (torch.from_numpy(sums),
                None if weights is None or weight_grads is None
                else torch.from_numpy(weight_grads).to(weights), None)


Gradients = list[tuple[Lookup, Tensor]]


class _Track(torch.autograd.Function):
    """Puts pulled rows into the graph and reports their gradients."""

    @staticmethod
    def forward(ctx: Any, _anchor: Tensor, lookups: Sequence[Lookup],
                trains: Sequence[bool], receive: Callable[[Gradients], None]
                ) -> tuple[Tensor, ...]:
        ctx.lookups, ctx.trains, ctx.receive = lookups, trains, receive
        ctx.set_materialize_grads(False)
        return tuple(torch.from_numpy(lookup.array) for lookup in lookups)

    @staticmethod
    @once_differentiable
    def backward(ctx: Any, *grads: Tensor | None) -> tuple[None, ...]:
        ctx.receive([(ctx.lookups[i], grad) for i, grad in enumerate(grads)
                     if grad is not None and ctx.trains[i]
                     and ctx.lookups[i].rows.gradient.trains()])
        return None, None, None, None


def track(lookups: Sequence[Lookup],
          receive: Callable[[Gradients], None]) -> Sequence[Tensor]:
    """Returns the lookups' rows. A backward pass calls `receive` once."""
    trains = [lookup.rows.gradient.trains() for lookup in lookups]
    anchor = torch.empty(0, requires_grad=any(trains))
    values: Sequence[Tensor] = _Track.apply(anchor, lookups, trains, receive)
    return values
