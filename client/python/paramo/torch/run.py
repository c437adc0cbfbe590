"""The cluster's side of a replicated run: its group, status and checkpoints."""

from __future__ import annotations

import contextlib
import numbers
import os
import re
import zlib
from collections.abc import Mapping
from typing import Any, cast

from paramo.cluster import Cluster
from paramo.errors import (
    Cancelled,
    DeadlineExceeded,
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    ParamoError,
    Unavailable,
)
from paramo.group import Group
from paramo.model_state import difference
from paramo.torch.iteration import Iteration
from paramo.torch.messages import invalid, warn
from paramo.torch.registry import default_cluster
from paramo.torch.replica import Replica, decode
from paramo.torch.rows import table_name
from paramo.torch.run_store import Phase, ReplicaStore, RunStatus

_GROUP_OPTIONS = {"rank", "lease", "listen", "advertise", "insecure_listen"}


def check_count(name: str, value: Any, least: int = 1) -> int:
    if not isinstance(value, numbers.Integral) or int(value) < least:
        raise invalid(f"{name} is {value!r}", f"pass an integer from {least}")
    return int(value)


def continue_run(name: str, cluster: Cluster | None = None) -> None:
    """Lets the next workers resume a run of `replicate` or of the hybrid.

    The run may be finished, and the workers may have another `workers=` or
    `lease=`. Call it once, while no worker runs.

    Raises:
        NotFound: there is no such run.
        FailedPrecondition: it has no save, or its job has live workers.
    """
    cluster = cluster or default_cluster()
    status = _status_of(cluster, name)
    if not ReplicaStore(cluster, name).exists():
        raise FailedPrecondition(
            f"run {name!r} has no save, because it had no checkpoint_steps=",
            action=f"continue run {name}",
            hint=f"call paramo.torch.reset_run({name!r}), and load your own "
            "checkpoint in the workers",
        )
    _delete_job(cluster, name)
    was_finished = status.read() in (Phase.FINISHED, Phase.CONTINUED)
    status.write(Phase.CONTINUED if was_finished else Phase.UNFINISHED)


def reset_run(name: str, cluster: Cluster | None = None) -> None:
    """Makes the next workers discard a run's saves and tables, and start anew.

    Call it once, while no worker runs.

    Raises:
        NotFound: there is no such run.
        FailedPrecondition: its job has live workers.
    """
    cluster = cluster or default_cluster()
    status = _status_of(cluster, name)
    _delete_job(cluster, name)
    status.write(Phase.RESET)


def _status_of(cluster: Cluster, name: str) -> RunStatus:
    status = RunStatus(cluster, name)
    if status.read() is None:
        raise NotFound(
            f"the cluster has no run {name!r}",
            action=f"open run {name}",
            hint="pass the `name` of the optimizer that Paramo returned",
        )
    return status


def _delete_job(cluster: Cluster, name: str) -> None:
    try:
        with contextlib.suppress(NotFound):
            cluster.delete_job(table_name(f"{name}-job"))
    except FailedPrecondition as error:
        error.message = f"run {name!r} has live workers"
        error.hint = "stop them, and wait until their leases have expired"
        raise


