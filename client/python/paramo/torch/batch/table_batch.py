"""The interface through which a batch does its table work on any device."""

from __future__ import annotations

import abc
import functools
import math
from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import Tensor

from paramo.internal import Link
from paramo.torch.batch.call import Call, partition
from paramo.torch.batch.verdict import Verdict
from paramo.torch.table.gradients.group_gradient import GroupGradient
from paramo.torch.table.rows import Rows
from paramo.torch.tensor import foreach, transfer


class Inputs(NamedTuple):
    """Describes the lookups of a batch.

    Attributes:
        cluster: the native connection, or None for an attached model.
        described: an `_Input` of the native module for each lookup.
    """

    cluster: Any
    described: list[tuple[Any, ...]]
    tables: list[Rows]

    @staticmethod
    def of(calls: Sequence[Call]) -> Inputs:
        first = calls[0]
        cluster = first.table and Link(first.rows.cluster).native
        return Inputs(
            cluster, [x.input for x in calls], [x.rows for x in calls]
        )


class Summed(NamedTuple):
    """The row gradients of some calls, with the table of each member."""

    tables: list[Rows]
    gradient: GroupGradient


class TableBatch(abc.ABC):
    """Owns the lookups of one batch on one device, from their ids to the push.

        plan(ids)   -> the distinct keys of each table, in their sending order
        pool(rows)  -> the outputs
        sum(grads)  -> one row for each key, by the same plan

    The ids of one lookup are an *input*. All inputs of one table are a
    *member*, whose keys are each pulled once.

    Attributes:
        native: has the keys and their routing.
        rows: float32, those of all members in a row. None until they arrive.
        verdicts: those that `serve` has not waited for. Its caller takes them.
    """

    native: Any

    def __init__(self, device: torch.device, inputs: Inputs) -> None:
        self.device = device
        self.inputs = inputs
        self.rows: Tensor | None = None
        self.verdicts: list[Verdict] = []
        self._uploaded: transfer.Ready | None = None
        self._memory: list[Tensor] = []  # on the device, for any stream
        self._allocate: Any = None
        if device != transfer.CPU:
            self._allocate = functools.partial(
                transfer.host_buffer, dtype=torch.float32, device=device
            )

    @abc.abstractmethod
    def plan(
        self, arrays: Sequence[Tensor | None], on_thread: bool, keep: int
    ) -> None:
        """Plans the tensors that the inputs refer to, which may be on any
        device. Announces the keys for `keep` batches."""

    @abc.abstractmethod
    def plan_calls(self, calls: Sequence[Call]) -> None:
        """Plans a call for each input."""

    def give(self, calls: Sequence[Call]) -> None:
        """Gives each planned call its rows, or an error if it is invalid."""
        self._give(calls, range(len(calls)))

    @abc.abstractmethod
    def serve(self, calls: Sequence[Call]) -> list[int]:
        """Gives the rows to the calls that have the ids of an input, or an
        error to an invalid one. Returns the inputs that have matched."""

    def part(self) -> Any:
        """Returns its share of one pull. Call `receive` after that pull."""
        return None, self.native, None

    def receive(self) -> None:
        if self.rows is not None:
            return
        buffer, count, pinned = self.native.rows()
        floats = np.frombuffer(buffer, np.float32)[:count]
        self._overlay(floats)
        if pinned is not None:
            self.set_rows(pinned[:count])
        else:
            self.set_rows(transfer.staged(floats, self.device))
        self.native.note_arrival()

    def set_rows(self, host: Tensor) -> None:
        """Takes a `transfer.host_buffer`, and starts its upload."""
        rows, self._uploaded = transfer.start_upload(host, self.device)
        self._memory.append(rows)
        self.rows = rows

    def pool(self, calls: Sequence[Call], outputs: Sequence[Tensor]) -> None:
        """Writes the output of each served call into its contiguous tensor."""
        self.enter()
        for indices in partition([x.dtype for x in calls]):
            own = [calls[i] for i in indices]
            targets = [outputs[i] for i in indices]
            dtype = own[0].dtype
            if dtype is torch.float32:
                self._pool(own, self._rows_as(dtype), targets)
                continue
            exact = self._new_floats([x.shape for x in targets], torch.empty)[1]
            self._pool(own, self._rows_as(dtype), exact)
            targets = [x.data for x in targets]
            with torch.inference_mode(any(map(Tensor.is_inference, targets))):
                foreach.copy(targets, exact)

    def sum(
        self, calls: Sequence[Call], indices: list[int], grads: Sequence[Tensor]
    ) -> Summed | None:
        """Adds up the gradients of pooled calls of one width, in their order.

        Returns None unless `indices` are all inputs of their members, in order.
        Another key would get a row of zeros, which changes its moments.
        """
        covered = self.native.cover(indices, [x.used for x in calls])
        if covered is None:
            return None
        plans, firsts, count = covered
        self.enter()
        values = self._sum(calls, indices, grads, count)
        gradient = GroupGradient(
            plans, [calls[i].table for i in firsts], values
        )
        return Summed([calls[i].rows for i in firsts], gradient)

    def weight_gradients(
        self, calls: Sequence[Call], grads: Sequence[Tensor], like: Tensor
    ) -> list[Tensor]:
        """Returns the gradients of the per-sample weights, with the type and
        device of `like`. The served calls have one width and type."""
        self.enter()
        shapes = [x.ids_shape for x in calls]
        flat, parts = self._new_floats(shapes, torch.zeros)
        rows = self._rows_as(calls[0].dtype)
        self._weight_gradients(calls, rows, grads, flat, parts)
        return _split(flat.to(like), shapes)

    def enter(self) -> None:
        """Lets the current stream use the batch's memory."""
        if self.device != transfer.CPU:
            transfer.use_on_current_stream(self._memory)
            if self._uploaded:
                self._uploaded()

    @abc.abstractmethod
    def _pool(
        self, calls: Sequence[Call], rows: Tensor, outputs: Sequence[Tensor]
    ) -> None:
        """Writes float32 outputs."""

    @abc.abstractmethod
    def _sum(
        self,
        calls: Sequence[Call],
        indices: list[int],
        grads: Sequence[Tensor],
        count: int,
    ) -> Tensor:
        """Returns float32 [count, dim]."""

    @abc.abstractmethod
    def _weight_gradients(
        self,
        calls: Sequence[Call],
        rows: Tensor,
        grads: Sequence[Tensor],
        flat: Tensor,
        parts: Sequence[Tensor],
    ) -> None:
        """Writes into `flat`, which has zeros, or into its `parts`."""

    def _give(self, calls: Sequence[Call], indices: Sequence[int]) -> None:
        for call, index in zip(calls, indices, strict=True):
            if index >= 0 and call.error is None:
                call.index = index
                call.batch = self

    def _rows_as(self, dtype: torch.dtype) -> Tensor:
        assert self.rows is not None
        return rounded(self.rows, dtype)

    def _new_floats(
        self, shapes: Sequence[Sequence[int]], make: Any
    ) -> tuple[Tensor, list[Tensor]]:
        count = sum(map(math.prod, shapes))
        flat = make(count, dtype=torch.float32, device=self.device)
        return flat, _split(flat, shapes)

    def _overlay(self, floats: Any) -> None:
        """Puts in the rows that only this process has."""
        tables = self.inputs.tables
        if not [
            x for y in tables if (x := y.local).staged or x.pending or x.padding
        ]:
            return
        members = [tables[i] for i in self.native.firsts()]
        local = [(i, rows.local) for i, rows in enumerate(members)]
        changed = [i for i, x in local if x.staged or x.pending]
        changed += self.native.find_other_rows(
            [
                (i, x.padding[0], x.padding[1].float().numpy(force=True))
                for i, x in local
                if x.padding and not (x.staged or x.pending)
            ]
        )
        if not changed:
            return
        keys = self.native.keys()
        bounds = self.native.float_bounds()
        for i in changed:
            own = floats[bounds[i] : bounds[i + 1]].reshape(-1, members[i].dim)
            members[i].overlay(
                torch.from_numpy(np.frombuffer(keys[i], np.int64)),
                torch.from_numpy(own),
            )


def rounded(rows: Tensor, dtype: torch.dtype) -> Tensor:
    """Returns the float32 values that a weight of this type would have."""
    return rows if dtype.itemsize >= 4 else rows.to(dtype).float()


def _split(flat: Tensor, shapes: Sequence[Sequence[int]]) -> list[Tensor]:
    parts = flat.split_with_sizes(list(map(math.prod, shapes)))
    return [x.view(shape) for x, shape in zip(parts, shapes, strict=True)]
