"""Decides where a run's weights, moments, position and rate come from.

`decide` is pure. run/start.py carries out its plan for the start, run/loads.py
does so for a later load, and run/notice.py formats the plan.
run/start_table.py chooses the action.
"""

from __future__ import annotations

import enum
from dataclasses import dataclass, replace
from typing import NamedTuple

from paramo.errors import FailedPrecondition, ParamoError
from paramo.torch.messages import invalid
from paramo.torch.model.store import Phase
from paramo.torch.run import start_table
from paramo.torch.run.facts import (
    Checkpoint,
    Facts,
    Kind,
    LateState,
    Occasion,
    Saved,
)
from paramo.torch.run.start_table import Action, Refusal
from paramo.torch.table.spec import Winner

_GROUPS = Kind.HYBRID, Kind.REPLICATE


class Source(enum.Enum):
    NEW = enum.auto()  # new moments, or the beginning of the data
    OFFSETS = enum.auto()  # epoch 0, at the offsets that a stream has reached
    SCRIPT = enum.auto()  # the module's values, or the optimizer's rate
    CLUSTER = enum.auto()
    EARLY = enum.auto()  # a checkpoint that was loaded before the start
    CHECKPOINT = enum.auto()  # a checkpoint that was loaded after the start
    PARTLY = enum.auto()  # a checkpoint that has only some of the weights


class Sources(NamedTuple):
    tables: Source
    dense: Source


class Stay(enum.Enum):
    """Says why the position does not follow a loaded state."""

    NO_POSITION = enum.auto()
    NOT_AHEAD = enum.auto()
    HAS_READ = enum.auto()
    PEERS_READ = enum.auto()
    TABLES_STAY = enum.auto()


class StatePlan(NamedTuple):
    """Says which parts of an optimizer's state a load takes.

    Attributes:
        options: the rate, the other options and `scheduler=`.
    """

    table_moments: bool
    dense_moments: bool
    options: bool
    position: Source | Stay
    warning: str = ""


@dataclass(frozen=True)
class StartPlan:
    """Holds the decision for `facts`.

    Attributes:
        existing: the argument, or the value that the label implies.
        epoch: the epoch of a position that comes from a checkpoint.
        state: the plan for the last load of an optimizer's state.
    """

    facts: Facts
    action: Action
    existing: str | None
    weights: Sources
    moments: Sources
    position: Source
    rate: Source
    epoch: int
    state: StatePlan | None = None

    @property
    def keeps(self) -> bool:
        """Whether the cluster's values stay."""
        return self.action in (Action.RESUME, Action.REJOIN)

    @property
    def renews(self) -> bool:
        """Whether the last run's position, schedule and options end here."""
        is_new = self.facts.occasion is Occasion.NEW
        return is_new and self.action is not Action.REJOIN

    @property
    def restarts(self) -> bool:
        """Whether all tables resume, whatever their modules ask for."""
        return self.keeps and start_table.is_restart(self.facts)

    @property
    def adapts(self) -> bool:
        """Whether parts of the model or data that no longer fit start anew."""
        return self.existing == "adapt"

    @property
    def is_requested(self) -> bool:
        is_asked = self.facts.occasion in (Occasion.RESTART, Occasion.CONTINUED)
        return bool(self.existing) or is_asked

    @property
    def spared_run(self) -> str:
        """Says why a requested reset resumes, unless the label explains it."""
        facts = self.facts
        if self.existing != "reset" or not self.keeps or facts.label:
            return ""
        if facts.occasion is Occasion.RELAUNCH:
            return "the launcher has restarted it"
        if self.action is Action.REJOIN or facts.has_peers:
            return "its job or group is still running"
        return "continue_run was called"

    @property
    def winner(self) -> Winner | None:
        """The default for the tables. None resumes them with a warning."""
        if self.action is Action.RESET:
            return Winner.LOCAL
        is_continued = self.facts.survey.phase is Phase.CONTINUED
        return Winner.CLUSTER if self.is_requested or is_continued else None


