"""Splits a worker's steps into phases, for the dashboard and the trace."""

from __future__ import annotations

import contextlib
from collections import deque
from collections.abc import Iterator
from math import ceil
from threading import get_ident
from time import perf_counter

from paramo import _core
from paramo.errors import FailedPrecondition
from paramo.trace import Span, Trace

PHASES = ("input", "pull", "compute", "push", "wait")
# The values of WorkerState in paramo/job.h.
_STATES = {"input": 1, "compute": 1, "pull": 2, "push": 2, "wait": 3}
_STARTING, _SAVING, _EVALUATING = 4, 5, 6
_WINDOW_SECONDS = 1.0
_WINDOW_STEPS = 1024
_SUMMARY_SECONDS = 0.1  # less than the period of heartbeats
_SPANS_MAX = 4096  # of one step


class StepMeter:
    """Measures the thread that ends steps; other threads overlap with it.

    That thread is always in exactly one phase, by default "compute". The job's
    heartbeats carry the phase, or the reason for which no step ends.

    Attributes:
        evaluators: the runs whose model is being evaluated.
        sharing: if several meters time the same pulls and pushes, all of them.
    """

    def __init__(
        self, cluster: _core.Cluster, job: _core.Job, trace: Trace | None
    ) -> None:
        self.thread = get_ident()
        self._job: _core.Job | None = job
        self._is_starting = self._is_saving = False
        self.evaluators: set[int] = set()
        self.sharing: list[StepMeter] = []
        self._cluster, self._first_stats = cluster, cluster.stats
        self._parked_us = self._first_stats["parked_us"]
        self._trace = trace
        self._phase = "compute"
        self._step_began = self._phase_began = perf_counter()
        self._seconds = dict.fromkeys(PHASES, 0.0)
        self._spans: list[Span] = []
        self._steps: deque[tuple[float, float | None, dict[str, float]]] = (
            deque(maxlen=_WINDOW_STEPS)
        )
        self._summary: dict[str, float] = {}
        self._summarized = 0.0
        self.publish()

    def publish(self) -> None:
        """Passes the thread's state to the heartbeats. Threads: any."""
        state = _STATES[phase := self._phase]
        if phase != "wait":
            state = (
                _SAVING
                if self._is_saving
                else _STARTING
                if self._is_starting
                else _EVALUATING
                if self.evaluators
                else state
            )
        try:
            if job := self._job:
                job.set_state(state)
        except FailedPrecondition:  # another thread has closed the cluster
            pass

    def report_place(self, rank: int | None, collectives: int | None) -> None:
        """See WorkerPlace in paramo/job.h. Threads: any."""
        if job := self._job:
            job.report_place(rank, collectives)

    def note_start(self) -> None:
        """The worker is starting until its next step ends."""
        self._is_starting = True
        self.publish()

    @contextlib.contextmanager
    def saving(self) -> Iterator[None]:
        """Counts a block as a save, which is part of the phase "push"."""
        if self.thread != get_ident() or self._is_saving:
            yield
            return
        self._is_saving, outer = True, self._phase
        try:
            self.switch("push")
            yield
        finally:
            self._is_saving = False
            self.switch(outer)

    def switch(self, phase: str) -> str:
        """Begins a phase and returns the previous one."""
        now = perf_counter()
        previous, self._phase = self._phase, phase
        if previous in ("pull", "push"):  # a push may carry pulls
            # Servers report how long the sync policy has held pulls back.
            try:
                parked_us = self._cluster.parked_us()
            except FailedPrecondition:  # another thread has closed the cluster
                parked_us = self._parked_us
            parked = (parked_us - self._parked_us) / 1e6
            self._parked_us = parked_us
            if parked > 0:
                self._count("wait", min(now, self._phase_began + parked))
        self._count(previous, now)
        self.publish()
        return previous

    def count_as_wait(self, seconds: float) -> None:
        """Moves time of this step from "compute" to "wait"."""
        if self.thread == get_ident():
            self.switch(self._phase)
            moved = min(seconds, self._seconds["compute"])
            self._seconds["compute"] -= moved
            self._seconds["wait"] += moved

    def end_step(self, loss: float | None) -> dict[str, float]:
        """Returns a recent result of `summarize`."""
        self.thread, self._is_starting = get_ident(), False
        self.evaluators.clear()
        self.switch(self._phase)
        now = self._phase_began
        self._steps.append((now, loss, self._seconds))
        if self._trace:
            self._trace.add_step(
                [("step", self._step_began, now), *self._spans], loss
            )
        self._step_began = now
        self._seconds, self._spans = dict.fromkeys(PHASES, 0.0), []
        if now - self._summarized >= _SUMMARY_SECONDS:
            self._summary, self._summarized = self.summarize(), now
        return self._summary

    def summarize(self) -> dict[str, float]:
        """Returns means over the last second of steps, and traffic totals."""
        steps = [
            (loss, seconds)
            for at, loss, seconds in list(self._steps)
            if self._step_began - at <= _WINDOW_SECONDS
        ]
        if not steps:
            return {}
        summary = {
            phase: 1e3 * sum([step[phase] for _, step in steps]) / len(steps)
            for phase in PHASES
        }
        losses = [loss for loss, _ in steps if loss is not None]
        summary["loss"] = (
            sum(losses) / len(losses)
            if losses
            else self._summary.get("loss", 0.0)
        )
        totals = sorted(sum(step.values()) for _, step in steps)
        for rank in (50, 99):
            index = ceil(rank * len(steps) / 100) - 1
            summary[f"p{rank}"] = 1e3 * totals[index]
        for name, value in self._stats().items():
            summary[name] = value - self._first_stats[name]
        return summary

    def close(self) -> None:
        self.thread, self._job = 0, None
        if self in self.sharing:
            self.sharing.remove(self)
        if self._trace:
            self._trace.close()

    def _stats(self) -> dict[str, int]:
        try:
            return self._cluster.stats
        except FailedPrecondition:  # another thread has closed the cluster
            return self._first_stats

    def _count(self, phase: str, until: float) -> None:
        self._seconds[phase] += until - self._phase_began
        if self._trace and len(self._spans) < _SPANS_MAX:
            self._spans.append((phase, self._phase_began, until))
        self._phase_began = until


class Phase:
    """A `with` block that counts toward a phase, if there is a meter.

    Pulls and pushes within a wait, as when it polls, are part of that wait.
    """

    __slots__ = ("_meter", "_name", "_outers")

    def __init__(self, meter: StepMeter | None, name: str) -> None:
        self._meter, self._name = meter, name

    def __enter__(self) -> None:
        self._outers: list[tuple[StepMeter, str]] = []
        if not self._meter:
            return
        is_call = self._name in ("pull", "push")
        for meter in (is_call and self._meter.sharing) or (self._meter,):
            is_polling = is_call and meter._phase == "wait"
            if meter.thread == get_ident() and not is_polling:
                self._outers.append((meter, meter.switch(self._name)))

    def __exit__(self, *error: object) -> None:
        for meter, outer in self._outers:
            meter.switch(outer)
