"""The rules of saves and endings, on the pure `decide_save`, for all facts."""

import itertools

import pytest

import paramo

pytest.importorskip("torch")
from paramo.torch.run.facts import Kind  # noqa: E402
from paramo.torch.run.save_facts import (  # noqa: E402
    Change,
    Changes,
    LeftOut,
    Obstacle,
    Outcome,
    Peers,
    Purpose,
    SaveFacts,
)
from paramo.torch.run.save_plan import (  # noqa: E402
    DEPARTURES,
    REQUESTS,
    Content,
    decide_save,
)

GROUPS = Kind.HYBRID, Kind.REPLICATE
REFUSAL = paramo.FailedPrecondition("the state holds a NaN")
WRITTEN = ("written",)
LEFT_OUT = [LeftOut(), LeftOut(("cast",)), LeftOut(("fused",), ("fused",))]


def all_changes(kind):
    """The servers always have the last step, and only they refuse a NaN."""
    is_servers = kind is Kind.SERVERS
    yield Changes()
    yield Changes(Change.USUAL, is_servers, WRITTEN, is_lost=not is_servers)
    yield Changes(Change.WRITE, True, WRITTEN, is_lost=not is_servers)
    yield Changes(Change.LOAD, True, WRITTEN)
    yield Changes(Change.LOAD)  # it was undone, or had only buffers
    if kind in (Kind.SERVERS, Kind.HYBRID):
        yield Changes(Change.LOAD, not is_servers, has_rows=True)
    if is_servers:
        yield Changes(Change.WRITE, True, WRITTEN, non_finite="written")
    else:
        yield Changes(Change.WRITE, False, WRITTEN, is_lost=True)  # undone
        yield Changes(Change.LOAD, True, WRITTEN, is_lost=True)


def all_lives(kind, purpose):
    yield {}
    yield {"has_stepped": False}
    yield {"has_stepped": False, "has_trained": False, "has_loaded": False}
    if purpose is Purpose.CHECKPOINT:
        yield {"is_open": False}
    if purpose is Purpose.CLOSE or purpose in DEPARTURES:
        yield {"is_connected": False}


def all_troubles(kind, purpose):
    yield {}
    yield {"refusal": REFUSAL}
    yield {"refusal": REFUSAL, "is_periodic": False}
    if kind is Kind.SERVERS:
        yield {"obstacle": Obstacle.REPLACED}
    if kind is Kind.EXTERNAL:
        yield {"obstacle": Obstacle.NO_GROUP}
        yield {"obstacle": Obstacle.NO_GROUP, "is_leader": False}
    if kind is Kind.EXTERNAL and purpose is Purpose.CLOSE:
        yield {"obstacle": Obstacle.TOO_LARGE}


def all_peers(purpose):
    yield {"outcome": Outcome(is_chosen=True)}
    outcomes = [Outcome()]
    if purpose in REQUESTS:
        outcomes += [Outcome(Peers.OUTVOTED, 7, x) for x in Change]
    if purpose is Purpose.CLOSE:
        outcomes += [Outcome(Peers.OVERTAKEN), Outcome(Peers.TRAINED_ON, 7)]
        outcomes += [Outcome(Peers.PREVAILED, 7, x) for x in list(Change)[1:3]]
    for outcome in outcomes:
        yield {"has_peers": True, "outcome": outcome}


def all_facts(kind, purpose):
    for changes, left_out, life, trouble, peers in itertools.product(
        all_changes(kind),
        LEFT_OUT,
        all_lives(kind, purpose),
        all_troubles(kind, purpose),
        all_peers(purpose),
    ):
        given = life | trouble | peers
        given |= {"changes": changes, "left_out": left_out}
        yield SaveFacts(
            "m", kind, purpose, 5, kind is not Kind.REPLICATE, **given
        )


@pytest.fixture(scope="module")
def plans():
    pairs = itertools.product(Kind, Purpose)
    return [decide_save(x) for pair in pairs for x in all_facts(*pair)]


def check(plans, applies, holds):
    """Fails if the rule is broken, or if it applies to no plan."""
    chosen = [x for x in plans if applies(x.facts)]
    assert chosen
    assert [x for x in chosen if not holds(x)][:1] == []


