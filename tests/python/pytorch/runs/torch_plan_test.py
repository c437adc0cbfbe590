"""The rules of a start, on the pure `decide` and without a cluster."""

import pytest
from pytorch.runs import start_cases

import paramo

pytest.importorskip("torch")
from paramo.torch.model.store import Phase  # noqa: E402
from paramo.torch.run import facts, notice  # noqa: E402
from paramo.torch.run.facts import Kind, Occasion, Saved  # noqa: E402
from paramo.torch.run.plan import Source, Stay, decide  # noqa: E402
from paramo.torch.run.start_table import Action, choose  # noqa: E402

LETTERS = {Source.CLUSTER: "C", Source.EARLY: "F", Source.CHECKPOINT: "F"}
CASES = [x for x in start_cases.all_cases() if not start_cases.refusal(x)]


def at_start(case):
    """Returns the facts that a start finds before it changes anything."""
    kind = Kind[(case.placement.replace("job", "servers")).upper()]
    has_state = case.loads_at("before", "optimizer")
    has_rows = case.loads_at("before", "model") and case.rows == "snapshots"
    steps = int(has_state and case.family == "workers")
    is_stored, phase = case.stored != "absent", None
    if is_stored and case.family == "workers":
        is_over = case.stored == "finished"
        phase = Phase.CONTINUED if is_over else Phase.UNFINISHED
    same = Occasion.RESTART if case.is_trained else Occasion.NEW
    occasions = {"same": same, "new": Occasion.NEW}
    has_job = case.placement in ("job", "external")
    return facts.Facts(
        name="m",
        label=None if case.label == "unlabelled" else case.label,
        existing=case.existing,
        kind=kind,
        tables=int(kind is not Kind.REPLICATE),
        parameters=1,
        early=facts.Early(*[has_state] * 3, steps, tables=int(has_rows)),
        occasion=occasions.get(case.label, Occasion.UNKNOWN),
        is_rerun=case.stored == "unfinished",  # it ended with an exception
        is_listed=case.label == "same",
        survey=facts.Survey(is_stored, phase, resets_untrained=has_job),
        is_trained=case.is_trained,
        has_dense_layers=kind is not Kind.EXTERNAL or case.stored == "finished",
    )


def plan_of(case):
    plan = decide(known := at_start(case))
    steps, early = 2 * (plan.keeps and case.is_trained), known.early
    if plan.keeps:
        saved = {
            "servers": Saved(
                has_moments=bool(steps) or not early.has_moments,
                has_rate=bool(steps),
            ),
            "workers": Saved(has_rate=True, steps=steps, tables_steps=steps),
            "external": Saved(known.has_dense_layers, has_moments=False),
        }
        known = known._replace(
            saved=saved[case.family],
            data="dataset" if steps else "",
            separate=() if steps else ("an empty table",) * early.tables,
        )
    elif plan.action is Action.GIVE_WAY:
        known = known._replace(saved=Saved(False, False))
    if case.loads_at("after", "model"):
        known = known._replace(loaded_tables=known.tables, loaded_parameters=1)
    if case.loads_at("after", "optimizer"):
        origin = facts.Checkpoint(
            "m" if case.is_trained else "other", "same", 1
        )
        restarts = known.kind is Kind.HYBRID and steps and not plan.renews
        state = facts.LateState(steps, 1, 0, "dataset", origin)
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
    known = known._replace(survey=known.survey._replace(is_under_way=True))
    assert decide(known._replace(has_peers=True)).action is Action.REJOIN


@pytest.mark.parametrize("placement", ["job", "hybrid", "replicate"])
def test_a_reset_of_killed_workers_is_refused(placement):
    case = CASES[0]._replace(
        placement=placement, stored="unfinished", existing="reset"
    )
    known = at_start(case)._replace(is_rerun=False)
    survey = known.survey._replace(is_under_way=placement == "job")
    plan = decide(known._replace(survey=survey))
    assert plan.action is Action.REFUSE and "run=" in choose(plan.facts).remedy


