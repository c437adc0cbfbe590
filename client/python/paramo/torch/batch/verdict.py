"""The result of comparing calls with a batch's plan on the GPU."""

from __future__ import annotations

from collections.abc import Sequence

from torch import Tensor

from paramo.errors import InvalidArgument
from paramo.torch.batch.call import Call
from paramo.torch.messages import invalid
from paramo.torch.tensor.download import Download


class Verdict:
    """Starts the download of the flags.

    Args:
        flags: uint8 [calls, 2] on the device: whether each call has other ids
            than its input, and whether its offsets need a closer look.
    """

    def __init__(self, flags: Tensor, calls: Sequence[Call]) -> None:
        self._download = Download([flags])
        self._tables = [x.rows for x in calls]

    def is_known(self) -> bool:
        return self._download.has_arrived()

    def read(self) -> list[list[int]]:
        """Waits for the flags."""
        return self._download.wait()[0].tolist()

    def error(self) -> InvalidArgument | None:
        """Describes a flag of calls that were pooled without a wait for it."""
        for rows, flags in zip(self._tables, self.read(), strict=True):
            if flags[0]:
                return invalid(
                    f"the ids for {rows.name} have changed since prefetch read "
                    "them, and PyTorch has not seen the write, so the outputs "
                    "are NaN",
                    "change them in the loader, or without `data`",
                )
            if flags[1]:
                return invalid(
                    f"the offsets for {rows.name} do not ascend from 0 to at "
                    "most the number of ids, so the outputs are NaN",
                    "pass the start of each bag in the input",
                )
        return None