def speaks(plan):
    return bool(plan.warnings or plan.notice or plan.error)


def is_healthy(facts):
    is_usual = facts.has_stepped and facts.is_open and facts.is_connected
    has_trouble = facts.refusal or facts.obstacle or facts.changes.non_finite
    return is_usual and not has_trouble


def is_plain(facts):
    """Only the changes are special."""
    agrees = facts.outcome.peers is Peers.AGREE
    return is_healthy(facts) and agrees and not facts.left_out.names


# What is stored: the Module, the Last step, or nothing. "!" is a warning, and
# "E" an error. The columns are the servers with one and with several workers,
# the hybrid, and dense="external".
RULES = """
    NONE   CLOSE       M   M   M   M
    NONE   CHECKPOINT  M   M   M   M
    NONE   PUBLISH     M   M   M   M
    NONE   SNAPSHOT    M   M   L   -
    NONE   READER      M   M   -   -
    NONE   STOP        M   M   L   M
    NONE   EXIT        M   M   L   -
    NONE   ERROR       M   M   L   -
    NONE   OUTAGE      -   -   L   -
    NONE   LEAVE       -   -   L   -
    USUAL  CLOSE       M   M   M   M
    USUAL  CHECKPOINT  M   L   M   M
    USUAL  PUBLISH     M   -E  M   M
    USUAL  SNAPSHOT    L   L   L   -
    USUAL  STOP        M   L   L   M
    USUAL  EXIT        M   L   L   -
    USUAL  ERROR       L!  L!  L   -
    WRITE  CLOSE       M   M   M   M
    WRITE  CHECKPOINT  M   L!  M   M
    WRITE  PUBLISH     M   -E  M   M
    WRITE  SNAPSHOT    L   L   -!  -
    WRITE  STOP        L   L   -!  M
    WRITE  EXIT        L!  L!  -!  -
    WRITE  ERROR       L!  L!  -!  -
    LOAD   CLOSE       M   M   M   M
    LOAD   CHECKPOINT  M   L!  M   M
    LOAD   PUBLISH     M   -E  M   M
    LOAD   SNAPSHOT    L   L   L   -
    LOAD   READER      L   L   -   -
    LOAD   STOP        L   L   L   M
    LOAD   EXIT        L!  L!  L!  -
    LOAD   ERROR       L!  L!  L!  -
    LOAD   OUTAGE      -!  -!  L!  -
    LOAD   LEAVE       -   -   L   -
"""
COLUMNS = [
    (Kind.SERVERS, False),
    (Kind.SERVERS, True),
    (Kind.HYBRID, True),
    (Kind.EXTERNAL, True),
]
LETTERS = {Content.MODULE: "M", Content.LAST_STEP: "L", Content.NOTHING: "-"}


def test_each_change_and_purpose_has_its_result():
    for change, purpose, *cells in map(str.split, RULES.strip().splitlines()):
        found = []
        for kind, has_peers in COLUMNS:
            changes = next(
                x for x in all_changes(kind) if x.kind.name == change
            )
            facts = SaveFacts("m", kind, Purpose[purpose], has_peers=has_peers)
            outcome = Outcome(is_chosen=True)
            plan = decide_save(facts._replace(changes=changes, outcome=outcome))
            marks = "!" * bool(plan.warnings) + "E" * bool(plan.error)
            found.append(LETTERS[plan.content] + marks)
        assert found == cells, (change, purpose)


def test_replicate_follows_the_hybrid(plans):
    def agrees(plan):
        other = decide_save(plan.facts._replace(kind=Kind.HYBRID))
        return (other.content, other.warnings) == (plan.content, plan.warnings)

    check(plans, lambda x: x.kind is Kind.REPLICATE, agrees)


def test_a_run_without_changes_says_nothing(plans):
    check(
        plans,
        lambda x: is_plain(x) and x.changes.kind is Change.NONE,
        lambda x: not speaks(x),
    )


def test_a_request_names_what_it_leaves_out(plans):
    def names_it(plan):
        said = f"{plan.warnings} {plan.error}"
        return all(f" {name}" in said for name in plan.facts.left_out.names)

    check(
        plans,
        lambda x: (
            is_healthy(x) and x.purpose is Purpose.CLOSE and x.left_out.names
        ),
        names_it,
    )


