"""The calls that keep the position grow no faster than the workers."""

import collections
import threading

import pytest
from support import young_cluster

import paramo

torch = pytest.importorskip("torch", reason="torch is not installed")

import position_runs  # noqa: E402
from pytorch.fixtures.count_model import WAIT  # noqa: E402
from position_runs import kill, numbers, plain_model, step  # noqa: E402
from support.replicas import in_threads  # noqa: E402

from paramo.torch import Sampler, Stream  # noqa: E402
from paramo.torch.allreduce.group_keeper import GroupKeeper  # noqa: E402
from paramo.torch.allreduce.member import Member  # noqa: E402
from paramo.torch.data.lane_rows import LaneRows  # noqa: E402
from paramo.torch.data.ledger import Lane, Ledger  # noqa: E402
from paramo.torch.data.receipts import Receipts  # noqa: E402
from paramo.torch.data.stored import StoredKeeper  # noqa: E402

pytestmark, client = position_runs.MARKS, position_runs.client
young_clusters, address, cluster = young_cluster.FIXTURES


class Counting:
    """A loader whose state takes several rows."""

    def __init__(self, batches):
        self.batches, self.position = batches, 0

    def __iter__(self):
        while self.position < self.batches:
            self.position += 1
            yield torch.tensor([self.position])

    def state_dict(self):
        return {"position": self.position, "generator": torch.arange(50)}

    def load_state_dict(self, state):
        self.position = self.loaded = state["position"]


@pytest.fixture
def counts(monkeypatch):
    """Each thread's attempts to commit the ledger, and its group's rounds."""

    def count(kind, method, what):
        def counted(*arguments):
            found[threading.get_ident()][what] += 1
            return original(*arguments)

        original = getattr(kind, method)
        monkeypatch.setattr(kind, method, counted)

    found = collections.defaultdict(collections.Counter)
    count(StoredKeeper, "commit", "commits")
    count(GroupKeeper, "commit", "commits")
    count(Member, "announce", "rounds")
    return lambda: found[threading.get_ident()].copy()


def join(cluster, name, placement, workers):
    options = {"workers": workers, "timeout": WAIT}
    options |= {"sync": paramo.BSP()} if placement == "servers" else {}
    return plain_model(cluster, name, placement, **options)


@pytest.mark.parametrize("placement", ["servers", "replicate"])
def test_many_workers_store_their_states_without_a_commit(
    address, placement, counts, monkeypatch
):
    """Each stores the states after its batches 1 and 3.

    One call for each worker would exceed the bound.
    """

    def work(cluster, _):
        def costs():
            calls = collections.Counter(calls=cluster.stats["calls"])
            return counts() + calls

        model, optimizer = join(cluster, name, placement, workers)
        with optimizer:
            batches = optimizer.batches(Counting(9))
            for _ in range(4):
                step(model, optimizer, next(batches))
            before, _, cost = costs(), next(batches), costs()
            optimizer.mean(0)
            keeper = optimizer._paramo_run.batches.pace.keeper
            keeper.fold(ledger := keeper.read(), ledger.lanes)
            assert [x.state[0] for x in ledger.lanes] == [3] * workers
            optimizer.mean(0)
        return cost - before

    monkeypatch.setattr("paramo.torch.data.loader._STATE_BATCHES", 3)
    name, workers = f"states{next(numbers)}", 8
    for cost in in_threads(address, workers, work):
        # It awaits its steps, reads the ledger in up to four calls and the
        # receipts in one, and writes its rows. A group needs only one round.
        assert cost["calls"] <= 7 and cost["rounds"] <= 1
        assert not cost["commits"]


@pytest.mark.parametrize(
    ("placement", "source"),
    [("servers", "loader"), ("hybrid", "stream"), ("replicate", "sampler")],
)
def test_one_commit_ends_the_lanes_of_many_workers(
    address, placement, source, counts
):
    """A worker fails at most three times before a commit includes its end."""

    def work(cluster, _):
        model, optimizer = join(cluster, name, placement, workers)
        data = {
            "loader": [[1], [2]],
            "sampler": Sampler(2 * workers, 1),
            "stream": Stream(
                range(workers),
                lambda x, offset: [(x, 1), (x, 2)][offset:],
                follow=False,
            ),
        }[source]
        with optimizer:
            for ids in optimizer.batches(data):
                step(model, optimizer, ids)
                before = counts()
            assert optimizer.position()["epoch"] == 1
            return (counts() - before)["commits"]

    name, workers = f"ends{next(numbers)}", 8
    assert max(in_threads(address, workers, work)) <= 4


def test_a_torn_state_gives_way_to_the_one_before(client, monkeypatch):
    def loaded(claim):
        lane = Lane([0, 1], 3, claim, 0, "owner", offset=200)
        LaneRows(receipts).load_states([lane])
        return lane.state

    receipts = Receipts(client, "torn")
    rows, push = LaneRows(receipts), receipts.push
    states = [[64 * x, str(x) * 100, [x]] for x in (1, 2, 3)]
    for state in states[:2]:
        rows.store_state(Lane([0, 1], 3, 77, 0), state)
    assert loaded(77) == states[1] and loaded(78) is None
    monkeypatch.setattr(receipts, "push", lambda k, x: push(k[:3], x[:3]))
    rows.store_state(Lane([0, 1], 3, 77, 0), states[2])
    assert loaded(77) == states[1]


def test_a_copy_and_a_state_dict_have_the_loaders_state(client, monkeypatch):
    monkeypatch.setattr("paramo.torch.data.loader._STATE_BATCHES", 3)
    model, optimizer = plain_model(client, "stateful")
    batches = optimizer.batches(Counting(9))
    for _ in range(5):
        step(model, optimizer, next(batches))
    kill(optimizer)
    batches.close()
    client.models.copy("stateful", "stateful-copy")
    with plain_model(client, "stateful-copy")[1] as optimizer:
        text = optimizer.state_dict()["param_groups"][0]["paramo_position"][3]
        assert [x.state[0] for x in Ledger.decode(text).lanes] == [3]
        assert next(optimizer.batches(loader := Counting(9))) == 6
        assert loader.loaded == 3