def decide(facts: Facts) -> StartPlan:
    """Returns the plan for the start and for all loads since the start.

    Raises:
        InvalidArgument, FailedPrecondition: the start or a load is refused.
    """
    plan = _from_script(facts)
    if plan.keeps:
        plan = _with_stored_tables(plan)
    if facts.saved and facts.kind is Kind.SERVERS:
        plan = _with_servers(plan, facts.saved)
    elif facts.saved and facts.kind is Kind.EXTERNAL:
        plan = _with_dense_layers(plan, facts.saved)
    elif facts.saved and plan.keeps:
        plan = _with_save(plan, facts.saved)
    plan = _with_loaded_weights(plan)
    for state in facts.states:
        plan = _with_loaded_state(plan, state)
    if facts.continues_schedule:
        return replace(plan, rate=Source.CHECKPOINT)
    return replace(plan, rate=Source.SCRIPT) if facts.has_set_rate else plan


def _from_script(facts: Facts) -> StartPlan:
    """Returns the action, with the sources of a model that starts anew."""
    early = facts.early
    outcome = start_table.choose(facts)
    moments = Source.EARLY if early.has_moments else Source.NEW
    return StartPlan(
        facts,
        Action.REFUSE if isinstance(outcome, Refusal) else outcome,
        start_table.existing_of(facts),
        weights=Sources(Source.SCRIPT, Source.SCRIPT),
        moments=Sources(moments, moments),
        position=Source.EARLY if early.has_position else Source.NEW,
        rate=Source.EARLY if early.has_state else Source.SCRIPT,
        epoch=early.epoch,
    )


def _with_stored_tables(plan: StartPlan) -> StartPlan:
    """Rows that were loaded early count only with their dense layers."""
    facts = plan.facts
    early = plan.facts.early
    weights = moments = Source.CLUSTER
    if _takes_early_rows(plan):
        weights = Source.EARLY
        moments = plan.moments.tables
        if early.tables < facts.tables:
            weights = moments = Source.PARTLY
    position = plan.position
    if facts.kind is not Kind.REPLICATE and not early.has_position:
        position = _stored_position(plan)
    return replace(
        plan,
        weights=plan.weights._replace(tables=weights),
        moments=plan.moments._replace(tables=moments),
        position=position,
    )


def _takes_early_rows(plan: StartPlan) -> bool:
    facts = plan.facts
    early = plan.facts.early
    saved = plan.facts.saved
    if 0 < early.tables == len(facts.separate):  # the stored tables were empty
        return True
    if saved and saved.steps is not None:  # a hybrid's file may be the newest
        is_ahead = saved.steps < early.steps != saved.tables_steps
        return is_ahead and early.has_whole_tables
    is_running = plan.restarts or plan.action is Action.REJOIN
    return bool(early.tables) and not (facts.has_dense_layers or is_running)


def _stored_position(plan: StartPlan) -> Source:
    return _renewed(plan.facts.data) if plan.renews else Source.CLUSTER


def _renewed(data: str) -> Source:
    return Source.OFFSETS if data == "stream" else Source.NEW


def _with_dense_layers(plan: StartPlan, saved: Saved) -> StartPlan:
    """Takes the parts of the dense layers' state that the cluster has."""
    weights = plan.weights
    moments = plan.moments
    rate = plan.rate
    if saved.has_weights:
        weights = weights._replace(dense=Source.CLUSTER)
    if saved.has_moments:
        moments = moments._replace(dense=Source.CLUSTER)
    if saved.has_rate and not plan.renews:
        rate = Source.CLUSTER
    return replace(plan, weights=weights, moments=moments, rate=rate)


