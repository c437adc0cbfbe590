"""The rules of a start, on the pure `decide` and without a cluster."""

import pytest
from pytorch.runs import start_cases

pytest.importorskip("torch")
from paramo.torch.model.store import Phase  # noqa: E402
from paramo.torch.run import facts, notice  # noqa: E402
from paramo.torch.run.facts import Kind, Occasion, Saved  # noqa: E402
from paramo.torch.run.plan import Action, Source, decide  # noqa: E402

LETTERS = {Source.CLUSTER: "C", Source.EARLY: "F", Source.CHECKPOINT: "F"}
# An untrained model's facts depend on its tables, so they need a cluster.
CASES = [
    case
    for case in start_cases.all_cases()
    if case.stored != "untrained" and not start_cases.refusal(case)
]


def at_start(case):
    """Returns the facts that a start finds before it changes anything."""
    kind = Kind[(case.placement.replace("job", "servers")).upper()]
    has_state = case.loads_at("before", "optimizer")
    has_rows = case.loads_at("before", "model") and case.rows == "snapshots"
    steps = int(has_state and case.family == "workers")
    phases = {"unfinished": Phase.UNFINISHED, "finished": Phase.CONTINUED}
    phase = phases.get(case.stored) if case.family == "workers" else None
    occasions = {"same": Occasion.RESTART, "new": Occasion.NEW}
    return facts.Facts(
        name="m",
        label=None if case.label == "unlabelled" else case.label,
        existing=case.existing,
        kind=kind,
        tables=int(kind is not Kind.REPLICATE),
        parameters=1,
        early=facts.Early(*[has_state] * 3, steps, tables=int(has_rows)),
        occasion=occasions.get(case.label, Occasion.UNKNOWN),
        survey=facts.Survey(case.is_trained, phase),
        has_dense_layers=kind is not Kind.EXTERNAL or case.stored == "finished",
    )


def plan_of(case):
    plan = decide(known := at_start(case))
    if plan.keeps:
        saved = {
            "servers": Saved(),
            "workers": Saved(has_rate=True, steps=2, tables_steps=2),
            "external": Saved(known.has_dense_layers, has_moments=False),
        }
        known = known._replace(saved=saved[case.family], data="dataset")
    if case.loads_at("after", "model"):
        known = known._replace(loaded_tables=known.tables, loaded_parameters=1)
    if case.loads_at("after", "optimizer"):
        origin = facts.Checkpoint(
            "m" if case.is_trained else "other", "same", 1
        )
        restarts = known.kind is Kind.HYBRID and plan.keeps and not plan.renews
        state = facts.LateState(2 * plan.keeps, 1, 0, "dataset", origin)
        state = state._replace(is_accepted=not restarts or case.loads == "both")
        known = known._replace(states=(state,))
    return decide(known)


@pytest.mark.parametrize("placement", start_cases.FACTS["placement"])
def test_every_start_plans_the_sources_that_the_manual_gives(placement):
    for case in (x for x in CASES if x.placement == placement):
        plan, expected = plan_of(case), start_cases.sources(case)
        module = "F" if case.loads_at("before", "model") else "S"
        others = *plan.moments, plan.position, plan.rate
        found = "".join(LETTERS.get(x, module) for x in plan.weights)
        found += "".join(LETTERS.get(x, "S") for x in others)
        if placement == "replicate":  # it has no tables
            found, expected = (x[1] + x[3:] for x in (found, expected))
        assert found == expected, case


def test_a_reset_spares_a_run_that_is_under_way():
    known = at_start(CASES[0]._replace(stored="unfinished", existing="reset"))
    assert decide(known).action is Action.RESET
    relaunched = decide(known._replace(occasion=Occasion.RELAUNCH))
    assert relaunched.keeps and "launcher" in relaunched.spared_run
    survey = known.survey._replace(peers_train=True)
    assert decide(known._replace(survey=survey)).action is Action.REJOIN


@pytest.mark.parametrize("label", ["new", "same"])
def test_only_a_new_run_says_how_to_start_from_loaded_weights(label):
    case = CASES[0]._replace(
        stored="unfinished", label=label, existing="resume"
    )
    text = notice.describe(plan_of(case), 2, [0.1])
    assert ("weights you loaded" in text) == (label == "new")
