"""Copies tensors to the host without a wait, so that one wait serves several
copies."""

from __future__ import annotations

import math
import operator
from collections.abc import Sequence
from typing import Any, NamedTuple

from torch import Tensor

from paramo.torch.tensor import foreach, transfer


class _Copy(NamedTuple):
    indices: list[int]
    host: Tensor
    event: Any


class Download:
    """Queues one copy for each device, on its current stream.

    Args:
        checks: the devices also look for NaNs and infinities, and their verdict
            travels with the tensors.
    """

    def __init__(self, tensors: Sequence[Tensor], checks: bool = False) -> None:
        self._count = len(tensors)
        self._tensors = list(tensors)
        if checks:
            self._tensors += foreach.norms(
                [x for x in tensors if not x.is_cpu and x.numel()], 2
            )
        self._is_checked = checks and not [x for x in tensors if x.is_cpu]
        self._hosts: list[Tensor] | None = None
        self._copies: list[_Copy] = []
        for device, indices in transfer.by_device(self._tensors).items():
            data = transfer.pack([self._tensors[i] for i in indices])
            host = transfer.host_buffer(data.shape, data.dtype, device)
            stream = transfer.current_stream(device)
            host.copy_(data, non_blocking=stream is not None)
            event = None if stream is None else stream.record_event()
            self._copies.append(_Copy(indices, host, event))

    def is_of(self, tensors: Sequence[Tensor]) -> bool:
        return len(tensors) == self._count and all(
            map(operator.is_, tensors, self._tensors)
        )

    def has_arrived(self) -> bool:
        return all(x.event is None or x.event.query() for x in self._copies)

    def wait(self) -> list[Tensor]:
        """Returns the tensors on the host. One that was there is not copied."""
        if self._hosts is None:
            hosts = list(self._tensors)
            for indices, host, event in self._copies:
                if not (event is None or event.query()):
                    event.synchronize()
                parts = transfer.unpack(host, [hosts[i] for i in indices])
                for index, part in zip(indices, parts, strict=True):
                    hosts[index] = part
            self._hosts = hosts
        return self._hosts[: self._count]

    def are_finite(self) -> bool:
        """Waits, and returns whether the devices have proved all values finite.
        Their test is a norm, which may also overflow."""
        self.wait()
        assert self._hosts is not None
        norms = map(float, self._hosts[self._count :])
        return self._is_checked and all(x < math.inf for x in norms)
