"""Shows a worker that trains without a job in the list of jobs."""

from __future__ import annotations

from paramo.connection import Connection
from paramo.job import Job
from paramo.rules import Async
from paramo.step_meter import StepMeter


class Listing(Job):
    """A job in which a worker only reports its steps and hears of a stop.

    It is not part of the public API. The connection's pulls and pushes do not
    belong to it, and the constructor does not wait for the coordinator.
    """

    def __init__(self, cluster: Connection, name: str) -> None:
        super().__init__(cluster, name, Async(), 1, lease=None)
        self._core = cluster._core.list_worker(name)
        self._meter = StepMeter(cluster._core, self._core, None)

    def count_step(self, loss: float | None, examples: int) -> None:
        """Records a finished step. `examples` is 0 if it is unknown."""
        self._local_steps += 1
        self._record_step(loss, examples)

    def close(self, error: BaseException | None = None) -> None:
        """The list then shows `error` as the reason, or else "done"."""
        self._depart(None if error is None else type(error), error)
