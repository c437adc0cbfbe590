"""Notices changes to dense tensors from a few of their values."""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterable
from typing import Any

import torch
from torch import Tensor

from paramo.torch import private
from paramo.torch.tensor import foreach, transfer


def checksum(tensors: Iterable[Tensor]) -> int:
    """Returns a CRC of samples of all tensors, after one download at most."""
    return zlib.crc32(b"".join(_read([_sample(x) for x in tensors])))


def exact_checksum(tensor: Tensor) -> int:
    """Returns a CRC of all bits of a dense tensor."""
    flat = tensor.detach().cpu().contiguous().as_strided([tensor.numel()], [1])
    return zlib.crc32(flat.view(torch.uint8).numpy().data)


def take(tensor: Tensor) -> Tensor:
    """Returns a copy of about 256 of the values, on the tensor's device."""
    return _sample(tensor).clone()


class GradientWatch:
    """Reveals a change to a gradient after the backward pass.

    It samples the values, because writes through `data` keep the version.
    Only a worker with peers needs that, which `wanted` tells.
    """

    def __init__(self, wanted: Callable[[], Any]) -> None:
        # The hooks refer to neither this object nor a parameter, since the
        # garbage collector may not see a cycle through a hook.
        recorded: dict[int, tuple[int, Any]] = {}
        views: dict[int, tuple[int, Tensor]] = {}  # not yet copied

        def copy_views() -> None:
            own = [(key, views.pop(key)) for key in list(views)]
            copies = _copy([view for _, (_, view) in own]) if own else []
            for (key, (version, _)), copy in zip(own, copies, strict=True):
                recorded[key] = version, copy

        def record(parameter: Tensor) -> None:
            if not wanted():
                recorded.clear()
            elif (grad := parameter.grad) is not None:
                views[id(parameter)] = private.version(grad), _sample(grad)
                if private.backward_pass_id() < 0:
                    copy_views()
                else:
                    private.after_backward(copy_views)

        self._recorded = recorded
        self._record = record
        self._parameters: list[Tensor] = []
        self._hooks: list[Any] = []

    def add(self, parameter: Tensor) -> None:
        self._parameters.append(parameter)
        self._record(parameter)
        if parameter.requires_grad:
            self._hooks.append(
                parameter.register_post_accumulate_grad_hook(self._record)
            )

    def has_changes(self, writes: int | None = None) -> bool:
        """Whether a gradient has changed to something other than zeros.

        `writes` is the number of expected in-place operators on each gradient.
        The values are then not compared.
        """
        known = [
            (grad, *self._recorded[id(p)])
            for p in self._parameters
            if (grad := p.grad) is not None and id(p) in self._recorded
        ]
        data = _read([x for g, _, old in known for x in (_sample(g), old)])
        changed = [
            private.values_of(grad)
            for i, (grad, version, _) in enumerate(known)
            if private.version(grad) > version + (writes or 0)
            or (writes is None and data[2 * i] != data[2 * i + 1])
        ]
        return any(foreach.read_norms(changed, 1))

    def close(self) -> None:
        while self._hooks:
            self._hooks.pop().remove()


def _sample(tensor: Tensor) -> Tensor:
    """Returns a view of about 256 of the values."""
    values = private.values_of(tensor).detach()
    step = values.numel() // 256 | 1
    return values.reshape(-1)[::step]


def _copy(samples: list[Tensor]) -> list[Tensor]:
    """Returns float32 copies, and leaves the copies on their devices."""
    return foreach.apply(
        lambda own: (
            torch.cat(own).float().split_with_sizes([x.shape[0] for x in own])
        ),
        samples,
    )


def _read(samples: list[Tensor]) -> list[bytes]:
    return [x.numpy().tobytes() for x in transfer.download_all(_copy(samples))]