def _with_servers(plan: StartPlan, saved: Saved) -> StartPlan:
    """A position that was loaded early applies only if no stored one stays."""
    facts = plan.facts
    stored = _stored_position(plan)
    if facts.data and stored is not Source.NEW:
        plan = replace(plan, position=stored)
    if plan.action is Action.GIVE_WAY and not facts.early.tables:
        # The tables exist, so at most their values are replaced.
        tables = Source.CLUSTER if saved.has_weights else Source.SCRIPT
        plan = replace(
            plan,
            weights=plan.weights._replace(tables=tables),
            moments=plan.moments._replace(tables=Source.NEW),
        )
    return _with_dense_layers(plan, saved)


def _with_save(plan: StartPlan, saved: Saved) -> StartPlan:
    """A group takes its save, unless the script's state has more steps."""
    facts = plan.facts
    steps = saved.steps
    own = plan.facts.early.steps
    if steps is None:
        is_taken = saved.is_adapted and not own
        saved = Saved(has_moments=False)
    else:
        # An untrained save gives way to the module's values, unless requested.
        is_wanted = not own and (plan.is_requested or saved.is_adapted)
        wins_tie = is_wanted or facts.kind is Kind.HYBRID
        is_taken = steps > own or (steps == own and wins_tie)
    if is_taken:
        plan = replace(plan, position=_stored_position(plan))
        return _with_dense_layers(plan, saved)
    if plan.renews and plan.is_requested and steps is None and not own:
        raise invalid(
            f"the last run of {facts.name!r} has left no save",
            'load your checkpoint, with existing="reset"',
        )
    return plan


def _with_loaded_weights(plan: StartPlan) -> StartPlan:
    def source(before: Source, loaded: int, total: int) -> Source:
        if not loaded:
            return before
        return Source.CHECKPOINT if loaded >= total else Source.PARTLY

    facts = plan.facts
    (tables, dense) = plan.weights
    if facts.checkpoint:
        _refuse_undone(facts, facts.checkpoint)
    tables = source(tables, facts.loaded_tables, facts.tables)
    # The servers accept a worker's rows and dense layers together.
    if not (facts.has_ignored_rows and facts.kind is Kind.SERVERS):
        dense = source(dense, facts.loaded_parameters, facts.parameters)
    return replace(plan, weights=Sources(tables, dense))


def _with_loaded_state(plan: StartPlan, state: LateState) -> StartPlan:
    if plan.facts.kind is Kind.EXTERNAL:
        taken = _plan_external_state(plan.facts, state)
    elif plan.facts.kind in _GROUPS:
        taken = _plan_group_state(plan.facts, state)
    else:
        taken = _plan_servers_state(state)
    if state.is_of_earlier_run and taken.position is Source.CHECKPOINT:
        taken = taken._replace(position=_renewed(state.data))
    if isinstance(taken.position, Source):
        plan = replace(plan, position=taken.position, epoch=state.epoch)
    moments = Sources(
        Source.CHECKPOINT if taken.table_moments else plan.moments.tables,
        Source.CHECKPOINT if taken.dense_moments else plan.moments.dense,
    )
    rate = Source.CHECKPOINT if taken.options else plan.rate
    return replace(plan, moments=moments, rate=rate, state=taken)


def _plan_servers_state(state: LateState) -> StatePlan:
    """The position follows the state, until a worker has taken a batch."""
    position: Source | Stay = Source.CHECKPOINT
    if state.steps is None:
        position = Stay.NO_POSITION
    elif state.has_read:
        position = Stay.HAS_READ
    elif state.peers_read or not state.is_accepted:
        position = Stay.PEERS_READ
    return StatePlan(state.is_accepted, state.is_accepted, True, position)


