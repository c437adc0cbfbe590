"""The lookups of one forward pass, which share calls and a deadline."""

from __future__ import annotations

import functools
import threading
import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn

from paramo.errors import DeadlineExceeded
from paramo.torch.serving.binding import Weights
from paramo.torch.serving.source import Found, refusal
from paramo.torch.table.rows import Rows
from paramo.torch.tensor import raw_access, transfer
from paramo.torch.tensor.deferred import Deferred

# Bounds the memory of outputs that a long `pin` never uses.
_WAITING_MAX = 1024
# NumPy pools a small batch in less time than a call of `embedding_bag` takes.
_NUMPY_IDS_MAX = 1024


@dataclass
class Lookup:
    """One call of a table module. Without a `mode`, each id gives a row.

    Attributes:
        name: of the weight in the attached module.
        inputs: "input", and any other tensors that `embedding_bag` takes.
    """

    name: str
    rows: Rows
    inputs: dict[str, Tensor]
    mode: str | None
    padding_idx: int | None
    include_last_offset: bool
    dtype: torch.dtype
    error: BaseException | None = None

    def output_shape(self) -> tuple[int, ...]:
        shape = self.inputs["input"].shape
        if (offsets := self.inputs.get("offsets")) is not None:
            return offsets.numel() - self.include_last_offset, self.rows.dim
        return *(shape[:1] if self.mode else shape), self.rows.dim

    def pool(self, inputs: dict[str, Tensor], keys: Any, rows: Any) -> Tensor:
        """Returns float32 for CPU inputs and the rows of ascending `keys`."""
        places = np.asarray(keys.searchsorted(inputs["input"].numpy()))
        if self.dtype is not torch.float32:
            rows = torch.from_numpy(rows).to(self.dtype).float().numpy()
        if self.mode is None:
            return torch.from_numpy(rows.take(places, 0))
        if self.output_shape()[0] == 0:  # PyTorch would crash if there are ids
            return torch.zeros(self.output_shape(), dtype=torch.float32)
        pads = self.padding_idx is not None and self.padding_idx in keys
        is_plain = places.ndim == 2 and len(inputs) == 1 and not pads
        if is_plain and 0 < places.size <= _NUMPY_IDS_MAX:
            reduce = np.maximum.reduce if self.mode == "max" else np.add.reduce
            pooled = reduce(rows.take(places.T, 0))
            if self.mode == "mean":
                pooled /= places.shape[1]
            return torch.from_numpy(pooled)
        options: dict[str, Any] = {**inputs, "input": torch.from_numpy(places)}
        if "offsets" in inputs and (inputs["offsets"].diff() < 0).any():
            raise refusal(
                "the offsets of the bags do not ascend",
                "pass the start of each bag in the input",
            )
        if "per_sample_weights" in inputs:
            options["per_sample_weights"] = inputs["per_sample_weights"].float()
        if pads:
            options["padding_idx"] = int(keys.searchsorted(self.padding_idx))
        return nn.functional.embedding_bag(
            weight=torch.from_numpy(rows),
            mode=self.mode,
            include_last_offset=self.include_last_offset,
            **options,
        )


