"""Joins the workers of a group, which meet in its rounds."""

from __future__ import annotations

import os
import re
import struct
from types import SimpleNamespace
from typing import Any, cast

from paramo.cluster import Cluster
from paramo.errors import Cancelled, FailedPrecondition, InvalidArgument
from paramo.group import Group
from paramo.internal import Link, Membership
from paramo.torch.allreduce import siblings
from paramo.torch.allreduce.agenda import Kind
from paramo.torch.allreduce.backward import BackwardHooks
from paramo.torch.allreduce.local_steps import LocalSteps
from paramo.torch.allreduce.member import Member, Outcome, Request
from paramo.torch.allreduce.status import RunStatus
from paramo.torch.messages import warn
from paramo.torch.model.values import decode, encode
from paramo.torch.names import table_name
from paramo.torch.run.job_listing import JobListing
from paramo.torch.run.stop_request import RunStopped
from paramo.torch.team import Task, Team, launcher_rank


class GroupTeam(Team):
    """Lets one member lead the start, and copies its state to the others.

    Attributes:
        takes_loads: False from joining a trained model until its first step,
            unless `allow_loads` has been called.
        read: has "rank" and "size" once the program has asked for them.
    """

    pauses_for_snapshots = True

    def __init__(
        self,
        cluster: Cluster,
        member: Member,
        backward: BackwardHooks,
        local: LocalSteps | None,
    ) -> None:
        self._cluster = cluster
        self._name = member.saves.status.name
        self.member = member
        self.backward = backward
        self.local = local
        self.is_open = self.takes_loads = True
        self.read: set[str] = set()
        self._have_all_met = True

    @property
    def rank(self) -> int:
        return self.member.group.rank

    @property
    def size(self) -> int:
        return self.member.group.size

    @property
    def is_leader(self) -> bool:
        return self.member.is_leader

    @property
    def has_joined_late(self) -> bool:
        return self.member.is_late

    def awaits_setup(self) -> bool:
        return True

    def start(self, begin: Task) -> None:
        def lead() -> None:
            if not (job := self.member.job):
                begin()
                return
            # The group has stopped waiting for missing workers.
            job.fill_ranks(job.workers - self.member.group.size)
            # A write in the job would wait for peers that wait for this one.
            with Link(self._cluster).outside_job():
                begin()

        self.member.start(lead)
        Link(self._cluster).note_barrier()

    def gather(self, value: Any) -> list[Any]:
        outcome = self.perform(Request(Kind.ROWS, data=encode(value)))
        return list(map(decode, outcome.parts)) if outcome else []

    def weighted_values(self, value: float) -> list[tuple[float, float]]:
        """Returns each member's value, and the weight of its gradients."""
        weight = self.backward.counted_weight
        parts = self.member.share(struct.pack("<d", value), weight)
        return [(struct.unpack("<d", x.tobytes())[0], w) for x, w in parts]

    def allow_loads(self) -> None:
        self.takes_loads |= not self.member.is_late

    def prepare_assign(self) -> bool:
        if Link(self._cluster).member is None:  # while the tables are opened
            return True
        if not self.takes_loads:
            warn(
                f"this worker joined run {self._name!r} at step "
                f"{self.member.progress.steps}, so the tables ignore this "
                "write, but dense layers keep any loaded weights. To load a "
                "checkpoint, restart all workers, and load the whole model in "
                "one call after distribute, and then the optimizer"
            )
            return False
        if outcome := self.perform(Request(Kind.MEET)):
            kinds = {header.kind for header in outcome.agenda.headers}
            self._have_all_met = kinds <= {Kind.MEET, Kind.JOIN}
        return bool(outcome)

    def write_once(self, table: str, task: Task) -> None:
        if Link(self._cluster).member is None or not self._have_all_met:
            task()
        elif outcome := self.perform(Request(Kind.MEET)):
            try:
                if outcome.agenda.rank == outcome.agenda.root:
                    task()
            finally:
                self.perform(Request(Kind.MEET))

    def load_together(self) -> bool:
        return self._have_all_met

    def perform(self, request: Request) -> Outcome | None:
        """Calls `Member.perform`, between two backward passes."""
        self.check_open()
        self.backward.cancel()
        return self.member.perform(request)

    def end_period(self) -> None:
        if self.local:
            self.local.synchronize(self.member)

    def check_open(self) -> None:
        if not self.is_open:
            raise FailedPrecondition(
                f"this worker has left run {self._name!r}",
                action="train with PyTorch",
                hint="to train on alone, use the wrapped optimizer",
            )


def own_rank(options: dict[str, Any]) -> int | None:
    """Returns the `rank` that the program has passed, or the launcher's."""
    launched = launcher_rank(options["size"])
    default = os.getenv("RANK", "") if launched is None else launched
    rank = str(options.get("rank", default))
    return int(rank) if rank.isdecimal() else None


def join_group(
    cluster: Cluster, status: RunStatus, listing: JobListing, **options: Any
) -> Group:
    """Takes the options of `Cluster.group`.

    The worker is listed while it waits, so that a spare hears of a stop, and
    does not take over from the workers that obey it.

    Raises:
        FailedPrecondition: the run is finished.
        RunStopped: its job was stopped meanwhile.
    """
    job = listing.job

    def is_stopped() -> bool:
        return bool(job and not cluster.closed and Membership(job).is_stopped)

    cancel = SimpleNamespace(is_set=lambda: is_stopped() or status.is_set())
    try:
        with siblings.joining(status.name):
            group = cluster.group(
                table_name(f"{status.name}-job"),
                _cancel=cast(Any, cancel),
                **{"rank": own_rank(options), **options},
            )
    except (Cancelled, FailedPrecondition):
        if is_stopped():
            raise RunStopped from None
        if not cluster.closed and status.is_finished():
            raise status.refusal() from None
        raise
    except InvalidArgument as error:  # name the options as the caller does
        pattern = r"\b(min_|max_|)size(?= is| must| \d)"
        error.message = re.sub(pattern, r"\1workers", error.message)
        raise
    if is_stopped():
        group.close()
        raise RunStopped
    return group
