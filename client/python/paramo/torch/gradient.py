"""Accumulates row gradients where PyTorch's utilities can see them."""

from collections.abc import Sequence

import torch
from torch import Tensor

from paramo.torch.placeholder import Placeholder

Sparse = tuple[Tensor, Tensor]  # distinct keys [n] and rows [n, dim]


def summed(parts: Sequence[Sparse]) -> Sparse:
    keys, inverse = torch.cat([keys.cpu() for keys, _ in parts]).unique(
        return_inverse=True)
    rows = torch.cat([rows.to(parts[0][1].device) for _, rows in parts])
    total = rows.new_zeros(len(keys), rows.shape[1])
    return keys, total.index_add_(0, inverse.to(rows.device), rows)


class RowGradient:
    """A table's gradient, stored as the `grad` of a placeholder parameter.

    The placeholder is a single zero, and its `grad` has a row per used key.
    Clipping, unscaling, freezing and `zero_grad` therefore work unchanged.
    """

    def __init__(self) -> None:
        self.handle = Placeholder(torch.zeros(1, 1, dtype=torch.float32))
        self._value: Sparse | None = None
        self._version = 0

    def get(self) -> Sparse | None:
        if self._value is not None and self.handle.grad is not self._value[1]:
            self._value = None
        return self._value

    def set(self, value: Sparse | None) -> None:
        self.handle.grad = self._value = None
        if value is not None and len(value[0]):
            grad = self.handle.grad = torch.zeros_like(self.handle)
            grad.data = value[1].to(grad.device)  # skips the shape check
            self._value, self._version = (value[0], grad), grad._version

    def add(self, keys: Tensor, rows: Tensor) -> None:
        held = self.get()
        # zero_grad(set_to_none=False) leaves zeros, whose keys are dropped.
        self.set(summed([held, (keys, rows)]) if held and held[1].any()
                 else (keys, rows))

    def modified(self) -> bool:
        """Whether the gradient was changed after the backward pass."""
        held = self.get()
        return bool(held and held[1]._version != self._version
                    and held[1].any())

    def set_mean(self, values: Sequence[Sparse | None],
                 weights: Sequence[int]) -> None:
        parts = [(value[0], value[1] * (weights[rank] / sum(weights)))
                 for rank, value in enumerate(values) if value]
        self.set(summed(parts) if parts else None)
