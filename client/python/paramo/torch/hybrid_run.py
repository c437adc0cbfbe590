"""The job and the tables of a hybrid run."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterator, Mapping
from typing import Any

from paramo.cluster import Cluster
from paramo.errors import Cancelled
from paramo.group import Group
from paramo.job import Job
from paramo.rules import BSP
from paramo.torch import translate
from paramo.torch.dense_set import DenseSet
from paramo.torch.messages import warn, warn_resumed
from paramo.torch.replica import Replica, decode
from paramo.torch.rows import all_rows, table_name
from paramo.torch.run import Run
from paramo.torch.table_set import TableSet

_JOB_LEASE = 3.0
_SNAPSHOT_POLL_SECONDS = 0.005


class HybridRun(Run):
    """A worker is in the BSP job only while it is in the group.

    Each round moves all members to the highest clock among them, and a step
    ends with a round after its pushes. A pull therefore never waits for a live
    worker, which may itself be waiting for the group.
    """

    _group: Group
    job: Job

    def __init__(
        self,
        cluster: Cluster,
        name: str,
        replica: Replica,
        checkpoint_steps: int | None,
        dense: DenseSet,
        tables: TableSet,
        is_scaled: bool,
    ) -> None:
        super().__init__(cluster, name, replica, checkpoint_steps)
        self._dense, self._tables, self._is_scaled = dense, tables, is_scaled
        self._job_options: dict[str, Any] = {}
        self.is_finished = False

    def join(self, signature: str, options: Mapping[str, Any]) -> Group:
        lease = options.get("lease", _JOB_LEASE)
        self._job_options = {
            "workers": options["size"],
            "timeout": options["timeout"],
            "lease": lease,
        }
        for rows, group in sorted(
            self._tables.groups().items(), key=lambda item: item[0].name
        ):
            rule = rows.rule or translate.rule_of(
                self._replica.optimizer, group
            )
            signature += f"{rows.name}: {rows.count}x{rows.dim} {rule.name}\n"
        # The job gives up on a silent worker before the group replaces it.
        longer = {"lease": 1.5 * lease, "_joins_snapshots": True}
        self._group = super().join(signature, {**options, **longer})
        return self._group

    @contextlib.contextmanager
    def in_job(self) -> Iterator[None]:
        """The job ends only with the run, so that any restart resumes it."""
        if self.status.is_finished():  # a join would start the job anew
            raise self.status.refusal()
        self.job = self._cluster.job(
            table_name(f"{self._name}-job"), sync=BSP(), **self._job_options
        ).__enter__()
        try:
            self.job._joined()
            yield
        finally:
            if self.is_finished:
                self.job.__exit__(None, None, None)
            else:
                left = Cancelled("left the unfinished run")
                self.job.__exit__(Cancelled, left, None)

    @property
    def clock(self) -> int:
        return self.job.step

    def advance(self, clock: int) -> None:
        if self.job.step < clock:
            self.job._core.push([], clock=clock - 1, examples=0, ends_step=True)
            self.job._begin_step(clock)

    def has_overflow(self) -> bool:
        return self._is_scaled and any(
            (held := rows.gradient.get()) and not held[1].isfinite().all()
            for rows in self._tables.groups()
        )

    def own_steps(self) -> int:
        return 0  # the cluster's tables decide which state is valid

    def lead(self) -> None:
        tables, naming = self._tables, self._dense.naming
        is_unfinished = self.job._core.first_clock and self._store.exists()
        if tables.existing == "reset" and is_unfinished:
            tables.existing = "resume"
            warn(
                f'job {self.job.name!r} is unfinished, so existing="reset" '
                "resumes it. To start again, stop all workers and call "
                f"cluster.delete_job({self.job.name!r})"
            )
        with self._outside_job():
            if tables.existing == "reset":
                for rows in tables.groups():
                    rows.check_options()
                self._dense.drop()
            naming.load()
            naming.check_tables()
            if saved := self._store.load():
                self._resume(*saved)
            tables.bind()
            if not saved:
                self.save()
            self._dense.record_names()
            self.status.begin()

    def open_tables(self) -> None:
        """Opens the tables that the leader has created."""
        self._keep_rows()
        with self._outside_job():
            self._tables.bind()

    def at_boundary(self, is_leader: bool) -> None:
        """All have pushed the last step, and this one holds back the next."""
        core = self._group._core
        if is_leader and core.snapshot_pending() and self._try_save():
            core.await_snapshot(self.clock)
            is_leader = False
        super().at_boundary(is_leader)

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """Lets snapshots proceed, while this worker waits between two steps."""
        core, clock, done = self._group._core, self.clock, threading.Event()

        def answer() -> None:
            while not done.wait(_SNAPSHOT_POLL_SECONDS):
                if core.snapshot_pending():
                    core.await_snapshot(clock)

        thread = threading.Thread(target=answer, name="paramo-pause")
        thread.start()
        try:
            yield
        finally:
            done.set()
            thread.join()

    def finish(self) -> None:
        self.save()
        self.status.finish()

    def _resume(self, parts: list[bytes], clock: int) -> None:
        self._load(*map(decode, parts))
        if self._tables.existing is None:
            warn_resumed(self._name)
        if self.job._core.first_clock > clock:
            warn(
                f"the dense layers of {self._name!r} resume from their "
                f"checkpoint of step {self._replica.progress.steps}, but the "
                "tables have later steps. Restore a snapshot to make them agree"
            )
        self._keep_rows()

    def _keep_rows(self) -> None:
        self._tables.existing = "resume"
        held = self._tables.groups()
        for rows in all_rows():
            if rows.cluster is self._cluster and (
                rows in held or rows.has_own_rule
            ):
                rows.existing = "resume"

    @contextlib.contextmanager
    def _outside_job(self) -> Iterator[None]:
        """Writes in a job wait for peers, who here wait for this worker."""
        self._cluster._job = None
        try:
            yield
        finally:
            self._cluster._job = self.job
