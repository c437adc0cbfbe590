"""The table batch of the CPU, which the native module computes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np
import torch
from torch import Tensor

from paramo import _core
from paramo.torch.batch.call import Call, read_on_host
from paramo.torch.batch.table_batch import TableBatch
from paramo.torch.tensor import transfer


class CpuBatch(TableBatch):
    """Makes one native call for each phase, whatever the number of tables."""

    def plan(
        self, arrays: Sequence[Tensor | None], on_thread: bool, keep: int
    ) -> None:
        present = [i for i, x in enumerate(arrays) if x is not None]
        given: list[Any] = list(arrays)
        hosts = transfer.download_all([given[i] for i in present])
        for i, ids in zip(present, hosts, strict=True):
            given[i] = (ids if ids.dtype is torch.int64 else ids.long()).numpy()
        self._plan(given, on_thread, keep)

    def plan_calls(self, calls: Sequence[Call]) -> None:
        read_on_host(calls)
        self._plan([x.host for x in calls], on_thread=False, keep=0)

    def serve(self, calls: Sequence[Call]) -> list[int]:
        read_on_host(calls)
        valid = [x for x in calls if x.host]
        found = self.native.serve([x.host for x in valid])
        self._give(valid, found)
        return [i for i in found if i >= 0]

    def pool_columns(
        self, calls: Sequence[Call], matrix: Any, starts: list[int]
    ) -> None:
        """Writes float32 outputs to these columns of an array."""
        rows = self._rows_as(torch.float32).numpy()
        self._find_maxima(calls, rows)
        self.native.pool_columns(*uses(calls), rows, matrix, starts)

    def _plan(self, arrays: list[Any], on_thread: bool, keep: int) -> None:
        cluster, described, _ = self.inputs
        self.native = _core.CpuBatch(
            cluster, described, arrays, self._allocate, on_thread, keep
        )

    def _pool(
        self, calls: Sequence[Call], rows: Tensor, outputs: Sequence[Tensor]
    ) -> None:
        self._find_maxima(calls, array := rows.numpy())
        self.native.pool(*uses(calls), array, [x.numpy() for x in outputs])

    def _sum(
        self,
        calls: Sequence[Call],
        indices: list[int],
        grads: Sequence[Tensor],
        count: int,
    ) -> Tensor:
        sums = np.empty((count, calls[0].rows.dim), np.float32)
        hosts = [x.host for x in calls]
        self.native.sum_gradients(hosts, indices, _arrays(grads), sums)
        return torch.from_numpy(sums)

    def _weight_gradients(
        self,
        calls: Sequence[Call],
        rows: Tensor,
        grads: Sequence[Tensor],
        flat: Tensor,
        parts: Sequence[Tensor],
    ) -> None:
        self.native.find_weight_gradients(
            *uses(calls), rows.numpy(), _arrays(grads), _arrays(parts)
        )

    def _find_maxima(self, calls: Sequence[Call], rows: Any) -> None:
        """Notes in each call which ids will get the gradient of a maximum."""
        if own := [x for x in calls if x.pooling[0] == "max" and x.has_graph]:
            self.native.find_maxima(*uses(own), rows)


def uses(calls: Sequence[Call]) -> tuple[list[Any], list[int]]:
    """Returns the native arguments that name served calls."""
    return [x.host for x in calls], [x.index for x in calls]


def _arrays(tensors: Sequence[Tensor]) -> list[Any]:
    return [
        (x if x.dtype is torch.float32 else x.float()).numpy(force=True)
        for x in tensors
    ]
