"""Averages the gradients during each backward pass."""

from __future__ import annotations

import contextlib
import functools
import threading
from collections.abc import Sequence
from concurrent.futures import Future, ThreadPoolExecutor

import torch
from torch import Tensor

from paramo._core import fault_point
from paramo.errors import Aborted
from paramo.torch import private
from paramo.torch.allreduce.agenda import Agenda, Header, Kind
from paramo.torch.allreduce.member import Member, Request
from paramo.torch.run.timing import Timing


class BackwardHooks:
    """Reduces full buckets on a thread while the backward pass continues.

    The pass ends with the rest of the round. Anything unusual, such as a
    failure or a joiner, is left to that end.

    Attributes:
        weight: of this worker's gradients.
        is_paused: backward passes only accumulate.
        is_reduced: the gradients are the workers' mean.
        is_first: there was no round since the last step.
        gradients: counts those that backward passes have produced.
    """

    def __init__(
        self, member: Member, parameters: Sequence[Tensor], timing: Timing
    ) -> None:
        self._timing = timing
        self._member = member
        self._buckets = member.buckets
        self.weight = 1.0
        self.is_paused = False
        self._is_counted = True
        self.is_first = True
        self.gradients = 0
        self.is_reduced = False
        self._overlaps = True
        self._in_pass = self._pass_overlaps = False
        self._thread = ThreadPoolExecutor(1, "paramo-reduce")
        self._tasks: list[Future[None]] = []
        self._submitted = 0  # buckets
        self._agenda: Agenda | None = None  # the thread's, while it has tasks
        self._changed_thread: threading.Thread | None = None
        self._stay_on_this_thread()
        self._hooks = []
        for index, parameter in enumerate(parameters):
            if parameter.is_floating_point():
                trained = parameter.requires_grad  # it may be unfrozen later
                self._hooks.append(
                    parameter.requires_grad_().register_post_accumulate_grad_hook(
                        functools.partial(self._on_gradient, index)
                    )
                )
                parameter.requires_grad_(trained)

    @property
    def counted_weight(self) -> float:
        """0 unless the last round included this worker's gradients."""
        return self.weight if self._is_counted else 0

    def before_step(self) -> None:
        """Reduces the gradients, unless the last backward pass has."""
        self.cancel()
        if not self.is_reduced:
            self.reduce()
        # The hybrid compares the workers' gradients in its step instead.
        elif not self._member.job and self._buckets.has_new_gradient():
            self.reduce()
            steps = max(x.steps for x in self._member.tally.headers)
            if self._member.is_current and steps > self._member.progress.steps:
                raise self._member.refuse_loop(has_peers=True)

    def after_step(self) -> None:
        self.weight = 1.0
        self.is_first = True
        self.is_reduced = False
        self._buckets.computed = set()
        self._member.seat.after_step()
        self._stay_on_this_thread()  # another run may have closed

    def reduce(self, agenda: Agenda | None = None) -> None:
        fault_point("run.step.reducing")
        outcome = self._member.perform(self._request(), agenda)
        fault_point("run.step.reduced")
        self._is_counted = outcome is not None and (
            outcome.agenda.share > 0 or self._member.tally.offered.is_replay
        )
        self.is_first = False
        self.is_reduced = True

    def cancel(self) -> None:
        """Abandons the round of a backward pass that raised an error."""
        if self._in_pass:
            self._abandon()
            self._in_pass = False
            self._member.seat.end_pass()

    def close(self) -> None:
        self.cancel()
        for hook in self._hooks:
            hook.remove()
        self._thread.shutdown()
        if self._changed_thread is threading.current_thread():
            torch.autograd.set_multithreading_enabled(True)

    def _stay_on_this_thread(self) -> None:
        """Keeps autograd from running a GPU's pass on a thread of its own.

        The pass ends by waiting for the peers. That thread cannot handle Ctrl-C
        or SIGTERM meanwhile, and a peer in this process may need it too.
        """
        if private.backward_uses_threads():  # a setting of each thread
            torch.autograd.set_multithreading_enabled(False)
            self._changed_thread = threading.current_thread()

    def _request(self) -> Request:
        return Request(Kind.GRADIENTS, self.is_first, self.weight)

    def _on_gradient(self, index: int, _: Tensor) -> None:
        self.is_reduced = False
        self.gradients += 1
        self._buckets.computed.add(index)
        if self.is_paused:
            return
        if not self._in_pass:
            self._in_pass = True
            self._pass_overlaps = self._member.seat.begin_pass()
            private.after_backward(self._end_pass)
        overlaps = self._overlaps and self._pass_overlaps
        if not (overlaps and self._member.is_current):
            return
        buckets = self._buckets
        if not buckets.fill(index):
            # Reentrant checkpointing adds to a shared weight several times.
            self._overlaps = False
            self._abandon()
        elif self._submitted < buckets.ready < len(buckets):
            first = not self._tasks
            header = self._member.header(self._request()) if first else None
            self._submitted = buckets.ready
            self._tasks.append(
                self._thread.submit(self._reduce_early, header, buckets.ready)
            )

    def _reduce_early(self, header: Header | None, count: int) -> None:
        if header is not None:
            self._agenda = self._member.announce(header)
        agenda = self._agenda
        if (
            agenda is not None
            and agenda.kind == Kind.GRADIENTS
            and self._member.layout(agenda) == self._buckets.layout
        ):
            self._buckets.reduce(agenda, count)

    def _end_pass(self) -> None:
        agenda = self._collect()
        self._in_pass = False
        self._member.seat.end_pass()
        self.reduce(agenda)

    def _abandon(self) -> None:
        if self._tasks:
            self._member.group.abort()
        self._collect()
        if self._pass_overlaps:
            self._buckets.reset()

    def _collect(self) -> Agenda | None:
        """Waits for the thread. The next call raises Aborted again."""
        for task in self._tasks:
            with (
                self._timing.waiting(),
                self._member.seat.waiting(Kind.GRADIENTS),
            ):
                task.exception()
        tasks = self._tasks
        agenda = self._agenda
        self._tasks = []
        self._agenda = None
        self._submitted = 0
        with contextlib.suppress(Aborted):
            for task in tasks:
                task.result()
        return agenda
