"""Pulls dense parameters into one flat buffer for each device."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import torch
from torch import Tensor

from paramo.torch import private
from paramo.torch.servers.parameter import RemoteParameter, find_modified
from paramo.torch.tensor import transfer


class DensePulls:
    """Makes the pulls of one optimizer. On the CPU, two buffers alternate."""

    def __init__(self) -> None:
        self._current: list[_Block] = []  # has the parameters' bases
        self._spare: list[_Block] = []

    def new(self, remotes: Sequence[RemoteParameter]) -> DensePull:
        by_device: dict[torch.device, list[RemoteParameter]] = {}
        for remote in remotes:
            by_device.setdefault(remote.parameter.device, []).append(remote)
        blocks = self._spare
        self._spare = []
        if _layout(blocks) != by_device:
            blocks = [_Block(*item) for item in by_device.items()]
        return DensePull(self, blocks)

    def note_accepted(self, blocks: list[_Block]) -> None:
        # Pinned memory may still be uploading; PyTorch's pool recycles it.
        if _layout(blocks).keys() != {transfer.CPU}:
            blocks = []
        earlier = self._current
        self._current = blocks
        if earlier is not blocks and _layout(earlier) == _layout(blocks):
            self._spare = earlier


class DensePull:
    """The memory of one pull. A pull that fails halfway changes nothing."""

    def __init__(self, pulls: DensePulls, blocks: list[_Block]) -> None:
        self._pulls = pulls
        self._blocks = blocks
        self._has_begun = False

    def __iter__(self) -> Iterator[tuple[RemoteParameter, Tensor]]:
        """Yields each parameter with its pulled values, on the host."""
        for block in self._blocks:
            yield from zip(block.remotes, block.views, strict=True)

    def parts(self) -> list[Any]:
        return [part for block in self._blocks for part in block.parts]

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
        self._pulls.note_accepted(self._blocks)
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
        pairs = list(zip(remotes, bases, strict=True))
        # `data` keeps the version, which a retained graph would check.
        private.foreach_copy(
            [remote.parameter.data for remote in remotes],
            [x.with_changes(new) if x in changed else new for x, new in pairs],
        )
        for remote, base in pairs:
            remote.base = base
        return bool(changed)

    def _split(self, flat: Tensor) -> list[Tensor]:
        parts = flat.split_with_sizes(self._sizes)
        return [
            part.view(remote.base.shape)
            for part, remote in zip(parts, self.remotes, strict=True)
        ]


def _layout(blocks: list[_Block]) -> dict[torch.device, list[RemoteParameter]]:
    return {block.device: block.remotes for block in blocks}
