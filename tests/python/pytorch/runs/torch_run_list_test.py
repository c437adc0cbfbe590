"""A model remembers 1,000 runs, and a start reads only a few of them."""

import pytest
from support.versions import make_model

pytest.importorskip("torch")
from paramo.torch.model import runs  # noqa: E402
from paramo.torch.model.manifest import Manifest  # noqa: E402
from paramo.torch.model.store import RUNS, ModelStore  # noqa: E402
from paramo.torch.run.facts import Early, Facts, Kind  # noqa: E402
from paramo.torch.run.label import FIRST, Label, RunFinished  # noqa: E402


def add_runs(store, days):
    entries = [
        {"name": f"day {x}", "first_step": x, "finished": x != 50}
        | {"optimizers": [FIRST]}
        for x in days
    ]
    runs.update(store, lambda listed: listed.extend(entries))
    runs.archive(store)


def shown(cluster, name):
    return [x["first_step"] for x in cluster.models.show(name)["runs"]]


@pytest.fixture
def store(cluster, name):
    make_model(cluster, name, rows=1)
    store = ModelStore(cluster, name)
    for first in range(0, 1030, 103):
        add_runs(store, range(first, first + 103))
    return store


def test_the_last_thousand_runs_are_listed_in_order(cluster, name, store):
    assert len(runs.read(store)) == runs.RECENT
    assert shown(cluster, name) == list(range(30, 1030))
    store.discard_state()
    found = [x["first_step"] for x in runs.read(store, since="day 30")]
    assert found == list(range(30, 1030))
    assert len(runs.read(store, since="day 29")) == runs.RECENT


def test_an_earlier_label_is_not_trained_again(cluster, store):
    def check(label):
        facts = Facts(store.name, label, None, Kind.SERVERS, 0, 0, Early())
        Label(facts, store, FIRST, heartbeat=None).check_open()

    with pytest.raises(RunFinished):
        check("day 40")
    with pytest.raises(Exception, match="did not finish, and run 'day 1029'"):
        check("day 50")
    check("day 1030")
    assert len(store.read([RUNS])[RUNS]) < 2000
    assert all(len(x) < 5000 for x in store.read(store.names(RUNS)).values())


def test_a_deleted_list_does_not_return(cluster, name, store):
    store.write({RUNS: None})
    add_runs(store, [2000])
    assert shown(cluster, name) == [2000]
    add_runs(store, range(2001, 2100))
    assert shown(cluster, name) == list(range(2000, 2100))


def test_the_manifest_is_read_without_the_earlier_runs(cluster, name, store):
    def received(read):
        before = cluster.stats["bytes_received"]
        assert read()
        return cluster.stats["bytes_received"] - before

    store.write({"manifest": Manifest(name, name, "servers", {}).encode()})
    buckets = sum(map(len, store.read(store.names(RUNS)).values()))
    shown = received(lambda: cluster.models.show(name))
    assert received(ModelStore(cluster, name).manifest) < shown - buckets / 2
