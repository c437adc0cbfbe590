"""Turns the reads of an embedding's own `forward` into lookups of its table.

`super().forward` reaches the table by itself. `F.embedding` and an index would
be operators on the weight, which cannot be prefetched, and whose gradient may
have the size of the table.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

import torch
from torch import Tensor, nn
from torch.overrides import TorchFunctionMode

from paramo.torch.table.weight import index_by_lookup


def with_lookups(forward: Callable[..., Any]) -> Any:
    """Takes the method of a subclass, and returns that of its table."""

    @functools.wraps(forward)
    def wrapped(module: nn.Module, *args: Any, **kwargs: Any) -> Any:
        with _Lookups(module):
            return forward(module, *args, **kwargs)

    return torch.compiler.disable(wrapped)


class _Lookups(TorchFunctionMode):
    """Sees the functions that one call of `forward` uses, on its thread."""

    def __init__(self, module: Any) -> None:
        super().__init__()
        self._module = module
        self._weight = module.weight

    def __torch_function__(
        self, func: Any, types: Any, args: Any = (), kwargs: Any = None
    ) -> Any:
        kwargs = kwargs or {}
        rows = None
        if func is nn.functional.embedding and args[1] is self._weight:
            rows = self._embed(args[0], **kwargs)
        elif func is Tensor.__getitem__ and args[0] is self._weight:
            rows = index_by_lookup(self._weight, args[1], self._embed)
        return func(*args, **kwargs) if rows is None else rows

    def _embed(
        self, ids: Tensor, padding_idx: int | None = None, **options: Any
    ) -> Any:
        """Returns None for the options of `F.embedding` that a table lacks."""
        if options.get("max_norm") is not None:
            return None
        if options.get("scale_grad_by_freq"):
            return None
        if padding_idx is not None and padding_idx < 0:
            padding_idx += len(self._weight)
        return self._module._embed(ids, padding_idx)
