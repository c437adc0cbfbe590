"""Formats a plan as the notice of a start."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from paramo.torch.data.position import POSITION
from paramo.torch.messages import NEW_RUN
from paramo.torch.run.facts import Checkpoint, Facts, Kind
from paramo.torch.run.plan import Source, Sources, StartPlan, Stay
from paramo.torch.run.start_table import Action

_LOADED = Source.EARLY, Source.CHECKPOINT
_MOMENTS = {
    Source.NEW: "new",
    Source.CLUSTER: "from the cluster",
    Source.EARLY: "from the checkpoint that was loaded before the start",
    Source.CHECKPOINT: "from the checkpoint",
    Source.PARTLY: "partly from a checkpoint",
}
_WEIGHTS = _MOMENTS | {
    Source.SCRIPT: "from the module, as the script has built or loaded it"
}
_POSITIONS = _MOMENTS | {
    Source.NEW: "the beginning of the data",
    Source.OFFSETS: "the offsets that the stream has reached",
}
_RATES = _MOMENTS | {
    Source.SCRIPT: "from the script",
    Source.EARLY: "from the optimizer, as the script has loaded or set it",
}
_EARLY_MOMENTS = {
    Source.EARLY: "those that the optimizer had before the start, from a "
    "checkpoint or its own steps"
}
_RESET = 'a new run= and existing="reset"'
_STAYS = {
    Stay.NO_POSITION: "the optimizer's state has no position",
    Stay.NOT_AHEAD: "a new run or a joining worker cannot move it back. "
    f"To go back, load the checkpoint with {_RESET}",
    Stay.HAS_READ: "the load came after the first batch",
    Stay.PEERS_READ: "other workers are already training",
    Stay.TABLES_STAY: "the tables have not taken the load",
}
_NOT_REPEATED = (
    "the load discards any training that the checkpoint lacks, and the run "
    "does not repeat those batches"
)
_FROM_THE_START = (
    "To train from epoch 0, load only the model's state, or first delete "
    f'["param_groups"][0]["{POSITION}"] from the optimizer\'s state'
)


def describe(plan: StartPlan, steps: int, rates: Sequence[float]) -> str:
    """Returns the notice, or "" for a new model without a checkpoint."""
    facts = plan.facts
    early = plan.facts.early
    has_rows = facts.loaded_tables or facts.has_ignored_rows
    has_late_load = has_rows or facts.loaded_parameters or facts.states
    has_loaded = has_late_load or early.has_state or early.has_position
    if not (has_loaded or facts.survey.is_stored):
        return ""
    numbers = ", ".join(f"{x:.3g}" for x in dict.fromkeys(rates))
    rate = f"{numbers or 'none'}, {_RATES[plan.rate]}"
    position = _POSITIONS[plan.position]
    notes = list(_notes(plan, steps))
    notes += _rate_notes(plan, rates)
    hint = ""
    if plan.renews and Source.CLUSTER in plan.weights and not has_loaded:
        hint = ' To start from weights you loaded, pass existing="reset".'
    sources = {*_used(facts, plan.weights), *_used(facts, plan.moments)}
    if sources == {Source.CLUSTER} and not (has_loaded or notes):
        taken = f"weights and moments at step {steps}, and starts at {position}"
        if plan.position is Source.CLUSTER:
            taken = f"weights, moments and position at step {steps}"
        return (
            f"paramo: {_subject(facts)} resumes the cluster's {taken}. "
            f"The learning rate is {rate}.{hint}"
        )
    loaded = {Source.CHECKPOINT: f"from a checkpoint{_origin(facts)}"}
    if _lacks_layers(plan):
        loaded[Source.CLUSTER] = "partly from the cluster"
    weights = _parts(facts, plan.weights, _WEIGHTS | loaded)
    if facts.survey.is_stored and plan.action is Action.RESET:
        weights += "; they replace the stored model"
    if plan.position in _LOADED:
        position += f", in epoch {plan.epoch}"
    lines = [
        f"paramo: {_subject(facts)} starts at step {steps}.{hint}",
        f"weights: {weights}",
        f"moments: {_parts(facts, plan.moments, _MOMENTS | _EARLY_MOMENTS)}",
        f"position: {position}",
        f"learning rate: {rate}",
        *(f"note: {note}." for note in notes),
    ]
    return "\n  ".join(lines)


def explain_idle(plan: StartPlan, epoch: int) -> str:
    """Says why no batch was left for a run that has ended at `epoch`."""
    done = f"is already at the end of epoch {epoch - 1}"
    if plan.position is Source.CLUSTER:
        return f"The stored position {done}. {NEW_RUN}"
    if plan.position not in _LOADED:
        return ""
    remedy = _FROM_THE_START
    if plan.facts.kind is Kind.EXTERNAL:
        remedy = "To train from epoch 0, pass a new run="
    return f"The checkpoint's position {done}. {remedy}"


def _notes(plan: StartPlan, steps: int) -> Iterator[str]:
    """Explains the results that a script's author may not expect."""
    facts = plan.facts
    checkpoint = _checkpoint(plan.facts)
    if plan.keeps and plan.adapts:
        yield "the parts that no longer fit, if any, start anew"
    if facts.separate and plan.weights.tables is not Source.EARLY:
        source = _WEIGHTS[Source.SCRIPT if plan.keeps else Source.CLUSTER]
        yield f"as an exception, {', '.join(facts.separate)} is {source}"
    if _lacks_layers(plan):
        names = ", ".join(facts.missing)
        yield f"the cluster lacks {names}, so the module keeps its own values"
    has_early = facts.early.has_state or facts.early.tables
    if has_early and Source.CLUSTER in _used(facts, plan.weights):
        part = "weights" if plan.weights.dense is Source.CLUSTER else "rows"
        yield (
            f"the cluster's {part} replace those that were loaded before the "
            f"start. To start from the checkpoint, pass {_RESET}"
        )
    if facts.has_ignored_rows:
        yield "the tables ignore the load, because the run is under way"
    if facts.saved and plan.weights.tables is Source.CLUSTER:
        if (ahead := facts.saved.tables_steps or 0) > steps:
            yield (
                f"the tables are at step {ahead}, and the dense layers at step "
                f"{steps}"
            )
        elif facts.is_mixed:
            yield (
                f"only the dense layers are at step {steps}. The tables and "
                "the position have any later steps of the killed workers"
            )
    yield from _position_notes(plan, steps)
    if checkpoint and checkpoint.steps != steps:
        yield "the count of steps is the model's, and not the checkpoint's"


