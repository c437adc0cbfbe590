"""Fills the deferred outputs of a group of lookups on a device with NaN.

A model calls its tables one by one, and each output needs its memory at once.
So the first call prepares all the buffers that its group has needed before.
"""

from __future__ import annotations

import math
import weakref
from typing import Any

import torch
from torch import Tensor

from paramo.torch.step.output import Output
from paramo.torch.table.rows import Rows


class Blanks:
    """Serves the calls of one device, dtype, stream and inference mode.

    Each buffer is an allocation of its own, so an output that the program keeps
    holds no other output's memory.
    """

    def __init__(self) -> None:
        # The elements of each call's buffer, by the group's first table.
        self._sizes = weakref.WeakKeyDictionary[Rows, list[int]]()
        self._own: list[int] = []  # those of the current group
        self._ready: list[Tensor] = []
        self._calls = 0

    def take(self, output: Output) -> Tensor:
        bags, index = output.bags, self._calls
        if not index:
            self._own = self._sizes.setdefault(bags.rows, [])
            self._ready = _prepare(self._own, output)
        self._calls += 1
        shape = *bags.shape, bags.rows.dim
        size = math.prod(shape)
        # The sizes of sequences vary, so a buffer may be somewhat too large.
        if index < len(self._ready) and size <= self._own[index] <= 2 * size:
            return self._ready[index].resize_(shape)
        self._own[index : index + 1] = [size]
        return output.buffer().fill_(math.nan)

    def end_group(self) -> None:
        if self._calls:
            del self._own[self._calls :]
        self._ready, self._calls = [], 0


def kind(output: Output) -> tuple[Any, ...]:
    """Outputs of one kind can use each other's buffers."""
    is_inference = torch.is_inference_mode_enabled()
    return output.bags.device, output.dtype, output.stream, is_inference


def _prepare(sizes: list[int], like: Output) -> list[Tensor]:
    if len(sizes) < 2:
        return []
    options: Any = {"dtype": like.dtype, "device": like.bags.device}
    buffers = [torch.empty(size, **options) for size in sizes]
    source = torch.full((sum(sizes),), math.nan, **options)
    torch.split_with_sizes_copy(source, sizes, out=buffers)
    return buffers
