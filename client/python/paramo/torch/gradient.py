"""Accumulates row gradients where PyTorch's utilities can see them."""

from collections.abc import Callable, Sequence
from typing import Any, cast

import torch
from torch import Tensor

from paramo.torch.placeholder import Placeholder, unchecked

Sparse = tuple[Tensor, Tensor]  # distinct keys [n] and rows [n, dim]


def summed(parts: Sequence[Sparse]) -> Sparse:
    keys, inverse = torch.cat([keys.cpu() for keys, _ in parts]).unique(
        return_inverse=True)
    rows = torch.cat([rows.to(parts[0][1].device) for _, rows in parts])
    total = rows.new_zeros(len(keys), rows.shape[1])
    return keys, total.index_add_(0, inverse.to(rows.device), rows)


class Fingerprint:
    """Reveals a change to a gradient after the backward pass.

    It samples the values, because writes through `data` keep the version.
    Only a worker with peers needs that, which `wanted` tells.
    """

    def __init__(self, wanted: Callable[[], Any]) -> None:
        self._wanted = wanted
        self._recorded: tuple[int, bytes] | None = None

    def record(self, grad: Tensor | None) -> None:
        if grad is not None:
            self._recorded = _sample(grad) if self._wanted() else None

    def differs(self, grad: Tensor | None) -> bool:
        return (grad is not None and self._recorded is not None
                and _sample(grad) != self._recorded and bool(grad.any()))


def _sample(grad: Tensor) -> tuple[int, bytes]:
    values = grad._values() if grad.is_sparse else grad
    step = values.numel() // 256 | 1
    if values.is_cpu and values.dtype is torch.float32:
        sample = values.numpy(force=True).reshape(-1)[::step]
    else:
        sample = values.reshape(-1)[::step].float().numpy(force=True)
    return grad._version, sample.tobytes()


class RowGradient:
    """A table's gradient, stored as the `grad` of a placeholder parameter.

    The `grad` has a row per used key, so that clipping, unscaling, freezing
    and `zero_grad` work unchanged.
    """

    def __init__(self, count: int | None, dim: int,
                 has_peers: Callable[[], Any]) -> None:
        self.handle = Placeholder(torch.zeros(1, 1, dtype=torch.float32))
        self.handle.table_shape = torch.empty((count, dim) if count else (1, 1),
                                              device="meta")
        self._fingerprint = Fingerprint(has_peers)
        self._sent: Tensor | None = None

    def take_over(self, weight: Tensor) -> None:
        """Makes `weight` the placeholder, so that references stay valid."""
        grad, weight.grad = weight.grad, None
        weight.data = self.handle.data
        vars(weight).update(vars(self.handle))
        weight.__class__ = Placeholder
        self.handle = cast(Placeholder, weight)
        if grad is not None:
            grad = (grad if grad.is_sparse else grad.to_sparse(1)).coalesce()
            self.set((grad.indices()[0], grad.values()))

    def trains(self) -> bool:
        with unchecked():
            return self.handle.requires_grad

    def get(self) -> Sparse | None:
        with unchecked():
            grad: Any = self.handle.grad
        if grad is self._sent or not hasattr(grad, "row_keys"):
            return None
        return grad.row_keys, grad

    def mark_sent(self) -> None:
        """Keeps `grad` readable, but excludes it from later steps."""
        self._sent = held[1] if (held := self.get()) else self._sent

    def set(self, value: Sparse | None) -> None:
        with unchecked():
            if value is not None and value[0].numel():
                self.handle.set_grad(*value)
                self._fingerprint.record(self.handle.grad)
            else:
                self.handle.grad = None

    def add(self, keys: Tensor, rows: Tensor) -> None:
        held = self.get()
        # zero_grad(set_to_none=False) leaves zeros, whose keys are dropped.
        self.set(summed([held, (keys, rows)]) if held and held[1].any()
                 else (keys, rows))

    def modified(self) -> bool:
        """Whether the gradient was changed after the backward pass."""
        held = self.get()
        return held is not None and self._fingerprint.differs(held[1])

    def set_mean(self, values: Sequence[Sparse | None],
                 weights: Sequence[int]) -> None:
        parts = [(value[0], value[1] * (weights[rank] / sum(weights)))
                 for rank, value in enumerate(values) if value]
        self.set(summed(parts) if parts else None)