class Run:
    """A run without tables. `HybridRun` adds the job that trains those.

    Attributes:
        is_leader: this member had the lowest rank in the last update.
    """

    def __init__(
        self,
        cluster: Cluster,
        name: str,
        replica: Replica,
        checkpoint_steps: int | None,
    ) -> None:
        if checkpoint_steps is not None:
            check_count("checkpoint_steps", checkpoint_steps)
        self._cluster, self._name, self._replica = cluster, name, replica
        self.status = RunStatus(cluster, name)
        self._store = ReplicaStore(cluster, name)
        self._checkpoint_steps = checkpoint_steps
        self._boundary: int | None = None  # the steps at the last one
        self.iteration = Iteration(replica, bool(checkpoint_steps))
        self.is_leader = False
        self._step_clock = 0  # before this step's pushes
        self._early: list[int] = []  # checksums of a save since the last step

    def join(self, signature: str, options: Mapping[str, Any]) -> Group:
        """Joins the group; `options` are those of `Cluster.group`.

        Raises:
            FailedPrecondition: the run is finished.
        """
        if self.status.is_finished():
            raise self.status.refusal()
        rank = os.getenv("RANK", "")
        try:
            group = self._cluster.group(
                table_name(f"{self._name}-job"),
                signature=signature,
                _cancel=cast(Any, self.status),
                **{"rank": int(rank) if rank.isdecimal() else None, **options},
            )
        except Cancelled:
            if not self._cluster.closed and self.status.is_finished():
                raise self.status.refusal() from None
            raise
        except InvalidArgument as error:  # name the options as the caller does
            error.message = re.sub(
                r"\b(min_|max_|)size(?= is| must| \d)",
                r"\1workers",
                error.message,
            )
            raise
        return group

    @property
    def clock(self) -> int:
        """The job's clock; without a job, the steps."""
        return self._replica.progress.steps

    def advance(self, clock: int) -> None:
        """Ends the job's steps below `clock`, without waiting for peers."""

    def has_overflow(self) -> bool:
        """Whether a gradient that the group does not reduce is not finite."""
        return False

    def own_steps(self) -> int:
        """The steps with which a new worker competes for the lead."""
        return self._replica.progress.steps

    def lead(self) -> None:
        """Sets the state that all start from, when no member has one."""
        if self.status.read() in (None, Phase.RESET):
            self._store.clear()
        elif saved := self._store.load():
            tensors, training = map(decode, saved[0])
            if training["progress"]["steps"] > self._replica.progress.steps:
                self._check_model(training)
                self._replica.load(tensors, training)
        self.status.write(Phase.UNFINISHED)

    def at_boundary(self, is_leader: bool) -> None:
        """Called when the replica has the state with which a step begins."""
        self.iteration.begin()
        if is_leader and self._is_due():
            self._try_save()
        self._boundary, self._early = self._replica.progress.steps, []
        self._step_clock = self.clock

    def end_step(self) -> None:
        self.iteration.end_step()
        self._step_clock = self.clock

    def save_early(self) -> None:
        """Makes a save that is due, if the iteration seems to be complete.

        `at_boundary` repeats it if the loop still changes something.
        """
        if self.is_leader and self._is_due() and not self._early:
            if self.iteration.is_complete():
                self._early = self._try_save()

    def save_last_step(self) -> None:
        """Called before leaving, while the peers cannot begin another save."""
        replica = self._replica
        if not (
            self._checkpoint_steps
            and self.is_leader
            and self.iteration.is_complete()
            and not self._cluster.closed
            and all(p.isfinite().all() for p in replica.parameters)
        ):
            return
        replica.buffers.update(replica.earlier_buffers)
        try:
            if self._store.clock() < self._step_clock:
                self._store.save(replica.save(in_step=True), self._step_clock)
        except ParamoError as error:
            warn(f"step {replica.progress.steps} was not saved: {error}")

    def save(self) -> None:
        self._store.save(self._replica.save(in_step=False), self.clock)

    def finish(self) -> None:
        """Called on one member when all have finished."""
        if self._checkpoint_steps or self._store.exists():
            self.save()
        self.status.write(Phase.FINISHED)

    def _is_due(self) -> bool:
        every, last = self._checkpoint_steps, self._boundary
        if not every or last is None:
            return False
        return self._replica.progress.steps // every > last // every

    def _try_save(self) -> list[int]:
        """Returns the checksums of the save, or none if it failed."""
        parts = self._replica.save(in_step=True)
        checksums = [self.clock, *map(zlib.crc32, parts)]
        try:
            if checksums != self._early:
                self._store.save(parts, self.clock)
        except (DeadlineExceeded, Unavailable) as error:
            steps = self._replica.progress.steps
            warn(f"skipping the checkpoint of step {steps}: {error}")
            return []
        return checksums

    def _check_model(self, training: Any) -> None:
        ours = self._replica.signature()
        if found := difference(ours, training["signature"], "the checkpoint"):
            raise invalid(
                f"run {self._name!r} has a checkpoint of another model: "
                + found,
                "pass another name=, or discard the checkpoint with "
                f"paramo.torch.reset_run({self._name!r})",
            )


def check_group_options(options: Mapping[str, Any]) -> None:
    if unknown := options.keys() - _GROUP_OPTIONS:
        raise invalid(
            f"{min(unknown)}= is not an option of replicated training",
            "see docs/collectives.md",
        )
