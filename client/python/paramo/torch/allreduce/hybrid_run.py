"""The job and the tables of a hybrid run."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from paramo.errors import Cancelled, FailedPrecondition
from paramo.group import Group
from paramo.job import Job
from paramo.rules import BSP
from paramo.torch import peers
from paramo.torch.allreduce.replica import Replica
from paramo.torch.allreduce.run import Run, Save, steps_of
from paramo.torch.messages import warn, warn_resumed
from paramo.torch.model.adapt import Adaptation
from paramo.torch.model.bound import BoundModel
from paramo.torch.model.decision import Action
from paramo.torch.model.store import Phase
from paramo.torch.names import table_name
from paramo.torch.step.table_set import TableSet
from paramo.torch.tensor import gradient
from paramo.torch.table.rows import Rows, all_rows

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
        model: BoundModel,
        replica: Replica,
        existing: str | None,
        checkpoint_steps: int | None,
        tables: TableSet,
        is_scaled: bool,
    ) -> None:
        super().__init__(model, replica, existing, checkpoint_steps)
        self._tables, self._is_scaled = tables, is_scaled
        self._job_options: dict[str, Any] = {}
        self.is_finished = False
        self.session: Callable[[], int] | None = None  # once it takes batches

    def join(self, signature: str, options: Mapping[str, Any]) -> Group:
        lease = options.get("lease", _JOB_LEASE)
        self._job_options = {
            "workers": options["size"],
            "timeout": options["timeout"],
            "lease": lease,
        }
        rules = self._tables.rules()
        for rows in sorted(rules, key=lambda rows: rows.declared):
            rule = (rows.rule or rules[rows]).name
            signature += f"{rows.declared}: {rows.count}x{rows.dim} {rule}\n"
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
        self.job._is_renewable = True
        try:
            peers.join(self.job)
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

    @property
    def identity(self) -> int:
        return self.session() if self.session else -1 - self.job.rank

    def advance(self, clock: int) -> None:
        job = self.job
        if job.step < clock:
            try:
                job._core.push([], clock=clock - 1, examples=0, ends_step=True)
            except FailedPrecondition as error:
                if not job._survives(error):
                    raise
            job._begin_step(clock)

    def has_expired(self) -> bool:
        return self.job._has_expired()

    def renew(self) -> None:
        """No peer pulls meanwhile, and the next round aligns the clocks."""
        if self.has_expired():
            self._patiently(self.job._renew)

    def has_overflow(self) -> bool:
        if not self._is_scaled:
            return False
        grads = gradient.get_all(list(self._tables.gradients().values()))
        return not gradient.all_finite([x[1] for x in grads if x])

    def own_steps(self) -> int:
        """Running members come first, because they are training the tables."""
        return self._replica.progress.steps - (1 << 62)

    def lead(self) -> None:
        model, phase = self._model, self._store.phase()
        self._start_job()
        with self._outside_job():
            action, saved = self._begin()
            if action.keeps:
                model.resume_tables()
                if self._existing or phase is Phase.CONTINUED:
                    self._tables.existing = "resume"
            if not saved and self._replica.progress.steps:
                self._check_own_rows()
            if saved and not self._resume(saved, phase):
                saved = None
            elif action.keeps and not saved:
                self._load_values()
            self._tables.bind()
            model.record()
            if not saved or self.clock < saved[2]:  # the job has begun anew
                self.save()
            self._end_start(action)

    def open_tables(self) -> None:
        """Opens the tables that the leader has created."""
        self._keep_rows()
        with self._outside_job():
            self._model.reload()
            self._model.resume_tables()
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

    def _start_job(self) -> None:
        """The group has stopped waiting for missing workers, so the job must.

        It starts once all its ranks have joined, even if some leave at once.
        """
        with contextlib.ExitStack() as stack:
            for _ in range(self._job_options["workers"] - self._group.size):
                with contextlib.suppress(FailedPrecondition):  # a worker came
                    stand_in = self._cluster._core.join(self.job._spec)
                    stack.callback(stand_in.leave, "")

    def _has_steps(self) -> bool:
        return bool(self.job._core.first_clock)

    def _reset(self, action: Action) -> None:
        if action is Action.RESET:
            self._tables.existing = "reset"
            for rows in self._tables.groups():
                rows.check_options()
            self._tables.reset_moments()
        elif self._existing == "adapt":
            self._tables.existing = "resume"
        super()._reset(action)

    def _adapt(self, adaptation: Adaptation) -> None:
        adaptation.run({}, self._tables.rules(), self._fits)

    def _resume(self, saved: Save, phase: Phase | None) -> bool:
        """Loads the save, unless this worker's own checkpoint is newer.

        The tables stay either way, because a checkpoint may lack them.
        """
        steps, own = steps_of(saved), self._replica.progress.steps
        now, clock = self.job._core.first_clock, saved[2]
        tables: int | None = None  # their step, if it is known
        if own and any(rows.is_restored for rows in self._own_rows()):
            tables = own
        elif phase is Phase.CONTINUED or (self._model.is_copy and not now):
            tables = steps
        elif now >= max(clock, 1):
            tables = steps + now - clock
        if own <= steps:
            self._load(saved)
        if self._tables.existing is None:
            warn_resumed(self._name)
        if tables != max(own, steps):
            source = "their save" if own <= steps else "this worker's file"
            doubt = (
                "may have other steps, of which a deleted job leaves no record"
                if tables is None
                else f"are at step {tables}"
            )
            warn(
                f"the dense layers of {self._name!r} resume from {source} of "
                f"step {max(own, steps)}, but the tables {doubt}. To make them "
                f"agree, restore a snapshot, or call {self._call('reset_run')} "
                "and load a checkpoint that includes the tables"
            )
        self._keep_rows()
        return own <= steps

    def _check_own_rows(self) -> None:
        """Warns of tables that this worker's checkpoint does not give."""
        for rows in self._own_rows():
            if rows.staged is None and not rows.is_restored:
                warn(
                    "the dense layers start from this worker's checkpoint of "
                    f"step {self._replica.progress.steps}, but {rows.name} "
                    "does not, and may be from another step. Load it too, "
                    "before distribute"
                )

    def _own_rows(self) -> list[Rows]:
        held = self._tables.groups()
        return [
            rows
            for rows in all_rows()
            if rows.cluster is self._cluster
            and (rows in held or rows.has_own_rule)
        ]

    def _keep_rows(self) -> None:
        self._tables.existing = "resume"
        for rows in self._own_rows():
            rows.resume()

    def _call(self, function: str) -> str:
        return f"paramo.torch.{function}({self._name!r})"

    @contextlib.contextmanager
    def _outside_job(self) -> Iterator[None]:
        """Writes in a job wait for peers, who here wait for this worker."""
        self._cluster._job = None
        try:
            yield
        finally:
            self._cluster._job = self.job
