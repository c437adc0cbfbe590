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
from paramo.torch.serving.dense import Loaded
from paramo.torch.serving.lookup import Lookup, Pooling
from paramo.torch.serving.source import Found
from paramo.torch.tensor import raw_access, transfer
from paramo.torch.tensor.deferred import Deferred, Joinable

# Bounds the memory of outputs that a long `pin` never uses.
_WAITING_MAX = 1024
# Up to this many ids of a table are sent with their repeats, because sorting
# them costs more than the repeated rows do.
_REPEATED_IDS_MAX = 4096


class _Output(Joinable):
    """Fills a deferred tensor at its first use; `cat` avoids that copy.

    Attributes:
        buffer: None once it is filled.
        result: the pooled rows, or why they never arrive.
    """

    def __init__(
        self, request: Request, lookup: Lookup, buffer: Tensor
    ) -> None:
        self._request: Any = request
        self._lock = request.lock
        self.lookup = lookup
        self.buffer: Any = buffer
        self.result: Any = None

    def __call__(self) -> None:
        with self._lock:
            rows = self._wait()  # which fills the buffers on devices
            if self.buffer is not None:
                self.fill(torch.from_numpy(rows))

    def write_all(
        self, waits: Sequence[Any], matrix: Any, bounds: list[tuple[int, int]]
    ) -> None:
        for output, (start, end) in zip(waits, bounds, strict=True):
            with output._lock:
                rows = output._wait()
            matrix[:, start:end] = rows.reshape(-1, end - start)

    def fill(self, rows: Tensor) -> None:
        raw_access.allow([self.buffer])
        with torch.inference_mode():  # allows either kind of buffer
            self.buffer.data.copy_(rows)
        self.buffer = self._request = None

    def _wait(self) -> Any:
        if self.result is None:
            self._request.flush()
        if isinstance(self.result, BaseException):
            raise self.result
        return self.result


class Request:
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
        self.lock = threading.RLock()  # another thread may use an output
        self._waiting: list[_Output] = []
        self._unfilled: list[weakref.ref[_Output]] = []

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
        how: Pooling,
        ids: Tensor,
        offsets: Tensor | None,
        weights: Tensor | None,
    ) -> Tensor:
        output: Tensor
        learns_weights = weights is not None and weights.requires_grad
        if learns_weights or not private.IS_TESTED:
            offsets = None if offsets is None else offsets.cpu()
            weights = None if weights is None else weights.cpu()
            lookup = Lookup(how, ids.cpu(), offsets, weights)
            pooled = torch.as_tensor(self._read([lookup])[0])
            output = pooled.to(ids.device, how.dtype, copy=True)
        else:
            lookup = Lookup(how, ids, offsets, weights)
            buffer = raw_access.unfilled(lookup.shape, how.dtype, ids.device)
            waiting = _Output(self, lookup, buffer)
            output = Deferred.over(buffer, waiting)
            with self.lock:
                self._waiting.append(waiting)
                if len(self._waiting) >= _WAITING_MAX:
                    self.flush()
        if self.outputs is not None:
            self.outputs.append((how.name, output))
            if len(self.outputs) == self.outputs_max:
                raise Recorded
        return output

    def flush(self) -> None:
        """Reads all rows, with one call and one copy each way per device."""
        with self.lock:
            outputs = self._waiting
            self._waiting = []
            if not outputs:
                return
            try:
                remote = [x for x in outputs if x.lookup.on_device]
                _download([x.lookup for x in remote])
                results = self._read([x.lookup for x in outputs])
                for output, result in zip(outputs, results, strict=True):
                    output.result = result
                _upload(remote)
            except BaseException as error:
                for output in outputs:
                    output.result = error
                raise
            held = (ref() for ref in self._unfilled)
            left = [x for x in held if x is not None and x.buffer is not None]
            self._unfilled = list(map(weakref.ref, [*left, *outputs]))

    def complete(self) -> None:
        """Fills the outputs that the program still holds."""
        self.flush()
        for ref in self._unfilled:
            if output := ref():
                output()

    def close(self) -> None:
        self.is_open = False
        self.thread = None

    def _read(self, lookups: Sequence[Lookup]) -> list[Any]:
        bound = self.weights.tables
        tables = [bound[x.how.name].table.name for x in lookups]
        ids = [x.ids.ravel() for x in lookups]
        self._check_ranges(lookups, ids)
        keys = dict(zip(tables, ids, strict=True))
        shared: dict[str, list[Any]] = {}
        for lookup, table, own in zip(lookups, tables, ids, strict=True):
            if (
                len(keys) < len(tables)
                and tables.count(table) > 1
                or len(own) > _REPEATED_IDS_MAX
                or lookup.how.padding_idx is not None
            ):
                shared.setdefault(table, []).append(own)
        distinct = {k: np.unique(np.concatenate(x)) for k, x in shared.items()}
        keys |= distinct
        found = self.weights.view.look_up(
            {table: x.view(np.uint64) for table, x in keys.items()},
            self._unknown != "initial",
            self.seconds_left(),
        )
        return [
            x.pool(distinct.get(k), self._rows(x.how, keys[k], found[k]))
            for x, k in zip(lookups, tables, strict=True)
        ]

    def _check_ranges(self, lookups: Sequence[Lookup], ids: list[Any]) -> None:
        if self._unknown == "zeros":
            return
        sizes = [self.weights.tables[x.how.name].size for x in lookups]
        last = np.array([x - 1 if x else 2**64 - 1 for x in sizes], np.uint64)
        limits = last.repeat([len(x) for x in ids])
        if not (np.concatenate(ids).view(np.uint64) > limits).any():
            return
        for lookup, own, size in zip(lookups, ids, sizes, strict=True):
            if size and len(outside := own[own.view(np.uint64) >= size]):
                raise IndexError(
                    f"index {outside[0]} is out of range for "
                    f"{lookup.how.rows.name}, which has {size} rows; "
                    'unknown="zeros" accepts any id'
                )

    def _rows(self, how: Pooling, keys: Any, found: Found) -> Any:
        """Applies the choice for unknown ids, and restores the padding row."""
        rows, is_stored = found
        if is_stored is not None and self._unknown == "zeros":
            rows[~is_stored] = 0
        elif is_stored is not None and self._unknown == "error":
            if len(unknown := keys[~is_stored & (keys != how.padding_idx)]):
                raise KeyError(f"{how.name} has no row for id {unknown[0]}")
        if how.padding_idx is not None:
            how.rows.overlay(torch.from_numpy(keys), torch.from_numpy(rows))
        return rows


class Recorded(BaseException):
    """Ends a pass after its last lookup. The model must not catch it."""


def _download(lookups: Sequence[Lookup]) -> None:
    tensors = [x for y in lookups for x in y.on_device if x is not None]
    on_host = iter(transfer.download_all(tensors))
    for lookup in lookups:
        given: Any = [
            x if x is None else next(on_host) for x in lookup.on_device
        ]
        lookup.take(*given)


def _upload(outputs: Sequence[_Output]) -> None:
    pooled = [torch.from_numpy(x.result) for x in outputs]
    moved = transfer.upload_like(pooled, [x.buffer for x in outputs])
    for output, rows in zip(outputs, moved, strict=True):
        output.fill(rows)
