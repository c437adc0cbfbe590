"""The job in which the workers of a hybrid run train its tables."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Iterator
from typing import Any

from paramo.errors import Cancelled, FailedPrecondition, ParamoError
from paramo.group import Group
from paramo.internal import Membership
from paramo.job import Job, _is_failure
from paramo.torch.data.receipts import keys_on_all_shards
from paramo.torch.step.table_set import TableSet
from paramo.torch.table.gradients import gradient
from paramo.torch.tensor import foreach

_SNAPSHOT_POLL_SECONDS = 0.005
_ROUND_SECONDS = 4.0  # half of the time for which a snapshot waits


class GroupJob(Membership):
    """A worker is in this BSP job only while it is in the group.

    Each round moves all members to the highest clock among them, and a step
    ends with a round after its pushes are sent. A pull therefore never waits
    for a live worker, which may itself be waiting for the group.

    Attributes:
        session: returns this worker's, once it takes batches.
    """

    def __init__(
        self, job: Job, group: Group, tables: TableSet, is_scaled: bool
    ) -> None:
        """`is_scaled`: a `GradScaler` scales the tables' gradients."""
        super().__init__(job)
        self._snapshots = group._core
        self._tables = tables
        self._is_scaled = is_scaled
        self.session: Callable[[], int] | None = None

    def leave(self, kind: Any, error: Any = None, *_: Any) -> None:
        """The job ends only with the run, so that any restart resumes it."""
        if kind and not _is_failure(error):
            kind, error = Cancelled, Cancelled("left the unfinished run")
        self.job.__exit__(kind, error, None)

    @property
    def identity(self) -> int:
        """The name under which this member owns lanes of the data."""
        return self.session() if self.session else -1 - self.job.rank

    def advance(self, clock: int) -> None:
        """Ends the job's steps below `clock`, without waiting for peers."""
        if self.job.step < clock:
            try:
                self.end_step(clock - 1)
            except FailedPrecondition as error:
                if not self.survives(error):
                    raise
            self.begin_step(clock)

    def has_overflow(self) -> bool:
        """Whether a gradient that the group does not reduce is not finite."""
        held = self._tables.gradients().values() if self._is_scaled else ()
        return not foreach.all_finite(gradient.flat(list(held)))

    def admit_snapshot(self, save: Callable[[], object]) -> bool:
        """Lets a snapshot that waits take its cut, if `save` succeeds.

        All workers have sent the last step, and this one holds back the next.
        """
        is_ready = self._snapshots.snapshot_pending() and self._has_last_step()
        if is_saved := bool(is_ready and save()):
            self._snapshots.await_snapshot(self.job.step)
        return is_saved

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        done = threading.Event()

        def answer() -> None:
            while not done.wait(_SNAPSHOT_POLL_SECONDS):
                self.admit_snapshot(lambda: True)

        thread = threading.Thread(target=answer, name="paramo-pause")
        thread.start()
        try:
            yield
        finally:
            done.set()
            thread.join()

    def _has_last_step(self) -> bool:
        """Waits for the peers' pushes, because a cut leaves out open rounds."""
        for rows in self._tables.groups():
            if rows.table is not None:
                keys = keys_on_all_shards(rows.table, rows.cluster.shards)
                try:
                    self.await_rounds(rows.table, keys, _ROUND_SECONDS)
                except ParamoError:
                    return False
                break
        return True
