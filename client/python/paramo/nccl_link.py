"""Connects a group's GPUs if all of its members can use NCCL."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Iterator
from typing import Any

from paramo.errors import Aborted, Cancelled, FailedPrecondition, ParamoError
from paramo.group import Group
from paramo.nccl import Nccl

# NCCL reports a peer that it cannot reach as it reports one that has died.
_ATTEMPTS_MAX = 3


class NcclLink:
    """Tries NCCL once in each generation of the group.

    NCCL opens a transport in the first collective that needs it, so any call
    may show that it does not work here. That call ends the generation, and all
    members repeat their round over the ring.
    """

    def __init__(self, group: Group, timeout: float) -> None:
        self._group, self._timeout = group, timeout
        self._generation: int | None = None
        self._nccl: Nccl | None = None
        self._device = 0
        self._attempts: set[int] = set()  # generations since `note_success`
        self._has_reported = self._has_failed = False

    def is_usable(self, device: int) -> bool:
        """Members connect only after all have announced that this is true.

        It is false once NCCL itself has failed, as it does for ranks that share
        a GPU.
        """
        is_connected = self._generation == self._group.generation
        has_moved = is_connected and device != self._device
        return not (self._has_failed or has_moved)

    def connect(self, device: int) -> Nccl | None:
        """Returns None on all members if one lacks the module or its GPU.

        The result's calls do not wait for other work on the GPU.

        Raises:
            Aborted: the generation has ended.
        """
        group = self._group
        if self._generation != group.generation:
            self._attempts.add(group.generation)
            with self._falling_back():
                try:
                    self._nccl = Nccl(
                        group, device, timeout=self._timeout, synchronize=False
                    )
                except FailedPrecondition as error:
                    self._nccl = None
                    self._report(error)
            self._generation, self._device = group.generation, device
        return self._nccl

    def average(self, array: Any) -> None:
        """Averages a GPU array in place, after `connect` has succeeded.

        Raises:
            Aborted: the generation has ended, and the array is undefined.
        """
        assert self._nccl is not None
        with self._falling_back():
            self._nccl.all_reduce(array, "mean")

    def note_success(self) -> None:
        """All members have completed a round."""
        self._attempts.clear()

    @contextlib.contextmanager
    def _falling_back(self) -> Iterator[None]:
        try:
            yield
        except Cancelled:
            raise
        except ParamoError as error:
            is_abort = isinstance(error, Aborted)
            if is_abort and len(self._attempts) < _ATTEMPTS_MAX:
                raise
            self._has_failed = True
            self._report(error)
            self._group.abort()
            raise Aborted("NCCL has failed") from error

    def _report(self, error: ParamoError) -> None:
        if not self._has_reported:
            self._has_reported = True
            print(
                "paramo: gradients travel over the CPU ring, because NCCL is "
                f"unavailable: {error.message}",
                file=sys.stderr,
            )
