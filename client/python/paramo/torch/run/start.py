"""Resets, adapts or checks the stored model before a run loads it."""

from __future__ import annotations

from paramo.errors import ParamoError
from paramo.torch.messages import warn
from paramo.torch.model import checks
from paramo.torch.model.adapt import Adaptation
from paramo.torch.model.bound import BoundModel
from paramo.torch.run.placement import Placement
from paramo.torch.run.plan import Action, StartPlan
from paramo.torch.run.state import RunState


def begin(state: RunState, placement: Placement, existing: str | None) -> None:
    """A reset or an adaptation runs on one worker while the others wait."""
    plan = StartPlan.of(existing, placement.survey())
    model, tables, team = state.model, state.pipeline.tables, placement.team
    tables.winner = plan.winner
    if plan.action is Action.RESET:
        if not (plan.is_requested or plan.survey.phase):
            warn_of_untrained(state.name)
        team.once(lambda: _reset(state, placement, plan))
        placement.reload()
    elif model and model.stored:
        if plan.adapts and plan.action is not Action.REJOIN:
            team.once(lambda: _adapt(state, placement, model))
            placement.reload()
        _check(state, placement, model, plan)
        model.resume_tables()
    elif model and plan.is_requested and team.is_leader:
        if not (plan.survey.is_stored or plan.survey.is_unrecorded()):
            model.note_start()
    placement.load(plan)
    if plan.spares_run:
        warn(f'existing="reset" resumes, because {plan.survey.unfinished}')


def warn_of_untrained(name: str) -> None:
    warn(
        f"the cluster's weights for {name!r} never trained, so this run starts "
        'from the model\'s. Pass existing="reset" to confirm, or '
        'existing="resume" to keep the cluster\'s'
    )


def _reset(state: RunState, placement: Placement, plan: StartPlan) -> None:
    """Drops nothing if the new weights could not be created."""
    for rows in state.pipeline.tables.groups():
        rows.target.check_options()
    placement.reset(plan)
    state.pipeline.tables.reset_moments()


def _adapt(state: RunState, placement: Placement, model: BoundModel) -> None:
    tables = state.pipeline.tables.rules()
    Adaptation(model).run(placement.server_rules(), tables, placement.can_load)


def _check(
    state: RunState, placement: Placement, model: BoundModel, plan: StartPlan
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
