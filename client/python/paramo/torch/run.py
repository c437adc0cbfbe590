"""The cluster's side of a replicated run: its group, status and checkpoints."""

from __future__ import annotations

import numbers
import os
from collections.abc import Mapping
from typing import Any, cast

from paramo.cluster import Cluster
from paramo.errors import Cancelled, DeadlineExceeded, Unavailable
from paramo.group import Group
from paramo.model_state import difference
from paramo.torch.messages import invalid, warn
from paramo.torch.replica import Replica, decode
from paramo.torch.rows import table_name
from paramo.torch.run_store import ReplicaStore, RunStatus

_GROUP_OPTIONS = {"rank", "lease", "listen", "advertise", "insecure_listen"}


def check_count(name: str, value: Any, least: int = 1) -> int:
    if not isinstance(value, numbers.Integral) or int(value) < least:
        raise invalid(f"{name} is {value!r}", f"pass an integer from {least}")
    return int(value)


class Run:
    """A run without tables. `HybridRun` adds the job that trains those."""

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
        return group

    @property
    def clock(self) -> int:
        """The job's clock."""
        return 0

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
        if not self.status.begin():
            self._store.clear()
        elif saved := self._store.load():
            tensors, training = map(decode, saved[0])
            if training["progress"]["steps"] > self._replica.progress.steps:
                self._load(tensors, training)

    def at_boundary(self, is_leader: bool) -> None:
        """Called when the replica has the state with which a step begins."""
        steps, every = self._replica.progress.steps, self._checkpoint_steps
        last, self._boundary = self._boundary, steps
        if is_leader and every and last is not None:
            if steps // every > last // every:
                self._try_save()

    def save(self, in_step: bool = False) -> None:
        self._store.save(self._replica.save(in_step), self.clock)

    def finish(self) -> None:
        """Called on one member when all have finished."""
        if self._checkpoint_steps:
            self.save()
        self.status.finish()

    def _try_save(self) -> bool:
        try:
            self.save(in_step=True)
        except (DeadlineExceeded, Unavailable) as error:
            steps = self._replica.progress.steps
            warn(f"skipping the checkpoint of step {steps}: {error}")
            return False
        return True

    def _load(self, tensors: Any, training: Any) -> None:
        ours = self._replica.signature()
        if found := difference(ours, training["signature"], "the checkpoint"):
            raise invalid(
                f"run {self._name!r} has a checkpoint of another model: "
                + found,
                "pass another name=, or discard the checkpoint with "
                f"cluster.drop({self._store.table!r})",
            )
        self._replica.load(tensors, training)


def check_group_options(options: Mapping[str, Any]) -> None:
    if unknown := options.keys() - _GROUP_OPTIONS:
        raise invalid(
            f"{min(unknown)}= is not an option of replicated training",
            "see docs/collectives.md",
        )
