"""The table batch of a device for which Paramo has no kernels."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
import torch
from torch import Tensor
from torch.nn import functional

from paramo.torch.batch.call import Call, partition
from paramo.torch.batch.cpu import CpuBatch, uses
from paramo.torch.batch.table_batch import rounded
from paramo.torch.tensor import transfer


class OperatorBatch(CpuBatch):
    """Plans on the host, and computes with a few of PyTorch's operators."""

    _host_rows: Tensor

    def set_rows(self, host: Tensor) -> None:
        self._host_rows = host
        super().set_rows(host)

    def _pool(
        self, calls: Sequence[Call], rows: Tensor, outputs: Sequence[Tensor]
    ) -> None:
        kinds = [(x.rows.dim, x.pooling[0], x.is_weighted) for x in calls]
        for indices in partition(kinds):
            own = [calls[i] for i in indices]
            dim, mode, is_weighted = kinds[indices[0]]
            if mode == "max":
                host = rounded(self._host_rows, own[0].dtype)
                self._find_maxima(own, host.numpy())
            matrix, ids, offsets, _, weights = self._arguments(own, rows)
            if not len(ids):
                pooled = rows.new_zeros(len(offsets) - 1, dim)
            elif mode is None:
                pooled = functional.embedding(ids, matrix)
            else:
                pooled = _bags(
                    ids, matrix, offsets, mode, weights if is_weighted else None
                )
            if not len(pooled):  # CUDA's kernel divides by this length
                continue
            targets = [outputs[i].data.view(-1, dim) for i in indices]
            sizes = [x.shape[0] for x in targets]
            with torch.inference_mode(any(map(Tensor.is_inference, targets))):
                torch.split_with_sizes_copy(pooled, sizes, out=targets)

    def _sum(
        self,
        calls: Sequence[Call],
        indices: list[int],
        grads: Sequence[Tensor],
        count: int,
    ) -> Tensor:
        """A key's sum is a bag of the outputs' gradients. Unlike `index_add_`,
        these operators add in a fixed order."""
        dim = calls[0].rows.dim
        joined = _join(grads, dim)
        bags, offsets, sources, targets, scales = self._upload(
            self.native.sum_arguments([x.host for x in calls], indices)
        )
        if len(bags):
            sums = _bags(bags, joined, offsets, "sum", scales)
        else:
            sums = joined.new_zeros(count, dim)
        if len(sources):  # the elements that have given a maximum
            terms = joined.view(-1).index_select(0, sources)
            sums.view(-1).index_put_((targets,), terms, accumulate=True)
        return sums

    def _weight_gradients(
        self,
        calls: Sequence[Call],
        rows: Tensor,
        grads: Sequence[Tensor],
        flat: Tensor,
        parts: Sequence[Tensor],
    ) -> None:
        matrix, ids, offsets, places, _ = self._arguments(calls, rows)
        if len(ids):
            bags = torch.repeat_interleave(offsets.diff(), output_size=len(ids))
            terms = _join(grads, matrix.shape[1]).index_select(0, bags)
            products = terms * matrix.index_select(0, ids)
            flat.index_copy_(0, places, products.sum(1))

    def _arguments(self, calls: Sequence[Call], rows: Tensor) -> list[Tensor]:
        """Returns a matrix of rows, and the arrays of `pool_arguments`."""
        # An `Embedding` returns its padding row, which only gets no gradient.
        keeps_padding = calls[0].pooling[0] is None
        start, end, *arrays = self.native.pool_arguments(
            *uses(calls), keeps_padding
        )
        matrix = rows[start:end].view(-1, calls[0].rows.dim)
        return [matrix, *self._upload(arrays)]

    def _upload(self, arrays: Sequence[bytearray]) -> list[Tensor]:
        """Takes int64 arrays and then one of float32, and makes one copy."""
        sizes = list(map(len, arrays))
        host = transfer.host_buffer(sum(sizes), torch.uint8, self.device)
        parts = [np.frombuffer(x, np.uint8) for x in arrays]
        np.concatenate(parts, out=host.numpy())
        *integers, floats = transfer.upload(host, self.device).split(sizes)
        views = [x.view(torch.int64) for x in integers]
        return [*views, floats.view(torch.float32)]


def _bags(
    ids: Tensor,
    matrix: Tensor,
    offsets: Tensor,
    mode: str,
    weights: Tensor | None,
) -> Tensor:
    return functional.embedding_bag(
        ids,
        matrix,
        offsets,
        mode=mode,
        per_sample_weights=weights,
        include_last_offset=True,
    )


@torch.no_grad()
def _join(grads: Sequence[Tensor], dim: int) -> Tensor:
    """Returns contiguous float32 [outputs of all calls, dim]."""
    if len({x.shape[1:] for x in grads}) > 1 or grads[0].ndim < 2:
        grads = [x.reshape(-1, dim) for x in grads]  # this may copy each part
    return torch.cat(list(grads)).reshape(-1, dim).float().contiguous()
