"""Collects the facts of a save, and carries out the plan for them."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterator

from paramo.errors import ParamoError
from paramo.internal import Link
from paramo.torch.data.feed import Feed
from paramo.torch.messages import say, warn, warn_while_failing
from paramo.torch.model.bound import BoundModel
from paramo.torch.model.publisher import Publishing, left_to_peer
from paramo.torch.model.statistics import overflowed
from paramo.torch.registry import registry
from paramo.torch.run import interrupts
from paramo.torch.run.facts import Kind
from paramo.torch.run.label import Label
from paramo.torch.run.placement import SavePlacement
from paramo.torch.run.save_facts import Change, Outcome, Purpose, SaveFacts
from paramo.torch.run.save_plan import (
    MID_RUN_REQUESTS,
    REQUESTS,
    Content,
    SavePlan,
    decide_save,
)
from paramo.torch.run.state import RunState
from paramo.versions import PublishRequest


class Saver:
    """Makes all saves of a run, except the periodic ones."""

    def __init__(
        self,
        state: RunState,
        placement: SavePlacement,
        feed: Feed | None,
        label: Label | None,
    ) -> None:
        self._label = label
        self._state = state
        self.placement = placement
        self._feed = feed
        self._thread = threading.get_ident()
        self._yielded_at = 0  # the count of steps; of `yield_to_next_run`

    def save(self, purpose: Purpose) -> None:
        with self._state.last_step.storable(), self._state.timing.saving():
            plan = self._prepare(purpose)
            if plan.takes_part and self._state.model:
                outcome = self.placement.elect(plan, lambda: self._write(plan))
                plan = _with_outcome(plan, outcome)
        _report(plan)

    def checkpoint(self) -> None:
        """Stores the changes to the parameters of all the model's optimizers,
        because the buffers belong to all of them."""
        is_open = self in registry(self._state.cluster).savers
        others = [x for x in self._savers() if is_open and x is not self]
        with self._state.last_step.storable():
            plans = [x._prepare(Purpose.CHECKPOINT) for x in others]
            self.save(Purpose.CHECKPOINT)
        for plan in plans:
            _report(plan)

    def save_last(self, purpose: Purpose) -> None:
        """Saves without the peers, in a run whose other saves need them."""
        with self._state.last_step.storable():
            plan = self.placement.last_plan = decide_save(self._facts(purpose))
            plan = _with_outcome(plan, self.placement.save_last())
        _report(plan)

    def save_for_attach(self, name: str) -> None:
        """A group's save must come from the training thread, and would wait for
        peers that may themselves be waiting for this worker."""
        state = self._state
        is_own = state.name == name and threading.get_ident() == self._thread
        is_hybrid = state.decision.plan.facts.kind is Kind.HYBRID
        is_lone = is_own and is_hybrid and self.placement.team.size == 1
        has_stepped = is_lone and state.pipeline.steps.count
        self.save(Purpose.SNAPSHOT if has_stepped else Purpose.READER)

    def yield_to_next_run(self, is_same_model: bool) -> None:
        """Saves before this thread starts another run. If that run trains the
        same model, no automatic save follows before this run's next step."""
        try:
            self.save(Purpose.READER)
        except ParamoError as error:  # it must not stop the other run
            say(f"step {self._state.progress.steps} was not saved: {error}")
        if is_same_model:
            self._yielded_at = self._state.pipeline.steps.count
            self.placement.check_reads()

    def withholds_changes(self) -> bool:
        """Returns whether a stop's save would lack a load or a write."""
        with self._state.last_step.storable():
            plan = decide_save(self._facts(Purpose.STOP))
        return plan.facts.changes.differ and plan.content is not Content.MODULE

    @contextlib.contextmanager
    def around_snapshot(self) -> Iterator[None]:
        """Saves and pauses ahead of a snapshot that the training thread takes,
        because that thread cannot do so while it waits."""
        if threading.get_ident() != self._thread:
            yield
            return
        self.save(Purpose.SNAPSHOT)
        with self._state.timing.saving(), self.placement.paused():
            yield

    def publish(
        self, model: BoundModel, request: PublishRequest, timeout: float
    ) -> Publishing:
        """Saves all optimizers of the model, and waits for the cut."""
        tensors = model.parts.tensors
        with self._state.last_step.storable(), self._state.timing.saving():
            had_overflowed = overflowed(tensors, tensors)
            publishing = self._publish(model, request, timeout)
            is_repaired = had_overflowed and not overflowed(tensors, tensors)
        if is_repaired:
            warn(
                f"the running statistics of {model.name} held a NaN or an "
                "infinity, so the module and its new version have the last "
                "finite ones"
            )
        return publishing

    def _publish(
        self, model: BoundModel, request: PublishRequest, timeout: float
    ) -> Publishing:
        Link(model.cluster).settle()
        if self._state.records_origin:
            self._state.pipeline.tables.role.list_start()
        plans = {x: x._prepare(Purpose.PUBLISH) for x in self._savers()}
        publishing = left_to_peer()

        def cut() -> None:
            nonlocal publishing
            for saver, plan in plans.items():
                saver._write(plan)
                if saver._label:
                    saver._label.await_version(saver._state.progress.steps)
            with self.placement.paused():
                publishing = model.publisher.start(request, timeout)

        own = plans.get(self) or self._prepare(Purpose.PUBLISH)
        plans[self] = _with_outcome(own, self.placement.elect(own, cut))
        for plan in plans.values():
            _report(plan)
        return publishing

    def _savers(self) -> list[Saver]:
        """Returns those of all the model's optimizers."""
        model = self._state.model
        others = registry(self._state.cluster).savers if model else ()
        return [x for x in others if x._state.model is model] or [self]

    def _facts(self, purpose: Purpose) -> SaveFacts:
        """Returns the facts that a worker knows without its peers."""
        state = self._state
        start = state.decision.plan.facts
        steps = state.pipeline.steps.count
        has_stepped = steps > (0 if purpose in REQUESTS else self._yielded_at)
        with state.last_step.storable() as left_out:
            facts = SaveFacts(
                state.name,
                start.kind,
                purpose,
                has_tables=bool(state.pipeline.tables.names),
                has_stepped=has_stepped,
                has_trained=has_stepped,
                is_periodic=bool(state.periodic.every),
                is_open=any(x.state is state for x in state.model_runs()),
                is_connected=not state.cluster.closed,
                left_out=left_out,
            )
            facts = self.placement.describe(facts)
        return facts._replace(steps=state.progress.steps)

    def _prepare(self, purpose: Purpose) -> SavePlan:
        """Returns the plan, once the servers have the changed parameters."""
        state = self._state
        if purpose in MID_RUN_REQUESTS:
            state.check_copies()
        plan = decide_save(self._facts(purpose))
        if plan.takes_part:
            if state.model:
                with interrupts.protected():
                    state.model.writer.finish()
            plan = decide_save(plan.facts._replace(refusal=state.guard.error()))
        if plan.takes_part:
            plan = decide_save(self.placement.inspect(plan.facts))
        is_awaited = plan.abstains and purpose is not Purpose.PUBLISH
        if plan.error and not is_awaited:
            raise plan.error
        if plan.content is Content.MODULE and state.model:
            if plan.facts.changes.kind is Change.LOAD:
                state.model.losses.note_load()
        if plan.uploads:
            plan = _with_outcome(plan, self.placement.upload(plan))
        if plan.takes_part and self._feed:
            self._feed.record()
        return plan

    def _write(self, plan: SavePlan) -> None:
        with interrupts.protected():
            if plan.content is Content.MODULE:
                self.placement.save()
            elif plan.content is Content.LAST_STEP:
                self.placement.save_last_step()


def _with_outcome(plan: SavePlan, outcome: Outcome | None) -> SavePlan:
    if outcome is None:
        return plan
    return decide_save(plan.facts._replace(outcome=outcome))


def _report(plan: SavePlan) -> None:
    if plan.notice:
        say(plan.notice)
    is_failing = plan.facts.purpose not in REQUESTS
    for warning in plan.warnings:
        (warn_while_failing if is_failing else warn)(warning)
    if plan.error:
        raise plan.error
