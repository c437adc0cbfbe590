"""Saves what PowerSGD has not sent yet, which differs among the workers."""

from __future__ import annotations

import uuid
from collections.abc import Callable

from paramo.errors import DeadlineExceeded, Unavailable
from paramo.torch.allreduce.replica import Replica
from paramo.torch.messages import warn
from paramo.torch.model.store import ModelStore
from paramo.torch.model.values import decode, encode
from paramo.torch.model.writer import Writer

_PREFIX = "replica/residual/"  # followed by STEPS/WORKER


class Residuals:
    """Each worker writes its own record, so a save needs no further round.

    PowerSGD is linear: its results depend only on the sum of the residuals. The
    worker that loads a save takes that sum, whatever the number of workers. A
    record that a kill has prevented is missing from it; none counts twice.
    """

    def __init__(
        self, store: ModelStore, writer: Writer, replica: Replica
    ) -> None:
        self._store = store
        self._writer = writer
        self._replica = replica
        self._worker = uuid.uuid4().hex  # ranks change
        self._saved: tuple[int, int] | None = None  # steps and deliveries

    @property
    def exist(self) -> bool:
        buckets = self._replica.buckets
        return buckets is not None and buckets.is_compressed

    def start_save(self) -> None:
        """Called between steps, on all workers. It never waits."""
        if not self._writer.is_busy(_PREFIX) and (task := self._prepare()):
            steps = self._replica.progress.steps
            self._writer.start(_PREFIX, f"the residuals of step {steps}", task)

    def save(self) -> None:
        """As `start_save`, but it returns when they are stored."""
        self._writer.wait()
        try:
            if task := self._prepare():
                task()
        except (DeadlineExceeded, Unavailable) as error:
            steps = self._replica.progress.steps
            warn(f"skipping the residuals of step {steps}: {error}")

    def drop_outdated(self, steps: int) -> None:
        """Called after a save of the replica at `steps`."""
        if self.exist:
            self._drop([k for k, x in self._stored().items() if x < steps])

    def resume(self, is_wanted: bool) -> None:
        """Loads the records of the replica's step, and deletes the others."""
        steps = self._replica.progress.steps
        buckets = self._replica.buckets
        stored = self._stored()
        own = [k for k, x in stored.items() if is_wanted and x == steps]
        if buckets and self.exist:
            for name in own:  # one at a time, since each has the model's size
                for data in self._store.read([name]).values():
                    buckets.add_residuals(decode(data))
        self._drop([name for name in stored if name not in own])

    def _prepare(self) -> Callable[[], None] | None:
        """Copies the residuals, and returns the task that stores them."""
        steps = self._replica.progress.steps
        buckets = self._replica.buckets
        # Before its first reduction, a worker has only what is already stored.
        if not (buckets and buckets.deliveries):
            return None
        now = steps, buckets.deliveries
        if now == self._saved or not (residuals := buckets.residuals()):
            return None

        rank = buckets.group.rank

        def write() -> None:
            name = f"{_PREFIX}{steps}/{self._worker}"
            data = encode(residuals)
            self._store.await_turn(rank)
            self._store.write({name: data})
            self._saved = now

        return write

    def _stored(self) -> dict[str, int]:
        return {
            name: int(name.removeprefix(_PREFIX).partition("/")[0])
            for name in self._store.names(_PREFIX)
        }

    def _drop(self, names: list[str]) -> None:
        if names:
            self._store.write(dict.fromkeys(names))
