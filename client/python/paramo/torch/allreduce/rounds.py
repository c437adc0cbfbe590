"""Exchanges among a group that take effect on all its members or on none.

    header (all-gather) | body | trailer (all-gather)

A member commits a round when it has the trailer. Then every member has sent
its part of the trailer, and so has the body's results. After a failure, a
member that lacks only the trailer gets it from one that committed. If nobody
committed, the round is repeated. See docs/internals/collectives.md.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from paramo.errors import Aborted
from paramo.group import Group

Bytes = NDArray[np.uint8]


class _Standing(NamedTuple):
    """The member with the highest standing has the state that counts."""

    steps: int
    is_current: int
    generation: int  # of the last commit
    commits: int


class Rounds:
    """Attributes:
    is_current: this member has the group's state. Its owner sets this after
        a copy, and clears it after sitting out an update.
    """

    def __init__(self, group: Group, trailer_bytes: int) -> None:
        self.group = group
        self.is_current = False
        self._generation = self._commits = 0
        self._sealed_in = 0  # the generation of a trailer that was only sent
        self._trailer: Bytes = np.zeros(trailer_bytes, np.uint8)
        self._begun: tuple[int, bytes] | None = None  # generation and layout
        self._compared: tuple[int, bytes] | None = None

    def headers(self, own: Bytes) -> Bytes:
        """Raises Aborted if an error has left the last round unfinished."""
        if self._begun and self._begun[0] == self.group.generation:
            self.group.abort()  # the peers are still in that round
        return np.asarray(self.group.all_gather(own))

    def begin(self, layout: bytes) -> None:
        """Starts a body whose all-reduces follow from `layout`, if it has one.

        The members compare those calls only in the first such round of a
        generation or a layout. Later, the header and the trailer suffice.
        """
        self._begun = self.group.generation, layout
        self.group._set_agreed(self._begun == self._compared)

    def commit(self, own: bytes) -> Bytes:
        """Returns the bytewise maximum of all members' trailers."""
        self._sealed_in = self.group.generation
        trailers = self.group.all_gather(np.frombuffer(own, np.uint8))
        self._trailer = np.asarray(trailers.max(0))
        self._generation = self._sealed_in
        self._sealed_in = 0
        self._commits += 1
        self.group._set_agreed(False)
        if self._begun and self._begun[1]:
            self._compared = self._begun
        self._begun = None
        return self._trailer

    def recover(self, steps: int, reform: bool = True) -> Bytes | None:
        """Finds the most advanced member of the next generation.

        Returns:
            The trailer of the interrupted round, if a peer has committed it.
        """
        while True:
            try:
                if reform:
                    self.group.reform()
                return self._align(steps)
            except Aborted:
                reform = True

    def _align(self, steps: int) -> Bytes | None:
        group = self.group
        own = _Standing(steps, self.is_current, self._generation, self._commits)
        rows = group.all_gather(np.array(own, np.int64))
        standings = [_Standing(*row) for row in rows.tolist()]
        best = max(standings)
        source = standings.index(best)
        self._trailer = group.broadcast(self._trailer.copy(), source)
        follows = 0 < self._sealed_in == best.generation and (
            own.commits + 1 == best.commits
        )
        if group.rank == source:
            self.is_current = True
        elif not (best.is_current and (follows or own[2:] == best[2:])):
            self.is_current = follows = False
        self._generation, self._commits = best[2:]
        self._sealed_in = 0
        return self._trailer if follows else None

    def broadcast(self, parts: Sequence[bytes], root: int) -> list[Bytes]:
        """Returns the root's parts. All members pass the same number."""
        group = self.group
        sizes = group.broadcast(np.array(list(map(len, parts)), np.int64), root)
        return [
            group.broadcast(_padded(part, size), root)
            for part, size in zip(parts, sizes, strict=True)
        ]

    def gather(self, part: bytes, sizes: NDArray[np.int64]) -> list[Bytes]:
        """Returns the parts of all ranks, which have these sizes."""
        rows = self.group.all_gather(_padded(part, sizes.max()))
        return [row[:size] for row, size in zip(rows, sizes, strict=True)]


def _padded(part: bytes, size: int) -> Bytes:
    array = np.zeros(size, np.uint8)
    array[: len(part)] = np.frombuffer(part, np.uint8)
    return array