def _plan_group_state(facts: Facts, state: LateState) -> StatePlan:
    """The position goes back only at the start of a run that continues, and
    only if all its workers start together."""
    accepted = state.is_accepted
    taken = StatePlan(accepted, accepted, True, Stay.NO_POSITION)
    if state.steps is None:
        return taken
    continues = facts.occasion is not Occasion.NEW and not state.peers_read
    goes_back = continues and state.steps < state.model_steps
    is_repair = (facts.is_mixed or goes_back) and not state.has_stepped
    if (state.steps > state.model_steps or is_repair) and accepted:
        holds_lanes = facts.kind is Kind.HYBRID and state.has_read
        if holds_lanes and state.data and not state.has_stepped:
            raise invalid(
                "the run has taken a batch, so it cannot move to the "
                "checkpoint's position",
                "load the checkpoint before the first batch",
            )
        return taken._replace(position=Source.CHECKPOINT)
    if state.steps != state.model_steps and not state.has_stepped:
        taken = taken._replace(
            warning=f"the run stays at step {state.model_steps}, but the "
            f"loaded state is of step {state.steps}, so the position does not "
            "follow. To go back to a checkpoint, load it with a new run= and "
            'existing="reset"'
        )
    stay = Stay.NOT_AHEAD if accepted else Stay.TABLES_STAY
    return taken._replace(position=stay)


def _plan_external_state(facts: Facts, state: LateState) -> StatePlan:
    """The position and the options follow only a state of the same run."""
    if state.is_in_loop:
        raise invalid(
            "a checkpoint is loaded inside a loop over optimizer.batches",
            "leave that loop, load it again, and begin another loop",
        )
    if (checkpoint := state.checkpoint) is None:  # of a plain optimizer
        return StatePlan(not facts.keeps_tables, True, True, Stay.NO_POSITION)
    _refuse_undone(facts, checkpoint)
    is_same = _is_same_run(facts, checkpoint)
    if not facts.keeps_tables:
        position = Source.CHECKPOINT if is_same else _renewed(state.data)
        return StatePlan(True, True, is_same, position)
    now = state.model_steps
    lead = state.model_steps - checkpoint.steps
    if lead < 0:
        raise invalid(
            f"the checkpoint is of step {checkpoint.steps}, but the cluster's "
            f"tables are only at step {now}",
            "leave out keep_tables=True, to load the checkpoint's tables",
        )
    warning = (
        f"the tables stay at step {now}, {lead} step(s) ahead of the "
        "checkpoint. The dense layers lack those batches"
    )
    stay = Stay.TABLES_STAY
    return StatePlan(False, True, is_same, stay, warning if lead else "")


def _is_same_run(facts: Facts, checkpoint: Checkpoint) -> bool:
    """Without a label, every checkpoint counts as one of this run."""
    is_own = checkpoint.model == facts.name or checkpoint.last_step is not None
    return facts.label is None or (checkpoint.run == facts.label and is_own)


def _refuse_undone(facts: Facts, checkpoint: Checkpoint) -> None:
    def refusal(cause: str, remedy: str) -> ParamoError:
        run = f" of run {checkpoint.run!r}" if checkpoint.run else ""
        return FailedPrecondition(
            f"the checkpoint{run} is of step {checkpoint.steps}, but {cause}",
            action=f"load a checkpoint into model {facts.name}",
            hint="delete the checkpoints of the undone training, and load the "
            f"last good one. To use this one after all, {remedy}",
        )

    last_step = checkpoint.last_step
    if last_step is not None and checkpoint.steps > last_step:
        raise refusal(
            "`paramo model resume` has undone that training",
            "resume a version of that training",
        )
    if checkpoint.is_forgotten and _is_same_run(facts, checkpoint):
        raise refusal(
            "the model has gone back to a time before that run",
            "pass another run=, or none",
        )
    if checkpoint.discards and not facts.abandons:
        raise FailedPrecondition(
            f"the checkpoint is of run {checkpoint.run!r}, so the load would "
            "discard the later, finished run(s) "
            + ", ".join(map(repr, checkpoint.discards[-5:])),
            action=f"load a checkpoint into model {facts.name}",
            hint="load the last run's checkpoint. To go back, pass "
            "abandon=True; the model then forgets those runs",
        )
