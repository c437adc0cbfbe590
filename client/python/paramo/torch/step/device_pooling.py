"""Pools with PyTorch's operators, all calls of one kind at once."""

from __future__ import annotations

import math
from collections.abc import Sequence

import numpy as np
import torch
from torch import Tensor
from torch.nn import functional

from paramo import _core
from paramo.torch.step.calls import Call
from paramo.torch.tensor import transfer


class DeviceGroup:
    """Calls of one kind as one call of a matrix that has all their rows.

    The matrix ends with a row of zeros, which stands for each `padding_idx`.

    Attributes:
        plans, firsts: as `_core.CallGroup.layout` returns them.
    """

    def __init__(
        self, calls: Sequence[Call], for_gradients: bool = False
    ) -> None:
        self._calls = calls
        first = calls[0]
        self._device = first.device
        self._dtype = first.dtype
        self._dim = first.rows.dim
        self._mode = first.pooling[0]
        self._core = _core.CallGroup(
            [x.arguments for x in calls], for_gradients
        )
        self.plans, self.firsts, self._count = self._core.layout()
        self._has_padding = {x.pooling[1] for x in calls} != {None}

    def pool(self) -> Tensor:
        """Returns float32 [outputs of all calls, dim]."""
        # An `Embedding` returns its padding row, which only gets no gradient.
        pads = self._has_padding and self._mode is not None
        return self._pool(pads, *self._upload(pads, with_rows=True))

    def fill(self, outputs: Sequence[Tensor]) -> None:
        """Writes each call's output into its contiguous tensor."""
        pooled = self.pool()
        dim = self._dim
        if not len(pooled):
            return
        is_inference = any(map(Tensor.is_inference, outputs))
        with torch.inference_mode(is_inference):
            outs = [
                x.data if x.ndim == 2 else x.data.view(-1, dim) for x in outputs
            ]
            sizes = [x.shape[0] for x in outs]
            torch.split_with_sizes_copy(pooled.to(self._dtype), sizes, out=outs)

    def sum_gradients(self, grads: Sequence[Tensor]) -> Tensor:
        """Returns float32 [rows of all members, dim].

        It pools again, because the first time was below autograd. PyTorch's own
        backward pass is deterministic, which `index_add_` is not.
        """
        pads = self._has_padding
        rows, *arguments = self._upload(pads, with_rows=self._mode == "max")
        with torch.enable_grad():
            pooled = self._pool(pads, rows.requires_grad_(), *arguments)
            [sums] = torch.autograd.grad(pooled, rows, self._join(grads))
        return sums[: self._count]

    def weight_gradients(
        self, grads: Sequence[Tensor], like: Tensor
    ) -> list[Tensor]:
        """Returns those of each call's weights, with the type of `like`."""
        pads = self._has_padding
        calls = self._calls
        rows, ids, offsets, weights = self._upload(pads, with_rows=True)
        sums = weights
        if len(ids):
            with torch.enable_grad():
                # PyTorch 2.4 fails if only the weights require a gradient.
                rows = rows.requires_grad_()
                weights = weights.requires_grad_()
                pooled = self._pool(pads, rows, ids, offsets, weights)
                [sums] = torch.autograd.grad(pooled, weights, self._join(grads))
        sizes = [math.prod(x.ids_shape) for x in calls]
        if len(sums) < sum(sizes):  # some ids follow the end of their last bag
            zeros = sums.new_zeros(max(sizes))
            used = sums.split([x.arguments.used for x in calls])
            pairs = zip(used, sizes, strict=True)
            sums = torch.cat(
                [y for x, n in pairs for y in (x, zeros[len(x) : n])]
            )
        parts = zip(sums.to(like).split(sizes), calls, strict=True)
        return [part.view(call.ids_shape) for part, call in parts]

    def _join(self, grads: Sequence[Tensor]) -> Tensor:
        """Returns float32 [outputs of all calls, dim]."""
        with torch.no_grad():
            if len({x.shape[1:] for x in grads}) > 1 or grads[0].ndim < 2:
                # This may copy each part.
                grads = [x.reshape(-1, self._dim) for x in grads]
            return torch.cat(list(grads)).reshape(-1, self._dim).float()

    def _upload(self, pads: bool, with_rows: bool) -> list[Tensor]:
        """Returns the rows, indices, offsets and weights, after one upload.

        The rows go from the pull's buffer straight into pinned memory.
        """
        shape = self._count + 1, self._dim
        arguments = self._core.arguments(pads)
        sizes = [*map(len, arguments), 4 * math.prod(shape) * with_rows]
        host = transfer.host_buffer(sum(sizes), torch.uint8, self._device)
        *staged, staged_rows = [x.numpy() for x in host.split_with_sizes(sizes)]
        for part, data in zip(staged, arguments, strict=True):
            part[:] = np.frombuffer(data, np.uint8)
        if with_rows:
            self._core.copy_rows(staged_rows.view(np.float32))
        parts = transfer.upload(host, self._device).split_with_sizes(sizes)
        ids, offsets = [x.view(torch.int64) for x in parts[:2]]
        weights, rows = [x.view(torch.float32) for x in parts[2:]]
        if with_rows:
            rows = rows.view(shape).to(self._dtype).float()
        else:
            rows = torch.zeros(shape, dtype=torch.float32, device=self._device)
        return [rows.detach(), ids, offsets, weights.detach()]

    def _pool(
        self,
        pads: bool,
        rows: Tensor,
        ids: Tensor,
        offsets: Tensor,
        weights: Tensor,
    ) -> Tensor:
        if not len(ids):
            return rows[:0].sum(0).expand(len(offsets), -1)
        padding = self._count if pads else None
        if self._mode is None:
            return functional.embedding(ids, rows, padding)
        return functional.embedding_bag(
            ids,
            rows,
            offsets,
            mode=self._mode,
            per_sample_weights=weights if self._calls[0].is_weighted else None,
            padding_idx=padding,
        )
