"""The result of comparing calls with a batch's plan on the GPU."""

from __future__ import annotations

from collections.abc import Sequence

from torch import Tensor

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

    def check(self) -> None:
        """Raises InvalidArgument for a flag of calls that were pooled without a
        wait for that flag."""
        for rows, flags in zip(self._tables, self.read(), strict=True):
            if flags[0]:
                raise invalid(
                    f"the ids for {rows.name} have changed since prefetch read "
                    "them, so their outputs were NaN",
                    "do not change them through `data`. If the loader copies "
                    "them on another stream, wait for it in the loader",
                )
            if flags[1]:
                raise invalid(
                    f"the offsets for {rows.name} in a prefetched batch did "
                    "not ascend from 0 to at most the number of ids, so their "
                    "outputs were NaN",
                    "pass the start of each bag in the input",
                )