class Request:
    """Collects lookups until an output is used. Requests share no state.

    Attributes:
        outputs: if it is a list, it gets the name and output of each lookup.
        outputs_max: that many outputs end the pass with `Recorded`.
    """

    def __init__(
        self, weights: Weights, unknown: str, end: float | None
    ) -> None:
        self.weights, self._unknown, self.end = weights, unknown, end
        self.is_open = True
        self.outputs: list[tuple[str, Tensor]] | None = None
        self.outputs_max: int | None = None
        self._lock = threading.RLock()  # another thread may use an output
        self._waiting: list[tuple[Lookup, Tensor]] = []

    def seconds_left(self) -> float | None:
        left = None if self.end is None else self.end - time.monotonic()
        if left is not None and left <= 0:
            raise DeadlineExceeded(
                "the deadline of this forward pass has passed",
                action="look up rows",
            )
        return left

    def look_up(self, lookup: Lookup) -> Tensor:
        inputs, device = lookup.inputs, lookup.inputs["input"].device
        if any(x.requires_grad for x in inputs.values()):
            on_host = {name: x.cpu() for name, x in inputs.items()}
            output = self._read([lookup], [on_host])[0].to(device, lookup.dtype)
        else:
            buffer = torch.full(
                lookup.output_shape(), np.nan, dtype=lookup.dtype, device=device
            )
            raw_access.forbid(buffer)
            output = Deferred.over(
                buffer, functools.partial(self._wait, lookup)
            )
            with self._lock:
                self._waiting.append((lookup, buffer))
                if len(self._waiting) >= _WAITING_MAX:
                    self.flush()
        if self.outputs is not None:
            self.outputs.append((lookup.name, output))
            if len(self.outputs) == self.outputs_max:
                raise Recorded
        return output

    def flush(self) -> None:
        """Fills all outputs, with one call and one copy each way per device."""
        with self._lock:
            if not self._waiting:
                return
            lookups, buffers = zip(*self._waiting, strict=True)
            self._waiting = []
            try:
                pooled = self._read(lookups, _download(lookups))
                for buffer in buffers:
                    raw_access.allow(buffer)
                outputs = transfer.upload_like(pooled, buffers)
                with torch.inference_mode():  # allows either kind of buffer
                    for buffer, output in zip(buffers, outputs, strict=True):
                        buffer.data.copy_(output)
            except BaseException as error:
                for lookup in lookups:
                    lookup.error = error
                raise

    def _wait(self, lookup: Lookup) -> None:
        with self._lock:
            if any(x is lookup for x, _ in self._waiting):
                self.flush()
        if lookup.error is not None:
            raise lookup.error

    def _read(
        self, lookups: Sequence[Lookup], inputs: Sequence[dict[str, Tensor]]
    ) -> list[Tensor]:
        tables = [self.weights.tables[x.name].table.name for x in lookups]
        ids: dict[str, list[Any]] = {table: [] for table in tables}
        for lookup, table, given in zip(lookups, tables, inputs, strict=True):
            ids[table].append(given["input"].numpy().ravel())
            self._check_range(lookup, ids[table][-1])
        keys = {table: np.unique(np.concatenate(x)) for table, x in ids.items()}
        found = self.weights.view.look_up(
            {table: x.view(np.uint64) for table, x in keys.items()},
            self._unknown != "initial",
            self.seconds_left(),
        )
        return [
            x.pool(given, keys[table], self._rows(x, keys[table], found[table]))
            for x, table, given in zip(lookups, tables, inputs, strict=True)
        ]

    def _check_range(self, lookup: Lookup, ids: Any) -> None:
        count = self.weights.tables[lookup.name].size
        if not count or self._unknown == "zeros":
            return
        if len(outside := ids[ids.view(np.uint64) >= count]):
            raise IndexError(
                f"index {outside[0]} is out of range for {lookup.rows.name}, "
                f'which has {count} rows; unknown="zeros" accepts any id'
            )

    def _rows(self, lookup: Lookup, keys: Any, found: Found) -> Any:
        """Applies the choice for unknown ids, and restores the padding row."""
        rows, is_stored = found
        if is_stored is not None and self._unknown == "zeros":
            rows[~is_stored] = 0
        elif is_stored is not None and self._unknown == "error":
            if len(unknown := keys[~is_stored & (keys != lookup.padding_idx)]):
                raise KeyError(f"{lookup.name} has no row for id {unknown[0]}")
        if lookup.padding_idx is not None:
            lookup.rows.overlay(torch.from_numpy(keys), torch.from_numpy(rows))
        return rows


class Recorded(BaseException):
    """Ends a pass after its last lookup. The model must not catch it."""


def _download(lookups: Sequence[Lookup]) -> list[dict[str, Tensor]]:
    tensors = [x for lookup in lookups for x in lookup.inputs.values()]
    on_host = iter(transfer.download_all(tensors))
    return [{name: next(on_host) for name in x.inputs} for x in lookups]
