"""Notices changes to dense tensors from a few of their values."""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterable
from typing import Any

import torch
from torch import Tensor

from paramo.torch import private
from paramo.torch.tensor import transfer


def checksum(tensors: Iterable[Tensor]) -> int:
    """Returns a CRC of samples of all tensors, after one download at most."""
    return zlib.crc32(b"".join(_read([_sample(x) for x in tensors])))


class GradientWatch:
    """Reveals a change to a gradient after the backward pass.

    It samples the values, because writes through `data` keep the version.
    Only a worker with peers needs that, which `wanted` tells.
    """

    def __init__(self, wanted: Callable[[], Any]) -> None:
        # The hooks refer to neither this object nor a parameter, since the
        # garbage collector may not see a cycle through a hook.
        recorded: dict[int, tuple[int, Any]] = {}

        def record(parameter: Tensor) -> None:
            if not wanted():
                recorded.clear()
            elif (grad := parameter.grad) is not None:
                recorded[id(parameter)] = private.version(grad), _sample(grad)

        self._recorded, self._record = recorded, record
        self._parameters: list[Tensor] = []
        self._hooks: list[Any] = []

    def add(self, parameter: Tensor) -> None:
        self._parameters.append(parameter)
        self._record(parameter)
        if parameter.requires_grad:
            self._hooks.append(
                parameter.register_post_accumulate_grad_hook(self._record)
            )

    def has_changes(self) -> bool:
        """Whether a gradient has changed to something other than zeros."""
        known = [
            (grad, *self._recorded[id(p)])
            for p in self._parameters
            if (grad := p.grad) is not None and id(p) in self._recorded
        ]
        data = _read([x for g, _, old in known for x in (_sample(g), old)])
        nonzero = [
            grad.any()
            for i, (grad, version, _) in enumerate(known)
            if private.version(grad) != version
            or data[2 * i] != data[2 * i + 1]
        ]
        return any(transfer.download_all(nonzero))

    def close(self) -> None:
        while self._hooks:
            self._hooks.pop().remove()


def _sample(tensor: Tensor) -> Tensor:
    """Copies about 256 of the values, and leaves them on their device."""
    values = private.values_of(tensor).detach()
    step = values.numel() // 256 | 1
    return values.reshape(-1)[::step].to(torch.float32, copy=True)


def _read(samples: list[Tensor]) -> list[bytes]:
    return [x.numpy().tobytes() for x in transfer.download_all(samples)]
