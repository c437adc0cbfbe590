"""Pulls dense parameters into one flat buffer for each device."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

import torch
from torch import Tensor

from paramo.torch import private
from paramo.torch.servers.parameter import RemoteParameter, find_modified
from paramo.torch.tensor import transfer


class _Memory(NamedTuple):
    """Attributes:
    layout: the parameters, and their devices.
    parts: of the pull into the blocks.
    """

    layout: tuple[list[RemoteParameter], list[torch.device]]
    blocks: list[_Block]
    parts: list[Any]


class DensePulls:
    """Makes the pulls of one optimizer. On the CPU, two buffers alternate."""

    def __init__(self) -> None:
        self._current: _Memory | None = None  # has the parameters' bases
        self._spare: _Memory | None = None

    def new(self, remotes: list[RemoteParameter]) -> DensePull:
        layout = remotes, [remote.parameter.device for remote in remotes]
        spare, self._spare = self._spare, None
        if spare and spare.layout == layout:
            return DensePull(self, spare)
        by_device: dict[torch.device, list[RemoteParameter]] = {}
        for remote, device in zip(*layout, strict=True):
            by_device.setdefault(device, []).append(remote)
        blocks = [_Block(*item) for item in by_device.items()]
        parts = [part for block in blocks for part in block.parts]
        return DensePull(self, _Memory(layout, blocks, parts))

    def note_accepted(self, memory: _Memory) -> None:
        earlier = self._current
        # Pinned memory may still be uploading; PyTorch's pool recycles it.
        is_on_host = [x.device for x in memory.blocks] == [transfer.CPU]
        self._current = memory if is_on_host else None
        if (
            earlier
            and earlier is not memory
            and earlier.layout == memory.layout
        ):
            self._spare = earlier


class DensePull:
    """The memory of one pull. A pull that fails halfway changes nothing."""

    def __init__(self, pulls: DensePulls, memory: _Memory) -> None:
        self._pulls = pulls
        self._memory = memory
        self._blocks = memory.blocks
        self.parts = memory.parts
        self._has_begun = False

    def __iter__(self) -> Iterator[tuple[RemoteParameter, Tensor]]:
        """Yields each parameter with its pulled values, on the host."""
        for block in self._blocks:
            yield from zip(block.remotes, block.views, strict=True)

    def again(self) -> DensePull:
        """Returns other memory, since a failed call may still write to this."""
        return self._pulls.new([remote for remote, _ in self])

    def accept(self, may_be_modified: bool = False) -> bool:
        """Takes the pulled values, except where the program changed its own.

        Returns whether it did; the next step then uploads those parameters.
        """
        if self._has_begun:  # Ctrl-C interrupted an earlier call
            for remote, values in self:
                if remote.local().cpu().equal(values):
                    remote.base = values
        self._has_begun = True
        changed = [block.accept(may_be_modified) for block in self._blocks]
        self._pulls.note_accepted(self._memory)
        return any(changed)


class _Block:
    """A host buffer for the parameters of one device."""

    def __init__(
        self, device: torch.device, remotes: list[RemoteParameter]
    ) -> None:
        self.device = device
        self.remotes = remotes
        self._sizes = [remote.base.numel() for remote in remotes]
        self._host = transfer.host_buffer(
            sum(self._sizes), torch.float32, device
        )
        self.views = self._split(self._host)
        self.parts = list(map(RemoteParameter.pull_part, remotes, self.views))

    def accept(self, may_be_modified: bool) -> bool:
        remotes = self.remotes
        bases = self.views
        changed = find_modified(remotes) if may_be_modified else set()
        if self.device != transfer.CPU:
            bases = self._split(transfer.upload(self._host, self.device))
        values = bases
        if changed:
            pairs = zip(remotes, bases, strict=True)
            values = [
                x.with_changes(y) if x in changed else y for x, y in pairs
            ]
        # `data` keeps the version, which a retained graph would check.
        private.foreach_copy([x.parameter.data for x in remotes], values)
        for remote, base in zip(remotes, bases, strict=True):
            remote.base = base
        return bool(changed)

    def _split(self, flat: Tensor) -> list[Tensor]:
        parts = flat.split_with_sizes(self._sizes)
        return [
            part.view(remote.base.shape)
            for part, remote in zip(parts, self.remotes, strict=True)
        ]
