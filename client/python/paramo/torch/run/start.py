"""Collects the facts of a start, and carries out the plan for them."""

from __future__ import annotations

import functools

from torch.optim import Optimizer

from paramo.errors import FailedPrecondition, ParamoError
from paramo.torch.data.ledger import Ledger
from paramo.torch.data.position import Position
from paramo.torch.data.stored import RECORD, StoredKeeper
from paramo.torch.messages import warn
from paramo.torch.model import checks, separation
from paramo.torch.model.adapt import Adaptation, changes_only_options
from paramo.torch.model.bound import BoundModel
from paramo.torch.names import table_name
from paramo.torch.run import durability, launch
from paramo.torch.run.attempts import has_live_peer
from paramo.torch.run.decision import find_early_state
from paramo.torch.run.facts import Facts, Kind, Occasion
from paramo.torch.run.placement import StartPlacement
from paramo.torch.run.plan import Source, StartPlan
from paramo.torch.run.recorder import RunRecorder
from paramo.torch.run.start_table import Action, Refusal, choose
from paramo.torch.run.state import Policy, RunState
from paramo.torch.table import binding
from paramo.torch.table.marks import Marks
from paramo.torch.table.role import OWN_TABLE
from paramo.torch.table.rows import Rows
from paramo.torch.table.spec import Winner
from paramo.torch.table.target import check_options, check_quotas
from paramo.torch.team import Team


def own_facts(
    name: str,
    label: str | None,
    existing: str | None,
    policy: Policy,
    model: BoundModel | None,
    optimizer: Optimizer,
    progress: Position,
) -> Facts:
    """Returns the facts that a worker knows without a request."""
    early = find_early_state(optimizer, progress)
    if model is None:
        return Facts(name, label, existing, Kind.SERVERS, 0, 0, early)
    kind = {
        "servers": Kind.SERVERS,
        "allreduce": Kind.HYBRID if policy.has_tables else Kind.REPLICATE,
        "external": Kind.EXTERNAL,
    }[model.dense]
    sizes = len(set(model.parts.tables.values())), len(model.parts.names)
    return Facts(model.name, label, existing, kind, *sizes, early)


def begin(
    state: RunState, placement: StartPlacement, recorder: RunRecorder | None
) -> None:
    """Plans the start and carries it out. One worker makes a reset or an
    adaptation, while the others wait."""
    model = state.model
    tables = state.pipeline.tables
    team = placement.team
    is_first = bool(model and not model.is_in_use)
    plan = _survey(state, placement, recorder)
    if recorder:
        recorder.before_load(plan, team)
    tables.winner = plan.winner
    if plan.restarts:
        tables.keep_rows()
    if plan.keeps and model:
        _resume_own_tables(state, plan, model)
    _protect_other_models(state, plan, team)
    for rows in tables.unbound_rows():
        asks_for_default = rows.spec.is_derived and not rows.spec.is_numbered
        if asks_for_default and not rows.target.find():
            rows.warn_of_similar_tables()
    if plan.action is Action.RESET:
        # A pipeline's later stage finds what the first has just stored.
        is_meant = plan.is_requested or plan.facts.survey.phase or state.label
        speaks = team.is_leader or not team.is_exclusive
        if not is_meant and speaks and not _repeats_import(state):
            warn_of_untrained(state.name)
        team.once(lambda: _reset(state, placement, plan))
        placement.reload()
    elif model:
        _check_shared_tables(state, model, plan)
        _fit_stored_model(state, placement, model, plan)
        if is_first and plan.keeps and not plan.adapts:
            state.decision.learn(missing=_find_missing(model))
            # An untrained model lacks tables if its start was interrupted.
            dropped = durability.find_dropped(model)
            if dropped and placement.is_trained():
                raise durability.lost_tables(model, dropped)
        model.take_shared_seeds()
    if plan.renews and team.has_lost_worker():
        raise _interrupted(state)
    plan = state.decision.learn(
        saved=placement.find_saved(plan), data=_stored_data(state, plan)
    )
    _load(state, placement, plan)
    if is_first or not model:
        durability.report_risks(state, plan.keeps)
    if state.decision.speaks:
        durability.report_large_tables(state)
    if plan.spared_run:
        warn(f'existing="reset" resumes, because {plan.spared_run}')
    if recorder:
        recorder.after_load(plan)
        if recorder.label and plan.renews:
            team.once(lambda: _renew(state, placement, recorder, is_first))
            if not recorder.label.load():
                raise _interrupted(state)


