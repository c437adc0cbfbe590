"""Exchanges small values among the ranks of the default process group."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Sequence
from typing import Any, NamedTuple, TypeVar

from torch import Tensor, distributed

from paramo.cluster import Cluster
from paramo.errors import Aborted, ParamoError
from paramo.internal import Link
from paramo.step_meter import Phase
from paramo.torch.cpu_group import CpuGroup
from paramo.torch.messages import invalid
from paramo.torch.team import has_process_group

T = TypeVar("T")
Group = tuple[int, ...]  # global ranks, in ascending order


class Ballot(NamedTuple):
    """One rank's vote. The result has the maximum of each field.

    Steps and loops use one format, so a rank that goes on to its next batch
    can meet peers that are in `step`.

    Attributes:
        failed_rank: 1 + a rank whose part of a step has failed, or 0.
        length: of a reader's list of batches, or 1 for a single batch.
        stops: the rank has heard of `paramo job stop`.
    """

    fetches: int = 0
    steps: int = 0
    overflows: int = 0
    failed_rank: int = 0
    length: int = 0
    lacks_batch: int = 0
    ends_epoch: int = 0
    stops: int = 0


class Ranks:
    """All ranks of a group must make the same call. None stands for all ranks.

    Without a process group, this process is the only rank.

    Args:
        timeout: seconds to wait for a peer; see `CpuGroup.of`.
    """

    def __init__(self, cluster: Cluster, timeout: float) -> None:
        self._link = Link(cluster)
        self.rank = 0
        self.size = 1
        self._timeout = timeout
        self._groups: dict[Group | None, CpuGroup] = {}  # of several ranks
        if has_process_group():
            self.rank = distributed.get_rank()
            self.size = distributed.get_world_size()
            self._groups[None] = CpuGroup.of(None, timeout)
        elif os.getenv("WORLD_SIZE", "1") != "1" and not (
            distributed.is_available() and distributed.is_initialized()
        ):
            raise invalid(
                'dense="external" takes its ranks from the process group',
                "call torch.distributed.init_process_group before distribute, "
                "or create the Accelerator or the TrainingArguments first",
            )

    @property
    def are_connected(self) -> bool:
        """False once the program has destroyed the process group."""
        return self.size == 1 or has_process_group()

    def open_groups(self, groups: Iterable[Group]) -> None:
        """All ranks pass the same groups, which later calls may name."""
        for group in sorted(set(groups)):
            if len(group) > 1 and self.rank in group:
                self._groups[group] = CpuGroup.of(group, self._timeout)

    def vote(self, own: Ballot) -> Ballot:
        return Ballot(*map(int, self.reduce(own, is_sum=False)))

    def barrier(self, group: Group | None = None) -> None:
        self.reduce([0], group=group)
        self._link.note_barrier()

    def reduce(
        self,
        values: Sequence[float],
        is_sum: bool = True,
        group: Group | None = None,
    ) -> list[float]:
        """Returns the sum or the maximum of each value."""
        if self._count(group) == 1:
            return list(values)
        with self._waiting():
            return self._groups[group].reduce(values, is_sum)

    def sum(self, tensor: Tensor, group: Group) -> Tensor:
        """Takes a contiguous CPU tensor of the same shape on all ranks."""
        if len(group) == 1:
            return tensor
        with self._waiting():
            return self._groups[group].sum(tensor)

    def gather(self, value: T, group: Group | None = None) -> list[T]:
        """Returns the values of the group's ranks, which must be on the CPU."""
        if self._count(group) == 1:
            return [value]
        with self._waiting():
            values = self._groups[group].gather(value)
        if group is None:
            self._link.note_barrier()
        return values

    def broadcast(self, value: T, source: int, group: Group | None) -> T:
        if self._count(group) == 1:
            return value
        with self._waiting():
            return self._groups[group].broadcast(value, source)

    def send(self, value: Any, rank: int) -> None:
        with self._waiting():
            self._groups[None].send(value, rank)

    def receive(self, rank: int) -> Any:
        with self._waiting():
            return self._groups[None].receive(rank)

    def run_on(
        self, rank: int, task: Callable[[], T], group: Group | None = None
    ) -> T:
        """Runs `task` on one rank, and gives all its result or its error."""
        outcome: tuple[Any, Exception | None] = None, None
        if self.rank == rank:
            try:
                outcome = task(), None
            except Exception as error:
                self.broadcast((None, _portable(error, rank)), rank, group)
                raise
        result, failure = self.broadcast(outcome, rank, group)
        self._link.note_barrier()
        if failure is not None:
            raise failure
        return result  # type: ignore[no-any-return]

    def _waiting(self) -> Phase:
        member = self._link.member
        return Phase(member.meter if member else None, "wait")

    def _count(self, group: Group | None) -> int:
        return self.size if group is None else len(group)


def _portable(error: Exception, rank: int) -> Exception:
    """Other errors may hold objects that cannot be pickled."""
    if isinstance(error, ParamoError):
        return error
    return Aborted(f"rank {rank} has failed: {error!r}", hint="see its log")
