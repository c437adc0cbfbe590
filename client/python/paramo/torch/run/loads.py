"""Loads an optimizer's state after the start, as run/plan.py decides."""

from __future__ import annotations

from typing import Any, Protocol

from paramo.torch.data.ledger import Ledger
from paramo.torch.data.position import PLACEMENT, Position, without_position
from paramo.torch.messages import warn
from paramo.torch.run.batches import Batches
from paramo.torch.run.decision import Decision
from paramo.torch.run.facts import LateState
from paramo.torch.run.placement import SavePlacement
from paramo.torch.run.plan import Source, StatePlan
from paramo.torch.run.recorder import RunRecorder
from paramo.torch.run.state import RunState
from paramo.torch.step import optimizer_state
from paramo.torch.table.checkpoints.model_load import ModelLoad


class SavedState(Protocol):
    """Reads one format of an optimizer's state. It decides nothing."""

    def survey(self) -> LateState:
        """Returns the facts of the load, and may wait for the peers."""

    def load_moments(self, plan: StatePlan) -> None:
        """Loads the planned moments and options."""

    def load_position(self, source: Source) -> None: ...


def load_state(decision: Decision, saved: SavedState) -> None:
    """Loads an optimizer's state. The notice shows only a complete load."""
    state = saved.survey()._replace(has_stepped=not decision.is_open)
    earlier = decision.plan.facts.states if decision.is_open else ()
    plan = decision.consider(states=(*earlier, state)).state
    assert plan is not None
    if plan.warning:
        warn(plan.warning)
    with ModelLoad.join():
        saved.load_moments(plan)
    if isinstance(plan.position, Source):
        saved.load_position(plan.position)
    decision.learn(states=(*earlier, state))
    if plan.options:
        decision.note_rates()


class PlainState(SavedState):
    """Reads PyTorch's format, which all placements but "external" save."""

    def __init__(
        self,
        state: RunState,
        placement: SavePlacement,
        batches: Batches | None,
        saved: dict[str, Any],
        recorder: RunRecorder | None,
    ) -> None:
        self._recorder = recorder
        label = recorder.label if recorder else None
        self._first_step = label.first_step if label else 0
        self._state = state
        self._placement = placement
        self._batches = batches
        self._position = Position.found_in(saved["param_groups"])
        self._own = self._position and saved["param_groups"][0].get(PLACEMENT)
        self._saved = without_position(saved)

    def survey(self) -> LateState:
        state = self._state
        found = self._position
        batches = self._batches
        facts = LateState(state.progress.steps)
        team = self._placement.team
        runs = state.model_runs() if found and batches else ()
        has_read = any(run.batches.feed.has_begun for run in runs)
        if state.policy.has_tables:
            self._placement.before_load()
            state.pipeline.steps.drain()
            state.pipeline.tables.bind()
            if found and batches and not has_read:
                batches.prepare_load()
            is_accepted, has_read = team.prepare_load(has_read)
            facts = facts._replace(is_accepted=is_accepted)
        if not (found and batches):
            return facts
        is_counted = not found.data and (found.epoch or found.batch)
        if is_counted and not state.policy.owns_epoch:
            return facts  # only a group can use a count of batches
        return facts._replace(
            steps=found.steps,
            epoch=found.epoch,
            data=Ledger.decode(found.data).kind,
            has_read=has_read,
            is_of_earlier_run=self._is_of_earlier_run(found),
            peers_read=team.has_joined_late
            or (not team.load_together() and batches.peers_read()),
        )

    def load_moments(self, plan: StatePlan) -> None:
        if self._state.policy.has_tables:
            pipeline = self._state.pipeline
            optimizer_state.load(pipeline, self._saved, plan.table_moments)
        else:
            plain = self._state.optimizer
            check = optimizer_state.check_dense
            with plain.register_load_state_dict_pre_hook(check):
                plain.load_state_dict(self._saved)
        if self._own and plan.dense_moments:
            self._placement.load_state_dict(self._own)

    def load_position(self, source: Source) -> None:
        assert self._position and self._batches
        position = self._position
        if source is not Source.CHECKPOINT:
            position = position.renewed()
            position.steps = max(position.steps, self._first_step)
        if self._state.policy.owns_epoch:
            self._state.progress.assign(position)
            if source is not Source.CHECKPOINT and self._recorder:
                is_leader = not self._placement.team.rank
                self._recorder.move_start(position.steps, is_leader)
        self._batches.load(position.data or Ledger().encode())

    def _is_of_earlier_run(self, found: Position) -> bool:
        """Only the model's state, which was loaded first, has the label."""
        facts = self._state.decision.plan.facts
        saved_by = facts.checkpoint.run if facts.checkpoint else None
        resumes = facts.label and facts.existing in ("resume", "adapt")
        if resumes and saved_by not in (None, facts.label):
            return True
        return found.steps <= self._first_step > 0
