"""The ranks of a process group, as the workers of a run."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from paramo.cluster import Cluster
from paramo.internal import Link
from paramo.torch.external.layout import Layout
from paramo.torch.external.ranks import Ranks
from paramo.torch.team import Task, Team


class RankTeam(Team):
    """`rank` and `size` count workers, of which each may have several ranks.

    Attributes:
        writes: counts the changes to this rank's tables outside the steps.
        settle: waits until all shards have applied this rank's steps.
    """

    is_exclusive = True

    def __init__(self, cluster: Cluster, ranks: Ranks, layout: Layout) -> None:
        super().__init__(cluster)
        self.ranks, self.layout, self.writes = ranks, layout, 0
        self.settle: Callable[[], None] | None = None  # once the run has begun

    @property
    def rank(self) -> int:
        return self.layout.index

    @property
    def size(self) -> int:
        return len(self.layout.workers)

    @property
    def is_leader(self) -> bool:
        return self.ranks.rank == self.layout.leader

    @property
    def is_reader(self) -> bool:
        return self.ranks.rank == self.layout.readers[self.rank]

    @property
    def is_rejoining(self) -> bool:
        return False

    def awaits_setup(self) -> bool:
        return True

    def start(self, begin: Task) -> None:
        """One rank of each stage that has tables begins, the leader first."""

        def run() -> None:
            begin()

        stages = self.layout.stages[1 : self.layout.pushing_stages]
        for rank in (self.layout.leader, *(stage[0] for stage in stages)):
            self.ranks.run_on(rank, run)

    def gather(self, value: Any) -> list[Any]:
        return self.ranks.gather(value)

    def prepare_assign(self) -> bool:
        if self.settle:
            self.settle()
            self.writes += 1
            self.ranks.barrier(self.layout.stage)
        return True

    def assign(self, task: Task) -> None:
        """As under DDP, the values of the lowest rank count."""
        self.once_for("", task)

    def once_for(self, table: str, task: Task) -> None:
        def run() -> None:
            with Link(self._cluster).outside_job():
                task()

        if self.settle is None:
            return run()
        group = self.layout.holders.get(table, self.layout.stage)
        self.settle()
        self.writes += 1
        self.ranks.barrier(group)
        self.ranks.run_on(group[0], run, group)

    def write_alike(self, table: str, task: Task) -> None:
        self.once_for(table, task)
