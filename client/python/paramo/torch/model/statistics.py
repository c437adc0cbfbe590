"""Keeps an overflow out of the running statistics of normalization layers.

`GradScaler` skips a step whose forward pass has overflowed, but BatchNorm has
then already averaged the NaN into its statistics, where it would stay for good.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import torch
from torch import Tensor

from paramo.model_state import assign, is_running_statistic

# Copying so many bytes takes about 0.1 ms, a tenth of a small step.
_COPIED_BYTES_MAX = 1 << 20


def is_large(name: str, buffer: Tensor) -> bool:
    """Whether a step should avoid copying the buffer. Running statistics are
    always copied, so that an overflow can be taken back."""
    return buffer.nbytes > _COPIED_BYTES_MAX and not is_running_statistic(name)


def overflowed(tensors: Mapping[str, Tensor], names: Iterable[str]) -> set[str]:
    """Returns all running statistics among `names` if one is not finite.

    The others have seen the same batch, and may be finite but huge.
    """
    own = _running(tensors, names)
    return set() if not own or _flat(own).isfinite().all() else set(own)


class FiniteStatistics:
    """Takes back what a model's statistics learned from an overflow."""

    def __init__(self, tensors: Mapping[str, Tensor]) -> None:
        self._tensors = tensors
        self._names = list(filter(is_running_statistic, tensors))
        self._last: Tensor | None = None

    def check(self) -> None:
        """Remembers finite statistics, or goes back to the last such ones."""
        if not (own := _running(self._tensors, self._names)):
            return
        flat = _flat(own)
        if flat.isfinite().all():
            self._last = flat
        elif self._last is not None and self._last.shape == flat.shape:
            parts = self._last.split([x.numel() for x in own.values()])
            for tensor, part in zip(own.values(), parts, strict=True):
                assign(tensor.data, part.view(tensor.shape))


def _running(
    tensors: Mapping[str, Tensor], names: Iterable[str]
) -> dict[str, Tensor]:
    found = {x: tensors[x] for x in names if is_running_statistic(x)}
    return {
        name: tensor
        for name, tensor in found.items()
        if type(tensor) is Tensor and not tensor.is_meta
    }


def _flat(tensors: Mapping[str, Tensor]) -> Tensor:
    device = next(iter(tensors.values())).device
    return torch.cat(
        [x.detach().flatten().to(device) for x in tensors.values()]
    )
