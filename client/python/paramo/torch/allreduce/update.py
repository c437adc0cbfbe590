"""Supplies the phases of a step for dense layers on the workers."""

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
from paramo.torch.allreduce.pace import GroupPace
from paramo.torch.allreduce.team import GroupTeam
from paramo.torch.messages import invalid, warn
from paramo.torch.model import finite
from paramo.torch.run import interrupts
from paramo.torch.run.dense_optimizer import DenseOptimizer
from paramo.torch.run.placement import StepPlacement, average, weighted_mean
from paramo.torch.run.state import RunState
from paramo.torch.run.step import PROCEED, SKIP, Step, Verdict, rejection
from paramo.torch.step import accelerated, clipping
from paramo.torch.step.pending import PendingStep
from paramo.torch.step.pipeline import Push
from paramo.torch.table.gradients import gradient
from paramo.torch.tensor import samples


class Update(StepPlacement):
    """Averages the dense gradients, and steps the wrapped optimizer.

    Attributes:
        has_batch: this worker's batch is a part of the current step.
    """

    pace: GroupPace

    def __init__(self, state: RunState, team: GroupTeam) -> None:
        self._state = state
        self._team = team
        self._member = team.member
        self._backward = team.backward
        self._replica = team.member.replica
        self.dense = DenseOptimizer(state.optimizer, self._replica.parameters)
        self._iteration = team.member.saves.iteration
        self.checks = LoopChecks()
        self.has_batch = True
        self.has_mean_rows = False  # since the last step
        self._round: tuple[Request, Agenda | None] | None = None  # of `agree`

    def watch_optimizers(self, cleanup: contextlib.ExitStack) -> None:
        """Tracks the steps of the wrapped optimizer and those in `state=`."""
        self.dense.refuse_own_steps("is not counted", cleanup)
        for name, other in self._state.extras.items():
            if isinstance(other, Optimizer) and not self._team.local:
                before = self._iteration.begin_other_update
                after = functools.partial(self._after_other_step, name)
                cleanup.enter_context(other.register_step_pre_hook(before))
                cleanup.enter_context(other.register_step_post_hook(after))

    def reduce(self, step: Step) -> tuple[Push | None, Verdict]:
        member = self._member
        backward = self._backward
        job = self._member.job
        self._team.check_open()
        has_mean = self.has_mean_rows
        self.has_mean_rows = False
        if job and self._team.size > 1 and not has_mean:
            tables = self._state.pipeline.tables
            if gradient.any_modified(tables.all_gradients()):
                raise clipping.own_gradient_error()
        if local := self._team.local:
            self.has_batch = local.before_step(member)
            self._iteration.begin()
        elif step.closure and self._state.policy.repeats_closure:
            self.has_batch = True  # each evaluation reduces its gradients
        else:
            backward.before_step()
            self.has_batch = member.is_current
        has_gradients = self.has_batch and self._unscale(step)
        if not (job and self.has_batch):
            return None, PROCEED if has_gradients else SKIP
        self._state.pipeline.tables.bind()
        self._state.pipeline.start_downloads()
        verdict = self._check_gradients(has_gradients)
        if (weight := backward.counted_weight) != round(weight):
            raise invalid(
                f"weigh got {weight}, but tables need a whole number",
                "pass the number of examples",
            )
        counts = not member.tally.offered.is_void
        push = Push(round(weight), bool(verdict.updates and weight), counts)
        return push, verdict

    def review(self, pending: PendingStep) -> Verdict:
        """Takes the update despite rejected gradients if there are peers."""
        if pending.rejection is None:
            return PROCEED
        if self._team.size == 1 or pending.is_refused:
            return rejection(pending.rejection, pending.is_refused)
        message = pending.rejection.message
        return Verdict(
            warning=f"{message}, so the tables lack this worker's batch"
        )

    def agree(self, step: Step, unsent: bool, has_gradients: bool) -> Verdict:
        """Exchanges the header of the step's round, which shows whether the
        dense gradients are equal. Before an update, it repairs them first."""
        member = self._member
        verdict = PROCEED
        grads = [p.grad for p in self._replica.parameters if has_gradients]
        checksum = samples.checksum(x for x in grads if x is not None)
        weight = self._backward.weight
        ratio = step.examples / weight if step.examples and weight else 0.0
        request = Request(Kind.STEP, False, ratio, checksum, is_unsent=unsent)
        self._team.check_open()
        self._backward.cancel()
        while agenda := member.begin_round(request):
            if agenda.is_agreed_step or not unsent:
                break
            if member.end_round(request, agenda):
                verdict = self._average_again(has_gradients)
                request = request._replace(checksum=0)
        self._round = request, agenda
        if agenda is None:  # the peers have gone on without this worker
            return verdict._replace(updates=False)
        return _check_weights(agenda) if verdict is PROCEED else verdict

    def confirm(self, is_taken: bool, has_gradients: bool) -> Verdict:
        """Ends the step's round, and so waits until all workers have pushed."""
        assert self._round is not None
        (request, agenda) = self._round
        member = self._member
        if was_unsent := request.is_unsent:
            fault_point("run.step.acknowledged")
        request = request._replace(is_unsent=False, is_taken=is_taken)
        outcome = agenda and member.perform(request, agenda)
        verdict = PROCEED
        if outcome and is_taken:
            if not (was_unsent or outcome.agenda.is_agreed_step):
                verdict = self._average_again(has_gradients)
        elif outcome and outcome.has_push:  # some peers take the step
            member.fall_behind()
        elif outcome and was_unsent:
            member.saves.note_empty_step()
        return verdict if member.is_current else verdict._replace(updates=False)

    def apply(self, step: Step) -> Any:
        fault_point("run.step.updating")
        self.dense.follow_moves()
        self._replica.dormant.wake()
        closure = step.closure if self._state.policy.repeats_closure else None
        if closure:
            closure = functools.partial(self._evaluate, closure)
        self._iteration.begin_update(has_closure=bool(closure))
        with self.dense.stepping() as optimizer:
            if closure:
                return optimizer.step(closure)
            with interrupts.protected():
                return optimizer.step()

    def count(self) -> None:
        member = self._member
        backward = self._backward
        weight = backward.weight if self.has_batch else 0.0
        if member.is_current:
            super().count()
            member.tally.note_step()
        self.pace.after_step()
        backward.after_step()
        member.saves.end_step()
        self._team.takes_loads = True
        if self._team.local:
            self._team.local.after_step(member, weight)
        self.checks.after_step(self.pace.is_in_loop)

    def after_undo(self) -> None:
        self._iteration.undo_update()

    def skip(self) -> None:
        self._backward.after_step()

    def cancel_backward(self) -> None:
        self._backward.cancel()

    def mean(self, values: Tensor, weight: float) -> Tensor:
        self._team.check_open()
        self._backward.cancel()
        parts = self._member.share(values.numpy().tobytes(), weight)
        ranks = [(torch.tensor(x.view(np.float64)), w) for x, w in parts]
        return weighted_mean(ranks, values)

    def average_rows(self) -> None:
        self._backward.before_step()
        pipeline = self._state.pipeline
        weight = self._backward.counted_weight
        own = weight, pipeline.share() if weight else ({}, [])
        if ranks := self._team.gather(own):
            pipeline.set_mean([x[1] for x in ranks], [x[0] for x in ranks])
        self.has_mean_rows = True

    def _average_again(self, has_gradients: bool) -> Verdict:
        self._backward.reduce()
        return self._check_gradients(has_gradients)._replace(
            warning="the workers changed the dense gradients differently, so "
            "they were averaged again. backward() does not average the tables' "
            "gradients. If the change depends on them, as a norm or a "
            "projection may, call optimizer.average_gradients() first"
        )

    def _check_gradients(self, has_gradients: bool) -> Verdict:
        """Decides alike on all workers, because they have the same mean."""
        if not (has_gradients and self._state.model):
            return PROCEED if has_gradients else SKIP
        return rejection(finite.check_gradients(self._state.model))

    def _evaluate(self, closure: Callable[[], Any]) -> Any:
        """Averages the loss, which a line search must see on all workers."""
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
        if step.unscale(self._state.optimizer):
            return True
        # The peers take a step in which only this worker's tables overflow.
        model = self._state.model
        if self._team.size == 1 or (model and finite.check_gradients(model)):
            accelerated.note_overflow()
        return False

    def _after_other_step(self, name: str, other: Optimizer, *_: Any) -> None:
        self._iteration.begin_other_update(other)  # after a closure
        self.checks.after_other_step(other, name, not self._backward.is_first)


def _check_weights(agenda: Agenda) -> Verdict:
    weights = {agenda.headers[x].weight for x in agenda.ranks} - {0}
    if len(weights) <= 1 or not agenda.is_agreed_step:
        return PROCEED
    return Verdict(
        warning="step(examples=) comes too late to weight the gradients; "
        "call optimizer.weigh(examples) before backward()"
    )
