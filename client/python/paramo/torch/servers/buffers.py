"""Remembers a model's buffers as they were at its last step or checkpoint."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import torch
from torch import Tensor

from paramo.model_state import is_running_statistic
from paramo.torch import private
from paramo.torch.model.parts import Parts
from paramo.torch.model.statistics import is_large


class SteppedBuffers:
    """Copies the small buffers that training has changed.

    A large buffer, or one that first changes after the last step, therefore
    keeps the changes since that step.
    """

    def __init__(self, parts: Parts) -> None:
        self._parts = parts
        self._marks = {name: _mark(x) for name, x in self._buffers()}
        self._copies: dict[str, Tensor] = {}
        self._large: dict[str, tuple[int, int]] = {}  # their marks

    def remember(self) -> None:
        # A list is copied in one operation only if its types are equal.
        lists: dict[object, list[tuple[Tensor, Tensor]]] = {}
        for name, buffer in self._buffers():
            mark = _mark(buffer)
            if is_large(name, buffer):
                self._copies.pop(name, None)  # it may have grown
                self._large[name] = mark
                continue
            copy = self._copies.get(name)
            # The kernels of BatchNorm do not raise the version of statistics.
            if mark != self._marks.get(name) or is_running_statistic(name):
                if copy is None or _form(copy) != _form(buffer):
                    copy = self._copies[name] = torch.empty_like(buffer)
                self._marks[name] = mark
                pairs = lists.setdefault((copy.dtype, copy.device), [])
                pairs.append((copy, buffer.detach()))
        for pairs in lists.values():
            private.foreach_copy(*map(list, zip(*pairs, strict=True)))

    def others(self) -> list[Tensor]:
        """Returns the dense tensors whose values of that time it lacks."""
        known = self._copies.keys() | {
            k for k, x in self._buffers() if self._large.get(k) == _mark(x)
        }
        return [x for k, x in self._parts.dense() if k not in known]

    @contextlib.contextmanager
    def at_last_step(self) -> Iterator[None]:
        """Gives the model those values within the block."""
        own = [(k, x, x.data) for k, x in self._buffers() if k in self._copies]
        try:
            for name, buffer, _ in own:
                buffer.data = self._copies[name].to(buffer)
            yield
        finally:
            for _, buffer, data in own:
                buffer.data = data

    def _buffers(self) -> Iterator[tuple[str, Tensor]]:
        for name in self._parts.buffers:
            x = self._parts.tensors.get(name)
            is_plain = type(x) is Tensor and x.layout == torch.strided
            if x is not None and is_plain and not (x.is_meta or x.is_quantized):
                yield name, x


def _mark(buffer: Tensor) -> tuple[int, int]:
    return buffer.data_ptr(), private.version(buffer)


def _form(buffer: Tensor) -> object:
    return buffer.shape, buffer.dtype, buffer.device
