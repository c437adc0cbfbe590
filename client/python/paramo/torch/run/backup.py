"""Undoes an update of the dense layers that a worker holds."""

from __future__ import annotations

from typing import Any

import torch
from torch import Tensor
from torch.optim import Optimizer

from paramo.torch import private
from paramo.torch.table.rows import by_handle
from paramo.torch.tensor import foreach, sharded

# The limit for parameters and moments. A larger copy might not fit on a device.
BYTES_MAX = 256 << 20


class Backup:
    """Copies an optimizer's parameters, moments and options before a step."""

    def __init__(self, optimizer: Optimizer) -> None:
        self._optimizer = optimizer
        self._tensors: list[Tensor] = []
        self._copies: list[Tensor] | None = None
        self._versions: list[int] = []
        self._state: dict[Tensor, dict[str, Any]] = {}
        self._options: list[dict[str, Any]] = []

    @torch.no_grad()
    def fits(self) -> bool:
        """Whether `restore` can undo the next update."""
        return sum(x.nbytes for x in self._list()[1]) <= BYTES_MAX

    @torch.no_grad()
    def take(self) -> None:
        groups = self._optimizer.param_groups
        state = self._optimizer.state
        self._options = [dict(group) for group in groups]
        dense, tensors = self._list()
        self._state = {
            p: {
                key: list(value) if isinstance(value, list) else value
                for key, value in state.get(p, {}).items()
            }
            for p in dense
        }
        self._tensors = tensors
        self._versions = list(map(private.version, tensors))
        if sum(x.nbytes for x in tensors) > BYTES_MAX:
            self._copies = None
        elif self._copies and _layout(self._copies) == _layout(tensors):
            private.foreach_copy(self._copies, tensors)
        else:
            self._copies = foreach.clone(tensors)

    @torch.no_grad()
    def restore(self) -> bool:
        """Returns False if the state has changed and was too large to copy."""
        tensors = self._tensors
        optimizer = self._optimizer
        if self._copies is not None:
            for tensor, copy in zip(tensors, self._copies, strict=True):
                tensor.copy_(copy)
        elif self._versions != list(map(private.version, tensors)):
            return False
        for parameter, own in self._state.items():
            optimizer.state.pop(parameter, None)
            if own:
                optimizer.state[parameter] = own
        groups = optimizer.param_groups
        for group, options in zip(groups, self._options, strict=False):
            group.update(options)
        return True

    def release(self) -> None:
        """Leaves a device's memory to the next forward pass."""
        if self._copies and not all(x.is_cpu for x in self._copies):
            self._copies = None

    def _list(self) -> tuple[list[Tensor], list[Tensor]]:
        """Returns the parameters, and the memory of them and their moments."""
        groups = self._optimizer.param_groups
        state = self._optimizer.state
        own = (p for x in groups for p in x["params"] if id(p) not in by_handle)
        dense = [p for p in own if p.requires_grad or p.grad is not None]
        values = (x for p in dense for x in state.get(p, {}).values())
        tensors = [*dense, *filter(torch.is_tensor, values)]
        strided = (x for x in tensors if x.layout == torch.strided)
        return dense, list(map(sharded.local_part, strided))


def _layout(tensors: list[Tensor]) -> list[Any]:
    return [(x.shape, x.dtype, x.device) for x in tensors]
