"""The part of a step that updates the dense layers on the workers."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable
from typing import Any

import numpy as np
import torch
from torch import Tensor
from torch.optim import Optimizer

from paramo._core import fault_point
from paramo.torch.allreduce.agenda import Agenda, Kind
from paramo.torch.allreduce.loop_checks import LoopChecks
from paramo.torch.allreduce.member import Request
from paramo.torch.allreduce.team import GroupTeam
from paramo.torch.messages import invalid, warn
from paramo.torch.model import finite
from paramo.torch.run import interrupts
from paramo.torch.run.placement import Send, Step, average, weighted_mean
from paramo.torch.run.state import RunState
from paramo.torch.step import optimizer_state, table_set
from paramo.torch.step.flight import Flight
from paramo.torch.step.pipeline import Push
from paramo.torch.table import combined
from paramo.torch.tensor import samples


class Update:
    """Attributes:
    has_batch: this worker's batch is a part of the current step.
    """

    def __init__(self, state: RunState, team: GroupTeam) -> None:
        self._state, self._team = state, team
        self._member, self._backward = team.member, team.backward
        self._replica = team.member.replica
        self._iteration = team.member.saves.iteration
        self.checks, self.has_batch, self._is_applying = (
            LoopChecks(),
            True,
            False,
        )

    def watch_optimizers(self, cleanup: contextlib.ExitStack) -> None:
        """Follows the steps of the wrapped optimizer and those in `state=`."""
        members = combined.members_of(self._state.optimizer)
        hooks = [x.register_step_pre_hook(self._refuse) for x in members]
        for name, other in self._state.extras.items():
            if isinstance(other, Optimizer) and not self._team.local:
                before = self._iteration.begin_other_update
                after = functools.partial(self._after_other_step, name)
                hooks.append(other.register_step_pre_hook(before))
                hooks.append(other.register_step_post_hook(after))
        for hook in hooks:
            cleanup.enter_context(hook)

    def reduce(self, step: Step) -> Push | None:
        member, backward, job = self._member, self._backward, self._member.job
        self._team.check_open()
        if job and job.leases_data:
            raise invalid(
                "job.shards() needs servers of release 0.4.0 in the hybrid",
                "upgrade them, or loop over optimizer.batches(loader)",
            )
        if local := self._team.local:
            self.has_batch = local.before_step(member)
            self._iteration.begin()
        elif step.closure and self._state.policy.repeats_closure:
            self.has_batch = True  # each evaluation reduces its gradients
        else:
            backward.before_step()
            self.has_batch = member.is_current
        step.updates = self.has_batch and self._unscale(step)
        if not (job and self.has_batch):
            return None
        self._check_gradients(step)
        self._state.pipeline.tables.bind()
        if (weight := backward.counted_weight) != round(weight):
            raise invalid(
                f"weigh got {weight}, but tables need a whole number",
                "pass the number of examples",
            )
        counts = not member.tally.offered.is_void
        return Push(round(weight), bool(step.updates and weight), counts)

    def agree(self, step: Step, flight: Flight, send: Send) -> None:
        """Waits until all have pushed, and repairs gradients that differ.

        The dense update and the push follow the round's header, which shows
        that the gradients are equal. Beside release 0.4.0 the push is first,
        and the trailer waits for its response. The header never does, because
        peers without a batch end their step only when they have read it.
        """
        step.updates_first &= not self._member.has_released_peer
        if self._team.size == 1:
            step.reject(flight.rejection)
        elif rejection := flight.rejection:  # the peers go on with the step
            step.warning = (
                f"{rejection.message}, so the tables lack this worker's batch"
            )
        acknowledge = functools.cache(flight.acknowledge)

        def push(agenda: Agenda | None) -> bool:
            if not step.updates_first:
                step.is_refused = not acknowledge()
            elif agenda is None or agenda.is_agreed_step:
                send()
                fault_point("run.step.acknowledged")
            return flight.is_sent and not step.is_refused

        if not step.updates_first:
            send()
        grads = [p.grad for p in self._replica.parameters if step.updates]
        checksum = samples.checksum(x for x in grads if x is not None)
        weight = self._backward.weight
        ratio = step.examples / weight if step.examples and weight else 0.0
        request = Request(Kind.STEP, False, ratio, checksum)._replace(
            is_unsent=lambda: not flight.is_sent, push=push
        )
        outcome = self._team.perform(request)
        if outcome and not step.is_refused:
            self._compare(step, outcome.agenda)
            if not flight.is_sent:  # they are equal now
                outcome = self._team.perform(request._replace(checksum=0))
        if not self._member.is_current:
            step.updates = False
        if not flight.is_sent or not step.updates_first:
            push(None)
        if step.is_refused and outcome:
            if outcome.has_push:  # some peers take the step
                self._member.fall_behind()
            elif step.updates_first:
                self._member.saves.note_empty_step()

    def apply(self, step: Step) -> None:
        fault_point("run.step.updating")
        self._replica.follow_moves()
        closure = step.closure if self._state.policy.repeats_closure else None
        if closure:
            closure = functools.partial(self._evaluate, closure)
        self._is_applying = True
        result: Any
        self._iteration.begin_update(has_closure=bool(closure))
        try:
            with table_set.hiding_tables(self._state.optimizer) as optimizer:
                if closure:
                    result = optimizer.step(closure)
                else:
                    with interrupts.protected():
                        result = optimizer.step()
        finally:
            self._is_applying = False
        if self._state.policy.repeats_closure:
            step.result = result

    def create_moments(self) -> None:
        """Takes the step at rate 0 with which PyTorch prepares a checkpoint.

        It is not a step of the run, and needs no peer.
        """
        members = combined.members_of(self._state.optimizer)
        self._is_applying = True
        try:
            with table_set.hiding_tables(self._state.optimizer):
                for member in members:
                    member.step()
        finally:
            self._is_applying = False
        optimizer_state.zero_moments(members)

    def mean(self, values: Tensor, weight: float) -> Tensor:
        self._team.check_open()
        self._backward.cancel()
        parts = self._member.share(values.numpy().tobytes(), weight)
        ranks = [(torch.tensor(x.view(np.float64)), w) for x, w in parts]
        return weighted_mean(ranks, values)

    def average_rows(self) -> None:
        self._backward.before_step()
        pipeline, weight = self._state.pipeline, self._backward.counted_weight
        own = weight, pipeline.share() if weight else ({}, [])
        if ranks := self._team.gather(own):
            pipeline.set_mean([x[1] for x in ranks], [x[0] for x in ranks])

    def _compare(self, step: Step, agenda: Agenda) -> None:
        if not agenda.is_agreed_step:
            self._backward.reduce()
            self._check_gradients(step)
            step.warning = (
                "the workers changed the dense gradients differently, so they "
                "were averaged again. To clip by a norm that includes tables, "
                "call optimizer.average_gradients() after backward()"
            )
        elif len({agenda.headers[x].weight for x in agenda.ranks} - {0}) > 1:
            step.warning = (
                "step(examples=) comes too late to weight the gradients; "
                "call optimizer.weigh(examples) before backward()"
            )

    def _check_gradients(self, step: Step) -> None:
        """All workers have the same mean, and so decide alike."""
        if step.updates and self._state.model:
            step.reject(finite.check_gradients(self._state.model))

    def _evaluate(self, closure: Callable[[], Any]) -> Any:
        """A line search must see the same loss on all workers."""
        with self._iteration.evaluating():
            loss = closure()
        if self._team.local:
            return loss
        self._backward.before_step()
        weight = self._backward.weight
        return None if loss is None else average(self.mean, loss, weight)

    def _unscale(self, step: Step) -> bool:
        is_unknown = "scaler" not in self._state.extras and not self._team.local
        if step.found_inf is not None and is_unknown:
            warn("pass the GradScaler as scaler=, so that a joiner gets it")
        return step.unscale(self._state.optimizer)

    def _after_other_step(self, name: str, other: Optimizer, *_: Any) -> None:
        self._iteration.begin_other_update(other)  # after a closure
        self.checks.after_other_step(other, name, not self._backward.is_first)

    def _refuse(self, *_: Any) -> None:
        if not self._is_applying:
            raise invalid(
                "this optimizer was wrapped, and its own step() is not counted",
                "call step() on the optimizer that Paramo returned",
            )
