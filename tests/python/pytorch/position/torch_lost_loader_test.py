"""An epoch does not end without the examples of a lost worker's own loader."""

import threading
import types
from itertools import count

import paramo
import pytest
from support.jobs import run_workers

torch = pytest.importorskip("torch")
from pytorch.fixtures.placed_model import PLACEMENTS, shared  # noqa: E402
from torch.utils.data import DataLoader  # noqa: E402

from paramo.torch import DifferenceWarning  # noqa: E402
from paramo.torch.allreduce import pace  # noqa: E402
from paramo.torch.data import absence  # noqa: E402

IDS = torch.arange(16)
WAIT = 60


@pytest.fixture
def train(placement, name):
    """Trains a worker's half, and adds its ids to `seen`. Rank 1 calls `end`
    before its second step, and may break the loop."""

    def train(cluster, rank, seen, end=lambda: False, shuffle=True):
        model = torch.nn.Embedding(len(IDS), 1)
        plain = torch.optim.SGD(model.parameters(), 1)
        options = {"name": name, "run": "first", "workers": 2, "timeout": WAIT}
        with PLACEMENTS[placement](model, plain, cluster, **options) as made:
            share = made.rank if rank is None else rank
            # The workers are threads, which would share the default generator.
            own = torch.Generator()
            own.seed()
            loader = DataLoader(IDS[share::2], 2, shuffle, generator=own)
            for number, ids in enumerate(made.batches(loader)):
                if share == 1 and number == 1 and end():
                    break
                made.zero_grad()
                model(ids).sum().backward()
                made.step()
                seen += ids.tolist()
        return made

    return train


def fail():
    raise ZeroDivisionError


@shared
def test_the_survivor_waits_for_the_replacement(train, address, monkeypatch):
    def work(cluster, _):
        try:
            return train(cluster, None, seen, fail).epoch
        except ZeroDivisionError:
            assert waits.wait(WAIT)
        with paramo.connect(address) as other:
            return train(other, 1, seen).epoch

    seen, waits = [], threading.Event()
    monkeypatch.setattr(absence, "say", lambda _: waits.set())
    assert run_workers(address, 2, work) == [1, 1]
    assert sorted(seen) == IDS.tolist()


@shared
def test_without_a_replacement_the_run_stays_unfinished(
    train, address, cluster, name, monkeypatch
):
    def work(cluster, _):
        try:
            train(cluster, None, seen, fail)
        except (ZeroDivisionError, paramo.FailedPrecondition) as error:
            return str(error)

    seen = []
    with monkeypatch.context() as patch:
        # Each reading of the clock is past the last one's deadline.
        clock = types.SimpleNamespace(monotonic=count(0, 2 * WAIT).__next__)
        patch.setattr(absence, "time", clock)
        assert "loaders of ranks [1]" in max(run_workers(address, 2, work))
    assert not cluster.models.show(name)["runs"][0]["finished"]
    run_workers(address, 2, lambda cluster, _: train(cluster, None, seen))
    assert sorted(seen) == IDS.tolist()
    assert cluster.models.show(name)["runs"][0]["finished"]


@pytest.mark.parametrize("placement", ["hybrid", "replicate"])
def test_a_process_group_takes_no_step_without_a_lost_worker(
    train, address, monkeypatch
):
    def work(cluster, _):
        try:
            train(cluster, None, seen, fail, shuffle=False)
        except (ZeroDivisionError, paramo.FailedPrecondition) as error:
            return str(error)

    seen = []
    monkeypatch.setattr(pace, "has_process_group", lambda: True)
    assert "only 1 of the process group" in max(run_workers(address, 2, work))
    run_workers(address, 2, lambda x, _: train(x, None, seen, shuffle=False))
    assert sorted(seen) == IDS.tolist()


@shared
def test_no_worker_waits_for_a_peer_that_has_closed_the_run(train, address):
    def work(cluster, _):
        train(cluster, None, seen, lambda: True)

    seen = []
    with pytest.warns(DifferenceWarning, match="a worker has closed the run"):
        run_workers(address, 2, work)
    assert len(seen) == 10
