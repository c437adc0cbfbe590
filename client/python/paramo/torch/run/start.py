"""Resets, adapts or checks the stored model before a run loads it."""

from __future__ import annotations

import functools

from paramo.errors import FailedPrecondition, ParamoError
from paramo.torch.data.stored import StoredKeeper
from paramo.torch.messages import warn
from paramo.torch.model import checks, separation
from paramo.torch.model.adapt import Adaptation, changes_only_options
from paramo.torch.model.bound import BoundModel
from paramo.torch.names import table_name
from paramo.torch.run.placement import StartPlacement
from paramo.torch.run.plan import Action, Occasion, StartPlan
from paramo.torch.run.recorder import RunRecorder
from paramo.torch.run.state import RunState
from paramo.torch.table.role import OWN_TABLE
from paramo.torch.table.spec import Winner
from paramo.torch.table.target import check_options, check_quotas
from paramo.torch.team import Team


def begin(
    state: RunState,
    placement: StartPlacement,
    existing: str | None,
    recorder: RunRecorder | None,
) -> StartPlan:
    """Prepares the stored model and loads it. One worker carries out a reset or
    an adaptation, while the others wait."""
    occasion = Occasion.UNKNOWN
    if recorder:
        occasion = recorder.occasion(placement.team, existing == "reset")
    label = recorder.label if recorder else None
    is_listed = bool(label and label.load())
    if is_listed and label and label.is_first and occasion is Occasion.NEW:
        existing = existing or "resume"  # the program may have loaded weights
    plan = StartPlan.of(existing, placement.survey(), occasion)
    model, tables, team = state.model, state.pipeline.tables, placement.team
    is_first = bool(model and not model.is_in_use)
    if label and not (is_listed or plan.renews):  # its job is past step 0
        label.release()
        error = _interrupted(state)
        error.hint += "; if the program enters a job, call delete_job first"
        raise error
    if recorder:
        recorder.before_load(plan, team)
    tables.winner = plan.winner
    if plan.keeps and occasion in (Occasion.RESTART, Occasion.RELAUNCH):
        tables.keep_rows()
    if plan.keeps and model:
        _resume_own_tables(state, placement, model)
    _protect_other_models(state, plan, team)
    if model and plan.action is not Action.RESET:
        _check_shared_tables(state, model)
    if plan.action is Action.RESET:
        if not (plan.is_requested or plan.survey.phase or state.label):
            warn_of_untrained(state.name)
        team.once(lambda: _reset(state, placement, plan))
        placement.reload()
    elif model and model.stored:
        if plan.adapts and plan.action is not Action.REJOIN:
            team.once(lambda: _adapt(state, placement, model, plan))
            placement.reload()
        _check(state, placement, model, plan)
        if plan.renews and not plan.adapts:
            team.once(lambda: _adapt(state, placement, model, plan))
            placement.reload()
        model.resume_tables()
    elif model and plan.is_requested and team.is_leader:
        if not (plan.survey.is_stored or plan.survey.is_unrecorded()):
            model.note_start()
    if model and plan.action is not Action.RESET:
        model.take_shared_seeds()
    if plan.renews and team.has_lost_worker():
        raise _interrupted(state)
    placement.load(plan)
    if plan.spares_run:
        warn(f'existing="reset" resumes, because {plan.survey.unfinished}')
    if model and recorder:
        recorder.after_load(plan)
        if label and plan.renews:
            team.once(lambda: _renew(state, placement, recorder, is_first))
            if not label.load():
                raise _interrupted(state)
    return plan


def warn_of_untrained(name: str) -> None:
    warn(
        f"the cluster's weights for {name!r} never trained, so this run starts "
        'from the model\'s. Pass existing="reset" to confirm, or '
        'existing="resume" to keep the cluster\'s'
    )


def _interrupted(state: RunState) -> FailedPrecondition:
    """Returns the error for a peer that has died within a barrier."""
    return FailedPrecondition(
        f"a worker died during the start of run {state.label!r}",
        action=f"start a run of {state.name}",
        hint="start the workers again",
    )


def _resume_own_tables(
    state: RunState, placement: StartPlacement, model: BoundModel
) -> None:
    """Rows that the script has loaded count only if its dense layers do."""
    own = {entry.table for entry in model.entries.values()}
    for rows in state.pipeline.tables.own_rows():
        if rows.name not in own:
            continue
        if rows.winner is None or (
            rows.is_preloaded and placement.has_dense_layers()
        ):
            rows.resume()
        elif rows.is_preloaded and rows.winner is Winner.LOCAL:
            rows.role.admit(rows.loaded_origin)


def _protect_other_models(state: RunState, plan: StartPlan, team: Team) -> None:
    """Gives the model its own table where the start would replace a shared one.

    Raises:
        FailedPrecondition: such a table is not part of the model's module.
    """
    tables, model = state.pipeline.tables, state.model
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


def _check_shared_tables(state: RunState, model: BoundModel) -> None:
    """Refuses to begin sharing a table with other settings than its own, before
    the start has created anything."""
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


def _reset(state: RunState, placement: StartPlacement, plan: StartPlan) -> None:
    """Drops nothing if the new weights could not be created."""
    state.pipeline.tables.check_moments()
    check_quotas(state.cluster, [table_name(state.name)])
    check_options(
        state.cluster, (x.target for x in state.pipeline.tables.groups())
    )
    placement.reset(plan)
    state.pipeline.tables.reset_moments()


def _adapt(
    state: RunState,
    placement: StartPlacement,
    model: BoundModel,
    plan: StartPlan,
) -> None:
    """Adapts the model. A table's rule is fixed, so a new run with other betas
    needs that too."""
    rules = placement.server_rules(), state.pipeline.tables.rules()
    if not (plan.adapts or changes_only_options(model, *rules)):
        return
    if plan.renews:
        placement.before_new_rules(plan)
    adaptation = Adaptation(model, keeps_moments=plan.renews)
    adaptation.run(*rules, functools.partial(placement.can_load, plan))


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


def _check(
    state: RunState,
    placement: StartPlacement,
    model: BoundModel,
    plan: StartPlan,
) -> None:
    assert model.stored is not None
    held = placement.server_rules().keys()
    try:
        checks.check_fit(model.stored, model.parts, model.dense, held)
    except ParamoError as error:
        if plan.action is Action.REJOIN:
            error.hint += f"; but {plan.survey.unfinished}"
        raise
    if plan.is_strict and state.policy.resumes_all:
        present = {table["name"] for table in state.cluster.tables()}
        checks.check_complete(model.stored, model.parts, held, present)
