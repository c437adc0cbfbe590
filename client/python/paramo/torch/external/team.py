"""The ranks of a process group, as the workers of a run."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from paramo.cluster import Cluster
from paramo.internal import Link
from paramo.torch.external.layout import Layout
from paramo.torch.external.ranks import Group, Ranks
from paramo.torch.messages import notice_after
from paramo.torch.team import T, Task, Team

_PATIENCE_SECONDS = 10.0
_ALONE = (
    "paramo: rank {} has waited 10 s for the other ranks to load or write a "
    "table too. All ranks must call load_state_dict together, also for the "
    "best state; use torch.distributed.broadcast_object_list to share it"
)


class RankTeam(Team):
    """`rank` and `size` count workers, of which each may have several ranks.

    Attributes:
        writes: counts the changes to this rank's tables outside the steps.
        settle: waits until all shards have applied this rank's steps.
    """

    is_exclusive = True

    def __init__(
        self, cluster: Cluster, ranks: Ranks, layout: Layout, marks: list[Any]
    ) -> None:
        super().__init__(cluster)
        self._marks = marks
        self.ranks = ranks
        self.layout = layout
        self.writes = 0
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
        stages = self.layout.stages[1 : self.layout.pushing_stages]
        for rank in (self.layout.leader, *(stage[0] for stage in stages)):
            self.ranks.run_on(rank, begin)

    def gather(self, value: Any) -> list[Any]:
        return self.ranks.gather(value)

    def launch_marks(self, own: T) -> list[T]:
        """Needs no collective, because only one rank begins at a time."""
        return self._marks

    def prepare_assign(self) -> bool:
        if self.settle:
            self.settle()
            self.writes += 1
            self._meet(self.layout.stage)
        return True

    def assign(self, task: Task) -> None:
        """As under DDP, the values of the lowest rank count."""
        self.write_once("", task)

    def write_alike(self, table: str, task: Task) -> None:
        self.write_once(table, task)

    def write_once(self, table: str, task: Task) -> None:
        def run() -> None:
            with Link(self._cluster).outside_job():
                task()

        if self.settle is None:
            return run()
        group = self._holders(table)
        self.settle()
        self.writes += 1
        self._meet(group)
        self.ranks.run_on(group[0], run, group)

    def agree_on(self, table: str, question: Callable[[], T]) -> T:
        if self.settle is None:
            return question()
        group = self._holders(table)
        self._meet(group)
        return self.ranks.run_on(group[0], question, group)

    def _holders(self, table: str) -> Group:
        return self.layout.holders.get(table, self.layout.stage)

    def _meet(self, group: Group) -> None:
        """The usual cause of a long wait is a load on only one rank."""
        with notice_after(_PATIENCE_SECONDS, _ALONE.format(self.ranks.rank)):
            self.ranks.barrier(group)
