"""The division of an epoch's end after a step that a killed worker missed."""

import pytest

pytest.importorskip("torch")

from paramo.torch import Sampler  # noqa: E402
from paramo.torch.data.ledger import Cover, Ledger, Roster  # noqa: E402
from paramo.torch.data.sampler import DatasetSource, Span  # noqa: E402
from paramo.torch.data.source import Turn  # noqa: E402

BATCH, STEPS = 8, 3


def plan(ledger, workers):
    members = tuple("abcd"[:workers])
    sampler = Sampler(BATCH * STEPS * workers, BATCH, workers=workers)
    roster = Roster("a", members, workers, 0, True)
    turn = Turn(roster, {}, 0, True, True, {})
    DatasetSource(sampler, sampler).plan(ledger, turn)


def positions(lane):
    span = Span(*lane.key)
    return [span.position(x) for x in range(lane.offset, span.size)]


def killed_in_last_step(workers, victim):
    """Returns the ledger, and the victim's lane."""
    plan(ledger := Ledger(), workers)
    for index, lane in enumerate(ledger.lanes):
        lane.advance(BATCH * (STEPS - (index == victim)))
    return ledger.released(), ledger.lanes[victim]


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("workers,victim", [(2, 0), (3, 0), (3, 1), (4, 3)])
def test_the_workers_share_the_missed_batch(workers, victim):
    ledger, lane = killed_in_last_step(workers, victim)
    missed = positions(lane)
    for _ in range(2):  # the second restart finds the divided batch
        plan(ledger.released(), workers)
        assert len({x.owner for x in ledger.lanes}) == workers
        assert sorted(sum(map(positions, ledger.lanes), [])) == missed


def test_a_batch_that_some_shards_have_stays_whole():
    ledger, lane = killed_in_last_step(2, 0)
    missed = positions(lane)
    lane.covers = [Cover(BATCH * STEPS, "a", 0, [0], {})]
    with pytest.warns(Warning, match="repeats 1 examples"):
        plan(ledger, 2)
    assert positions(lane) == missed
