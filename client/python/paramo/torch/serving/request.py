"""The lookups of one forward pass, which share calls and a deadline."""

from __future__ import annotations

import threading
import time
import weakref
from collections.abc import Sequence
from typing import Any

import numpy as np
import torch
from torch import Tensor

from paramo.errors import DeadlineExceeded
from paramo.torch import private
from paramo.torch.batch import pooling
from paramo.torch.batch.call import Call, Pooling
from paramo.torch.batch.inputs import make_call
from paramo.torch.batch.table_batch import TableBatch
from paramo.torch.batch.waiting import WAITING_MAX, Unfilled, Waiting
from paramo.torch.serving.dense import Loaded
from paramo.torch.serving.source import Found
from paramo.torch.step.sample_weights import SampleWeights, stand_in
from paramo.torch.table.rows import Rows
from paramo.torch.tensor import raw_access, transfer
from paramo.torch.tensor.deferred import Deferred


class Request(Waiting):
    """Collects lookups until an output is used. Requests share no state.

    Attributes:
        attributes: what it sees instead of the module's own tensors.
        outer: the request within which it was opened.
        thread: the one whose calls join it, while it is open.
        outputs: if it is a list, it gets the name and output of each lookup.
        outputs_max: that many outputs end the pass with `Recorded`.
    """

    def __init__(
        self,
        loaded: Loaded,
        unknown: str,
        end: float | None,
        outer: Request | None,
    ) -> None:
        super().__init__()
        self.loaded = loaded
        self.weights = loaded.weights
        self.attributes = loaded.attributes
        self._unknown = unknown
        self.end = end
        self.outer = outer
        self.is_open = True
        self.thread: int | None = threading.get_ident()
        self.outputs: list[tuple[str, Tensor]] | None = None
        self.outputs_max: int | None = None
        self._unfilled = weakref.WeakSet[Unfilled]()
        self._names: dict[Rows, str] = {}  # of the weights
        self._numbers: dict[str, int] = {}  # of the stored tables

    def seconds_left(self) -> float | None:
        left = None if self.end is None else self.end - time.monotonic()
        if left is not None and left <= 0:
            raise DeadlineExceeded(
                "the deadline of this forward pass has passed",
                action="look up rows",
            )
        return left

    def look_up(
        self,
        name: str,
        rows: Rows,
        how: Pooling,
        ids: Tensor,
        offsets: Tensor | None,
        weights: Tensor | None,
    ) -> Tensor:
        """`name` is that of the weight in the attached module."""
        self._names[rows] = name
        table = self.weights.tables[name].table.name
        number = self._numbers.setdefault(table, len(self._numbers))
        dtype = rows.gradient.handle.dtype
        call = make_call(rows, how, dtype, ids, offsets, weights, number)
        call.has_graph = False
        output: Tensor
        if weights is not None and weights.requires_grad:
            output = self.read(call)
            output = SampleWeights().attach(
                call, output, stand_in(output), weights
            )
        elif not private.IS_TESTED:
            output = self.read(call)
        else:
            shape = *call.shape, rows.dim
            [buffer] = raw_access.unfilled([shape], dtype, ids.device)
            with self.lock:  # another thread may use an output
                if len(self.waiting) >= WAITING_MAX:
                    self.pull()
                self._unfilled.add(unfilled := Unfilled(self, call, buffer))
            output = Deferred.over(buffer, unfilled)
        if self.outputs is not None:
            self.outputs.append((name, output))
            if len(self.outputs) == self.outputs_max:
                raise Recorded
        return output

    def complete(self) -> None:
        """Fills the outputs that the program still holds."""
        with self.lock:
            self.pull()
            for unfilled in list(self._unfilled):
                unfilled()

    def close(self) -> None:
        self.is_open = False
        self.thread = None

    def _resolve(self, calls: Sequence[Call]) -> None:
        """Reads all rows of a device in one call. An error is final."""
        if not (missing := [x for x in calls if not (x.batch or x.error)]):
            return
        try:
            for batch, own in pooling.plan(missing).items():
                self._read(batch, own)
                batch.give(own)
        except BaseException as error:
            for call in missing:
                call.error = None if call.batch else error
            raise

    def _read(self, batch: TableBatch, calls: Sequence[Call]) -> None:
        tables = list(self._numbers)
        members = zip(batch.native.firsts(), batch.native.keys(), strict=True)
        keys = {
            tables[calls[first].input[1]]: np.frombuffer(own, np.uint64)
            for first, own in members
        }
        if self._unknown != "zeros":
            self._check_ranges(calls, batch.native.highest())
        found = self.weights.view.look_up(
            keys, self._unknown != "initial", self.seconds_left()
        )
        for call in {x.rows: x for x in calls}.values():
            table = tables[call.input[1]]
            self._correct(call, keys[table].view(np.int64), found[table])
        parts = [found[table][0].reshape(-1) for table in keys]
        count = sum(map(len, parts))
        host = transfer.host_buffer(count, torch.float32, batch.device)
        np.concatenate(parts, out=host.numpy())
        batch.set_rows(host)

    def _check_ranges(self, calls: Sequence[Call], highest: list[int]) -> None:
        for call, key in zip(calls, highest, strict=True):
            size = self.weights.tables[self._names[call.rows]].size
            if size and key >= size:
                raise IndexError(
                    f"index {key - (key >> 63 << 64)} is out of range for "
                    f"{call.rows.name}, which has {size} rows; "
                    'unknown="zeros" accepts any id'
                )

    def _correct(self, call: Call, keys: Any, found: Found) -> None:
        """Applies the choice for unknown ids, and restores the padding row."""
        rows, is_stored = found
        padding = call.pooling[1]
        if is_stored is not None and self._unknown == "zeros":
            rows[~is_stored] = 0
        elif is_stored is not None and self._unknown == "error":
            if len(unknown := keys[~is_stored & (keys != padding)]):
                name = self._names[call.rows]
                raise KeyError(f"{name} has no row for id {unknown[0]}")
        if padding is not None:
            call.rows.overlay(torch.from_numpy(keys), torch.from_numpy(rows))


class Recorded(BaseException):
    """Ends a pass after its last lookup. The model must not catch it."""