def warn_of_untrained(name: str) -> None:
    warn(
        f"the cluster's weights for {name!r} never trained, so this run starts "
        'from the model\'s. Pass existing="reset" to confirm, or '
        'existing="resume" to keep the cluster\'s'
    )


def _repeats_import(state: RunState) -> bool:
    """Whether an earlier start has left pretrained rows half imported."""
    return any(
        Marks(state.cluster, rows.name).is_uploading(rows.name)
        for rows in state.pipeline.tables.groups()
        if rows.local.files
    )


def _survey(
    state: RunState, placement: StartPlacement, recorder: RunRecorder | None
) -> StartPlan:
    """Learns about the label and the stored model, and returns the plan."""
    decision = state.decision
    tables = state.pipeline.tables
    facts = decision.plan.facts
    occasion = Occasion.UNKNOWN
    label = None
    if recorder:
        occasion = recorder.occasion(placement.team)
        label = recorder.label
    is_listed = bool(label and label.load())
    survey = placement.survey()
    if not recorder and survey.is_under_way and launch.is_repeated():
        occasion = Occasion.RELAUNCH
    own = [rows for rows in tables.own_rows() if rows in tables.names]
    loaded = [rows for rows in own if rows.is_preloaded]
    is_whole = bool(own) and all(
        rows.is_preloaded
        and (rows.local.staged is not None or rows.local.pending)
        and binding.can_upload(rows, tables.loaded_moments(rows))
        for rows in own
    )
    early = facts.early._replace(tables=len(loaded), has_whole_tables=is_whole)
    plan = decision.learn(
        early=early,
        occasion=occasion,
        is_listed=is_listed and label is not None and label.is_first,
        survey=survey,
    )
    if decision.consider(is_trained=False).action is not plan.action:
        plan = decision.learn(is_trained=placement.is_trained())
    if decision.consider(has_peers=True).action is not plan.action:
        has_peers = (
            recorder.has_peers() if recorder else has_live_peer(state.cluster)
        )
        plan = decision.learn(has_peers=has_peers)
    if isinstance(outcome := choose(plan.facts), Refusal):
        if recorder:
            recorder.note_refusal()
        raise outcome.error(plan.facts)
    if loaded and plan.keeps:
        plan = decision.learn(has_dense_layers=placement.has_dense_layers())
    if label and not (is_listed or plan.renews):  # its job is past step 0
        label.release()
        error = _interrupted(state)
        error.hint += "; if the program enters a job, call delete_job first"
        raise error
    return plan


def _stored_data(state: RunState, plan: StartPlan) -> str:
    """Reads `Facts.data`, if a stored position may have to give way."""
    has_position = plan.keeps or plan.action is Action.GIVE_WAY
    is_replaced = plan.renews or plan.facts.early.has_position
    if not (state.model and has_position and is_replaced):
        return ""
    return Ledger.decode(state.model.store.read([RECORD]).get(RECORD)).kind


def _load(state: RunState, placement: StartPlacement, plan: StartPlan) -> None:
    """Loads the model. Only an opened table shows whether it has rows to
    resume, so the plan then learns which tables are exceptions."""
    tables = state.pipeline.tables
    unbound = [rows for rows in tables.unbound_rows() if rows in tables.names]
    loaded = {rows for rows in unbound if rows.is_preloaded}
    placement.load(plan)

    def is_separate(rows: Rows) -> bool:
        if rows.winner is Winner.LOCAL or rows in loaded:
            is_planned = plan.weights.tables is not Source.CLUSTER
            return not (is_planned or rows.was_resumed)
        gives_way = plan.action is Action.GIVE_WAY and rows.spec.is_bounded
        return rows.was_resumed and not (plan.keeps or gives_way)

    names = (tables.names[rows] for rows in filter(is_separate, unbound))
    state.decision.learn(separate=tuple(names))


def _interrupted(state: RunState) -> FailedPrecondition:
    """Returns the error for a peer that has died within a barrier."""
    return FailedPrecondition(
        f"a worker died during the start of run {state.label!r}",
        action=f"start a run of {state.name}",
        hint="start the workers again",
    )


def _resume_own_tables(
    state: RunState, plan: StartPlan, model: BoundModel
) -> None:
    own = {entry.table for entry in model.entries.values()}
    drops_loaded = plan.weights.tables is Source.CLUSTER
    for rows in state.pipeline.tables.own_rows():
        if rows.name not in own:
            continue
        if rows.winner is None or (rows.is_preloaded and drops_loaded):
            rows.resume()
        elif rows.is_preloaded and rows.winner is Winner.LOCAL:
            rows.role.admit(rows.loaded_origin)


