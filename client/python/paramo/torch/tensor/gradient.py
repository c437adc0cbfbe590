"""Accumulates row gradients where PyTorch's utilities can see them."""

from collections.abc import Sequence

import torch
from torch import Tensor

from paramo.torch.tensor.weight import TableRows, TableWeight, summed

Sparse = tuple[Tensor, Tensor]  # distinct keys [n] and rows [n, dim]


class RowGradient:
    """A table's gradient, stored as the `grad` of its weight.

    Clipping, unscaling, freezing and `zero_grad` therefore work unchanged.
    """

    def __init__(self, source: TableRows) -> None:
        self.handle: TableWeight = TableWeight.of(
            source, torch.float32, torch.device("cpu")).requires_grad_()

    def trains(self) -> bool:
        return self.handle.requires_grad

    def get(self) -> Sparse | None:
        held = self.handle.gradient()
        if held is None or held.is_sent:
            return None
        keys, rows = held.nonzero()
        return (keys, rows) if len(keys) else None

    def mark_sent(self) -> None:
        """Keeps `grad` readable, but excludes it from later steps."""
        if self.handle.held is not None:
            self.handle.held.is_sent = True

    def set(self, value: Sparse | None) -> None:
        if value is None:
            self.handle.clear_gradient()
        else:
            self.handle.gradient()  # drops what autograd has left
            self.handle.replace_gradient(value[0],
                                         value[1].to(self.handle.device))

    def add(self, keys: Tensor, rows: Tensor) -> None:
        self.handle.add_gradient(keys, rows)

    def modified(self) -> bool:
        """Whether the gradient was changed after the backward pass."""
        held = self.handle.gradient()
        return (held is not None and not held.is_sent and held.changed
                and bool(held.values.any()))

    def set_mean(self, values: Sequence[Sparse | None],
                 weights: Sequence[int]) -> None:
        parts = [(value[0], value[1] * (weights[rank] / sum(weights)))
                 for rank, value in enumerate(values) if value]
        self.set(summed(parts) if parts else None)
