"""The answer of a call that does not wait."""

from __future__ import annotations

import concurrent.futures
import contextlib
import threading
from typing import Any, Generator, Generic, TypeVar, cast

from paramo import gpu
from paramo.step_meter import Phase, StepMeter

T = TypeVar("T")


class Future(concurrent.futures.Future, Generic[T]):  # type: ignore[type-arg]
    """A `concurrent.futures.Future` that can be awaited, too.

    It is ready at the latest at the call's deadline, and cannot be cancelled:
    the arrays of the call are in use until then.

    For a pull, `result` is the fastest way to wait, because the calling thread
    reads the response itself.

    One thread runs the callbacks in order; one that is added to a completed
    future runs at once. A callback may take locks, pull, push or close the
    cluster. It delays all other futures, so it must not wait for one.
    `Cluster.close`, `Cluster.flush` and the interpreter's exit wait for
    callbacks, so do not hold a lock then that a callback takes.

    >>> import paramo, numpy as np
    >>> table = getfixture("cluster").table("futures", dim=2)
    >>> table.pull_async(np.arange(3)).result().shape
    (3, 2)
    """

    def __init__(self, meter: StepMeter | None = None, phase: str = "") -> None:
        super().__init__()
        self._meter, self._phase = meter, phase
        self._answer: T | None = None
        self.set_running_or_notify_cancel()

    def result(self, timeout: float | None = None) -> T:
        if self._answer is not None:  # ready: no lock, and no wait to time
            return self._answer
        with Phase(self._meter, self._phase):
            return cast(T, super().result(timeout))

    def __await__(self) -> Generator[Any, None, T]:
        import asyncio  # costs 30 ms to import, and not everybody awaits
        return cast("Generator[Any, None, T]",
                    asyncio.wrap_future(self).__await__())

    def _settle(self, answer: T | None, error: BaseException | None) -> None:
        if error is not None:
            self.set_exception(error)
        else:
            self.set_result(answer)
            self._answer = answer


class PullFuture(Future[T]):
    """Collects its result at the first use, so `result` can wait in C++."""

    _pull: Any = None  # until the future is settled

    def __init__(self, pull: Any, parts: list[Any], rows: T,
                 meter: StepMeter | None) -> None:
        super().__init__(meter, "pull")
        self._pull, self._rows = pull, rows
        self._staged = [part for part in parts if type(part[2]) is gpu.Staged]
        if self._staged:
            self._collect(wait=False)  # `flush` must imply the copy to the GPU

    # Every method of the base class, `wait` and `as_completed` take this lock.
    @property
    def _condition(self) -> threading.Condition:
        self._collect(wait=False)
        return self._lock

    @_condition.setter
    def _condition(self, lock: threading.Condition) -> None:
        self._lock = lock

    def result(self, timeout: float | None = None) -> T:
        if timeout is None and self._pull is not None:
            with Phase(self._meter, self._phase):
                self._collect(wait=True)
        return super().result(timeout)

    def _collect(self, wait: bool) -> None:
        if (pull := self._pull) is not None:
            pull.report(self._finish, wait)

    def _finish(self, error: BaseException | None) -> None:
        try:
            if error is None:
                gpu.deliver(self._staged)
        except RuntimeError as failed:
            error = failed
        self._pull, self._staged = None, []
        # Ctrl-C may have interrupted an earlier call after it had settled.
        with contextlib.suppress(concurrent.futures.InvalidStateError):
            self._settle(self._rows, error)