def _protect_other_models(state: RunState, plan: StartPlan, team: Team) -> None:
    """Gives the model its own table where the start would replace a shared one.

    Raises:
        FailedPrecondition: such a table is not part of the model's module.
    """
    tables = state.pipeline.tables
    model = state.model
    replaced = [
        rows
        for rows in tables.unbound_rows()
        if (rows.winner or plan.winner) is Winner.LOCAL
    ]
    present = {x["name"] for x in state.cluster.tables()} if replaced else ()
    for rows in (x for x in replaced if x.name in present):
        if model is None or rows not in tables.names:
            tables.role.sharing.check(rows.name, "the start", OWN_TABLE)
        elif user := model.sharing.user_of(rows.name):
            says = team.is_leader or state.policy.saves_together
            separation.start_own(model, tables.names[rows], user, says)


def _check_shared_tables(
    state: RunState, model: BoundModel, plan: StartPlan
) -> None:
    """Refuses to begin sharing a table unasked, or with other settings than its
    own, before the start has created anything."""
    known = {entry.table for entry in model.entries.values()}
    tables = state.pipeline.tables
    rules = tables.rules()
    for rows in tables.unbound_rows():
        if rows.spec.is_bounded or rows.name in known:
            continue
        if rows.winner is not Winner.LOCAL:
            if changes := rows.target.differences(rules.get(rows)):
                model.sharing.check(
                    rows.name,
                    f"another {' and '.join(changes)}",
                    "give the module the table's settings or another name=, or "
                    'pass existing="reset" for a table of its own',
                )
        if rows.winner is None and plan.winner is None:
            if user := model.sharing.user_of(rows.name):
                raise FailedPrecondition(
                    f"table {rows.name!r} belongs to model {user!r}",
                    action=f"start a run of {state.name}",
                    hint='pass existing="resume" to share its rows, or '
                    'existing="reset" for a table of its own',
                )


def _fit_stored_model(
    state: RunState,
    placement: StartPlacement,
    model: BoundModel,
    plan: StartPlan,
) -> None:
    """Adapts the stored model to the script, or checks that the model fits."""
    team = placement.team
    survey = plan.facts.survey
    if not model.stored:
        if plan.is_requested and team.is_leader:
            if not (survey.is_stored or survey.is_unrecorded):
                model.note_start()
        return

    def adapt() -> None:
        """A table's rule is fixed, so a new run with other betas adapts too."""
        rules = placement.server_rules(), state.pipeline.tables.rules()
        if plan.adapts or changes_only_options(model, *rules):
            if plan.renews:
                placement.before_new_rules(plan)
            adaptation = Adaptation(model, keeps_moments=plan.renews)
            adaptation.run(*rules, functools.partial(placement.can_load, plan))

    if plan.adapts and plan.action is not Action.REJOIN:
        team.once(adapt)
        placement.reload()
    held = placement.server_rules().keys()
    try:
        checks.check_fit(model.stored, model.parts, model.dense, held)
    except ParamoError as error:
        if plan.action is Action.REJOIN:
            error.hint += (
                "; but the job is unfinished, so pass a new run=, or "
                f"{survey.how_to_end}"
            )
        raise
    if plan.existing == "resume" and state.policy.resumes_all:
        present = {table["name"] for table in state.cluster.tables()}
        checks.check_complete(model.stored, model.parts, held, present)
    if plan.renews and not plan.adapts:
        team.once(adapt)
        placement.reload()
    model.resume_tables()


def _find_missing(model: BoundModel) -> tuple[str, ...]:
    """Lists the dense tensors that the manifest lacks. Early releases did not
    list all of them."""
    if not model.stored or model.stored.released:
        return ()
    known = model.stored.used()
    return tuple(name for name, _ in model.parts.dense() if name not in known)


def _reset(state: RunState, placement: StartPlacement, plan: StartPlan) -> None:
    """Drops nothing if the new weights could not be created."""
    tables = state.pipeline.tables
    for rows in tables.groups():
        binding.check_moments(rows, tables.loaded_moments(rows))
    check_quotas(state.cluster, [table_name(state.name)])
    check_options(state.cluster, (x.target for x in tables.groups()))
    placement.reset(plan)
    tables.reset_moments()


def _renew(
    state: RunState,
    placement: StartPlacement,
    recorder: RunRecorder,
    is_first: bool,
) -> None:
    """Lists the new run in its last commit, so that a killed start is
    repeated."""
    assert state.model is not None and recorder.label is not None
    if is_first:
        StoredKeeper(state.pipeline, state.model).renew()
    with state.model.store.combining():
        placement.renew()
        recorder.label.begin(state.progress.steps)
        recorder.record()