def test_a_version_lacks_no_part_of_the_module(plans):
    check(
        plans,
        lambda x: x.purpose is Purpose.PUBLISH,
        lambda x: (
            x.error
            or (x.content is Content.MODULE and not x.facts.left_out.names)
        ),
    )


def test_no_worker_stores_fused_weights_as_trained_ones(plans):
    check(
        plans,
        lambda x: x.kind is not Kind.SERVERS and x.left_out.lost,
        lambda x: not x.stores,
    )


def test_a_usual_write_gives_no_warning(plans):
    def applies(facts):
        (peers, _, other, _) = facts.outcome
        has_conflict = peers is Peers.TRAINED_ON or (
            peers in (Peers.OUTVOTED, Peers.PREVAILED)
            and (other > Change.USUAL) == (peers is Peers.PREVAILED)
        )
        has_failed = facts.purpose in (Purpose.ERROR, Purpose.OUTAGE)
        is_usual = facts.changes.kind is Change.USUAL and is_healthy(facts)
        is_exported = facts.left_out.names
        return is_usual and not (has_conflict or has_failed or is_exported)

    check(plans, applies, lambda x: not (x.warnings or x.notice))


def test_no_request_or_ending_drops_a_change_silently(plans):
    def applies(facts):
        ends = (
            facts.purpose in DEPARTURES[:3] and facts.kind is not Kind.EXTERNAL
        )
        is_changed = facts.changes.differ and facts.changes.kind > Change.USUAL
        is_live = facts.is_open and facts.is_connected and facts.has_trained
        is_told = facts.is_leader and (ends or facts.purpose in REQUESTS)
        return is_changed and is_live and facts.has_loaded and is_told

    check(plans, applies, lambda x: x.content is Content.MODULE or speaks(x))


def test_a_worker_whose_change_loses_to_a_peer_warns(plans):
    check(
        plans,
        lambda x: (
            is_healthy(x)
            and x.changes.kind > Change.USUAL
            and x.outcome.peers in (Peers.OVERTAKEN, Peers.OUTVOTED)
        ),
        lambda x: speaks(x) and not x.uploads,
    )


def test_an_automatic_save_takes_no_temporary_change(plans):
    check(
        plans,
        lambda x: (
            x.purpose not in REQUESTS
            and x.kind is not Kind.EXTERNAL
            and x.changes.kind > Change.USUAL
            and x.changes.differ
            and not x.changes.has_rows
        ),
        lambda x: x.content is not Content.MODULE and not x.uploads,
    )


def test_loaded_rows_keep_their_dense_layers(plans):
    check(
        plans,
        lambda x: is_plain(x) and x.changes.has_rows,
        lambda x: x.content is not Content.LAST_STEP,
    )


def test_nothing_that_is_not_finite_is_uploaded(plans):
    check(
        plans,
        lambda x: x.refusal or x.changes.non_finite,
        lambda x: not x.uploads,
    )


def test_an_obstacle_stops_the_save(plans):
    check(plans, lambda x: x.obstacle, lambda x: not (x.stores or x.uploads))


def test_a_departure_raises_no_new_error(plans):
    check(plans, lambda x: x.purpose in DEPARTURES, lambda x: not x.error)


def test_a_version_is_stored_or_refused(plans):
    check(
        plans,
        lambda x: x.purpose is Purpose.PUBLISH,
        lambda x: x.stores != bool(x.error),
    )


def test_a_process_that_only_predicts_writes_nothing_unasked(plans):
    check(
        plans,
        lambda x: (
            x.kind is Kind.SERVERS
            and not x.has_trained
            and x.purpose not in REQUESTS[:2]
        ),
        lambda x: not (x.stores or x.uploads or x.warnings),
    )


def test_no_change_keeps_a_worker_from_a_save_with_its_peers(plans):
    """The peers would wait for ever."""

    def takes_part_alike(plan):
        plain = plan.facts._replace(changes=Changes(), left_out=LeftOut())
        return plan.takes_part == decide_save(plain).takes_part

    # A worker learns the outcome only from that save.
    check(
        plans,
        lambda x: x.kind is not Kind.SERVERS and x.outcome.peers is Peers.AGREE,
        takes_part_alike,
    )
