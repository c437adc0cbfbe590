"""Splits a worker's steps into phases, for the dashboard and the trace."""

from __future__ import annotations

from collections import deque
from math import ceil
from threading import get_ident
from time import perf_counter

from paramo import _core
from paramo.errors import FailedPrecondition
from paramo.trace import Span, Trace

PHASES = ("input", "pull", "compute", "push", "wait")
_WINDOW_SECONDS = 1.0
_WINDOW_STEPS = 1024
_SUMMARY_SECONDS = 0.1  # less than the period of heartbeats
_SPANS_MAX = 4096  # of one step


class StepMeter:
    """Measures the thread that ends steps; other threads overlap with it.

    That thread is always in exactly one phase, by default "compute".
    """

    def __init__(self, cluster: _core.Cluster, trace: Trace | None) -> None:
        self.thread = get_ident()
        self._cluster, self._first_stats = cluster, cluster.stats
        self._parked_us = self._first_stats["parked_us"]
        self._trace = trace
        self._phase = "compute"
        self._step_began = self._phase_began = perf_counter()
        self._seconds = dict.fromkeys(PHASES, 0.0)
        self._spans: list[Span] = []
        self._steps: deque[tuple[float, float | None, dict[str, float]]] = (
            deque(maxlen=_WINDOW_STEPS))
        self._summary: dict[str, float] = {}
        self._summarized = 0.0

    def switch(self, phase: str) -> str:
        """Begins a phase and returns the previous one."""
        now = perf_counter()
        previous, self._phase = self._phase, phase
        if previous in ("pull", "push"):  # a push may carry pulls
            # Servers report how long the sync policy has held pulls back.
            parked_us = self._stats()["parked_us"]
            parked = (parked_us - self._parked_us) / 1e6
            self._parked_us = parked_us
            if parked > 0:
                self._count("wait", min(now, self._phase_began + parked))
        self._count(previous, now)
        return previous

    def end_step(self, loss: float | None) -> dict[str, float]:
        """Returns a recent result of `summarize`."""
        self.thread = get_ident()
        self.switch(self._phase)
        now = self._phase_began
        self._steps.append((now, loss, self._seconds))
        if self._trace:
            self._trace.add_step(
                [("step", self._step_began, now), *self._spans], loss)
        self._step_began = now
        self._seconds, self._spans = dict.fromkeys(PHASES, 0.0), []
        if now - self._summarized >= _SUMMARY_SECONDS:
            self._summary, self._summarized = self.summarize(), now
        return self._summary

    def summarize(self) -> dict[str, float]:
        """Returns means over the last second of steps, and traffic totals."""
        steps = [(loss, seconds) for at, loss, seconds in list(self._steps)
                 if self._step_began - at <= _WINDOW_SECONDS]
        if not steps:
            return {}
        summary = {phase: 1e3 * sum([step[phase] for _, step in steps])
                   / len(steps) for phase in PHASES}
        losses = [loss for loss, _ in steps if loss is not None]
        summary["loss"] = (sum(losses) / len(losses) if losses
                           else self._summary.get("loss", 0.0))
        totals = sorted(sum(step.values()) for _, step in steps)
        for rank in (50, 99):
            index = ceil(rank * len(steps) / 100) - 1
            summary[f"p{rank}"] = 1e3 * totals[index]
        for name, value in self._stats().items():
            summary[name] = value - self._first_stats[name]
        return summary

    def close(self) -> None:
        self.thread = 0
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
    """A `with` block that counts toward a phase, if there is a meter."""

    __slots__ = ("_meter", "_name", "_outer")

    def __init__(self, meter: StepMeter | None, name: str) -> None:
        self._meter = meter if meter and meter.thread == get_ident() else None
        self._name = name

    def __enter__(self) -> None:
        if self._meter:
            self._outer = self._meter.switch(self._name)

    def __exit__(self, *error: object) -> None:
        if self._meter:
            self._meter.switch(self._outer)