@pytest.mark.parametrize("existing", start_cases.FACTS["existing"])
def test_the_label_decides_before_the_stored_model(existing):
    case = CASES[0]._replace(stored="unfinished", existing=existing)
    known = at_start(case._replace(label="new"))._replace(last_run="last")
    assert choose(known._replace(occasion=Occasion.FINISHED)) is Action.EXIT
    replaced = known._replace(occasion=Occasion.REPLACED)
    assert "'last' has since" in choose(replaced).error(replaced).message
    known = known._replace(is_last_open=True)
    if existing in ("resume", "adapt"):
        assert "abandon=True" in choose(known).remedy
        assert choose(known._replace(abandons=True)) is Action.RESUME
    else:
        assert choose(known) == choose(known._replace(is_last_open=False))


def test_only_a_restart_continues_a_trained_model_unasked():
    for case in start_cases.all_cases():
        if case.is_trained and not case.existing:
            refuses = decide(at_start(case)).action is Action.REFUSE
            is_continued = case.stored == "finished" and case[:3:2] in [
                ("hybrid", "unlabelled"),
                ("replicate", "unlabelled"),
            ]
            assert refuses != (case.label == "same" or is_continued), case


@pytest.mark.parametrize("label", ["new", "same"])
def test_only_a_new_run_says_how_to_start_from_loaded_weights(label):
    case = CASES[0]._replace(
        stored="unfinished", label=label, existing="resume"
    )
    text = notice.describe(plan_of(case), 2, [0.1])
    assert ("weights you loaded" in text) == (label == "new")


def restart_of(placement, **more):
    """Returns the facts of a restart, whose model is at step 2."""
    case = CASES[0]._replace(
        placement=placement, stored="unfinished", label="same"
    )
    return plan_of(case).facts._replace(**more)


@pytest.mark.parametrize(
    ("steps", "is_whole", "tables", "dense"),
    [
        (4, True, Source.CLUSTER, Source.CLUSTER),
        (5, True, Source.EARLY, Source.SCRIPT),
        (5, False, Source.CLUSTER, Source.SCRIPT),
        (6, True, Source.CLUSTER, Source.SCRIPT),
    ],
)
def test_a_hybrid_takes_only_a_file_that_is_newer_than_its_save(
    steps, is_whole, tables, dense
):
    early = facts.Early(steps=steps, tables=1, has_whole_tables=is_whole)
    saved = Saved(steps=4, tables_steps=6)
    plan = decide(restart_of("hybrid", early=early, saved=saved))
    assert plan.weights == (tables, dense)


@pytest.mark.parametrize(
    ("placement", "state", "position"),
    [
        ("servers", {"steps": 1}, Source.CHECKPOINT),
        ("servers", {}, Stay.NO_POSITION),
        ("servers", {"steps": 1, "has_read": True}, Stay.HAS_READ),
        ("servers", {"steps": 1, "peers_read": True}, Stay.PEERS_READ),
        ("replicate", {"steps": 3}, Source.CHECKPOINT),
        ("replicate", {"steps": 1}, Source.CHECKPOINT),
        ("replicate", {"steps": 1, "peers_read": True}, Stay.NOT_AHEAD),
        ("hybrid", {"steps": 3, "is_accepted": False}, Stay.TABLES_STAY),
    ],
)
def test_a_load_moves_the_position_or_says_why_not(placement, state, position):
    known = restart_of(placement, states=[facts.LateState(2, **state)])
    assert decide(known).state.position is position


def test_a_refusal_names_its_cause():
    def refuses(cause, placement, **more):
        with pytest.raises(paramo.ParamoError, match=cause):
            decide(restart_of(placement, **more))

    own = facts.Checkpoint("m", "same", steps=3)
    refuses("has undone", "servers", checkpoint=own._replace(last_step=2))
    refuses("gone back", "servers", checkpoint=own._replace(is_forgotten=True))
    state = facts.LateState(2, 3, data="dataset", checkpoint=own)
    refuses("taken a batch", "hybrid", states=[state._replace(has_read=True)])
    refuses("a loop", "external", states=[state._replace(is_in_loop=True)])
    refuses("only at step 2", "external", states=[state], keeps_tables=True)
    new_run = {"occasion": Occasion.NEW, "existing": "resume"}
    refuses("left no save", "replicate", saved=Saved(), **new_run)