def _lacks_layers(plan: StartPlan) -> bool:
    return bool(plan.facts.missing) and plan.weights.dense is Source.CLUSTER


def _position_notes(plan: StartPlan, steps: int) -> Iterator[str]:
    """Explains which data the run skips or repeats."""
    facts = plan.facts
    checkpoint = _checkpoint(plan.facts)
    if plan.renews and plan.position in _LOADED:
        if facts.kind is not Kind.EXTERNAL:
            yield (
                "this new run skips the data that the checkpoint has trained. "
                + _FROM_THE_START
            )
    if plan.position is Source.EARLY and facts.saved and not plan.renews:
        is_ahead = (facts.saved.tables_steps or 0) > steps
        if is_ahead and plan.weights.tables is Source.CLUSTER:
            yield (
                "the tables train the batches after the checkpoint twice. To "
                "avoid that, load the checkpoint after the start"
            )
    if plan.position is not Source.CLUSTER:
        return
    has_weights = Source.CHECKPOINT in plan.weights
    if plan.state and isinstance(stay := plan.state.position, Stay):
        if facts.states[-1].steps != steps:
            yield f"the load has not moved the position, because {_STAYS[stay]}"
            yield from [_NOT_REPEATED] if has_weights and steps else ()
    elif has_weights and steps:
        own = facts.name, facts.label, steps
        if not (checkpoint and checkpoint[:3] == own):
            yield (
                f"{_NOT_REPEATED}. To fine-tune, load the weights before the "
                f"start, with {_RESET}"
            )


def _rate_notes(plan: StartPlan, rates: Sequence[float]) -> Iterator[str]:
    facts = plan.facts
    if plan.rate in _LOADED and rates and not any(rates):
        yield "a rate of 0 trains nothing, so set the rate after the load"
    is_external = facts.kind is Kind.EXTERNAL
    if facts.lacks_schedule and facts.states and not is_external:
        yield (
            "the optimizer's state does not include scheduler=, so the script "
            "must load the scheduler's state too"
        )


def _subject(facts: Facts) -> str:
    run = f"run {facts.label!r} of " if facts.label else ""
    return f"{run}model {facts.name!r}"


def _used(facts: Facts, sources: Sources) -> Sources:
    """Leaves out the source of a part that the module does not have."""
    if not facts.tables:
        return Sources(sources.dense, sources.dense)
    if not facts.parameters:
        return Sources(sources.tables, sources.tables)
    return sources


def _parts(facts: Facts, sources: Sources, texts: dict[Source, str]) -> str:
    tables, dense = (texts[x] for x in _used(facts, sources))
    if tables == dense:
        return tables
    return f"the tables' are {tables}; the dense layers' are {dense}"


def _checkpoint(facts: Facts) -> Checkpoint | None:
    """A distributed checkpoint has its origin only in the optimizer's state."""
    of_state = facts.states[-1].checkpoint if facts.states else None
    return facts.checkpoint or of_state


def _origin(facts: Facts) -> str:
    if (checkpoint := _checkpoint(facts)) is None:
        return ""
    text = f" of run {checkpoint.run!r}" if checkpoint.run else ""
    if checkpoint.model != facts.name:
        text += f" of the other model {checkpoint.model!r}"
    return f"{text} at step {checkpoint.steps}"
