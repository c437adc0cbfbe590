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
        self._ready: dict[int, Tensor] = {}
        self._calls = 0

    def take(self, output: Output) -> Tensor:
        bags, index = output.bags, self._calls
        if not index:
            self._own = self._sizes.setdefault(bags.rows, [])
        self._calls += 1
        shape = *bags.shape, bags.rows.dim
        own, size = self._own, math.prod(shape)
        if index == len(own):
            own.append(size)
        # The sizes of sequences vary, so a buffer may be somewhat too large.
        if not size <= (old := own[index]) <= 2 * size:
            for later in range(index, len(own)):
                if own[later] == old:  # the size of the batch has changed
                    own[later] = size
                    self._ready.pop(later, None)
        if index not in self._ready:
            lacking = [
                x for x in range(index, len(own)) if x not in self._ready
            ]
            buffers = _prepare([own[x] for x in lacking], output)
            self._ready.update(zip(lacking, buffers, strict=True))
        return self._ready.pop(index).resize_(shape)

    def end_group(self) -> None:
        if self._calls:
            del self._own[self._calls :]
        self._ready, self._calls = {}, 0


def kind(output: Output) -> tuple[Any, ...]:
    """Outputs of one kind can use each other's buffers."""
    is_inference = torch.is_inference_mode_enabled()
    return output.bags.device, output.dtype, output.stream, is_inference


def _prepare(sizes: list[int], like: Output) -> list[Tensor]:
    options: Any = {"dtype": like.dtype, "device": like.bags.device}
    source = torch.full((sum(sizes),), math.nan, **options)
    if len(sizes) == 1:
        return [source]
    buffers = [torch.empty(size, **options) for size in sizes]
    torch.split_with_sizes_copy(source, sizes, out=buffers)
    return buffers
