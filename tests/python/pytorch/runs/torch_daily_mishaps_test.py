"""A labelled run after a failed publish, a restore or a slip in a name."""

import contextlib
import functools
import warnings

import paramo
import pytest
from paramo.versions import PublishRequest
from support.jobs import run_workers

torch = pytest.importorskip("torch")
import paramo.torch as remote  # noqa: E402
from pytorch.fixtures.placed_model import (  # noqa: E402
    BATCHES,
    PLACEMENTS,
    Trainer,
    assert_weights,
    finished,
    released,
    shared,
)

pytest_plugins = ["pytorch.fixtures.placed_fixtures"]


@contextlib.contextmanager
def store_outage(monkeypatch):
    """The store fails after the cut, when the loop has already gone on."""

    def fail(request, native, name, before_cut):
        before_cut(None)
        raise paramo.Unavailable("the store is down")

    with monkeypatch.context() as patch, warnings.catch_warnings():
        warnings.filterwarnings("ignore", "publishing .* failed")
        patch.setattr(PublishRequest, "run", fail)
        yield


def train_and_publish(run, store):
    with run.optimizer as optimizer:
        run.train(BATCHES[optimizer.steps : 2])
        optimizer.publish(store)


def versions_of(name, store):
    return [version.step for version in paramo.Versions(name, store).list()]


@released
def test_a_run_without_its_last_version_publishes_it_at_the_retry(
    start, name, tmp_path, monkeypatch
):
    with store_outage(monkeypatch):
        with pytest.raises(paramo.Aborted, match="stays unfinished") as raised:
            train_and_publish(start("monday"), tmp_path)
    assert "the store is down" in str(raised.value.__cause__)
    train_and_publish(start("monday"), tmp_path)
    assert versions_of(name, tmp_path) == [2]
    pytest.raises(remote.RunFinished, start, "monday")


@shared
def test_peers_do_not_finish_a_run_without_its_last_version(
    placement, address, name, tmp_path, monkeypatch
):
    def work(cluster, _):
        options = {"cluster": cluster, "name": name, "workers": 2}
        options |= {"run": "monday", "existing": "resume"}
        own = functools.partial(PLACEMENTS[placement], **options)
        try:
            train_and_publish(Trainer(own), tmp_path)
        except paramo.Aborted:
            return "failed"
        except remote.RunFinished:
            return "skipped"
        return "done"

    with store_outage(monkeypatch):
        assert sorted(run_workers(address, 2, work)) == ["done", "failed"]
    assert run_workers(address, 2, work) == ["done"] * 2
    assert versions_of(name, tmp_path) == [2]
    assert run_workers(address, 2, work) == ["skipped"] * 2


def test_an_earlier_failed_version_does_not_keep_a_run_open(
    client, name, tmp_path, monkeypatch
):
    own = functools.partial(remote.distribute, cluster=client, name=name)
    start = functools.partial(own, run="monday")
    with store_outage(monkeypatch), (run := Trainer(start)).optimizer:
        run.train(BATCHES[:1]).optimizer.publish(tmp_path).exception()
        run.train(BATCHES[1:2])
    pytest.raises(remote.RunFinished, Trainer, start)


@pytest.mark.parametrize("placement", ["job"])
@pytest.mark.parametrize("first, second", [("a", "b"), (None, None)])
def test_a_restored_run_counts_the_steps_since_its_last_save(
    start, cluster, name, tmp_path, first, second
):
    finished(start(first), BATCHES[:2])
    with (run := start(second)).optimizer:
        run.train(BATCHES[2:5])
        cluster.snapshot("s", tmp_path, models=[name])
        run.train(BATCHES[5:])
    cluster.restore("s", tmp_path, overwrite=True)
    with start(second).optimizer as optimizer:
        assert optimizer.steps == 5


@released
def test_a_new_run_ends_an_unfinished_one_only_with_consent(start, tmp_path):
    finished(start("monday"), BATCHES[:1])
    for step in 1, 2:  # a refused start leaves the run intact
        with pytest.raises(ZeroDivisionError):
            with (run := start("tuesday")).optimizer as optimizer:
                assert optimizer.steps == step
                run.train([BATCHES[step]]).optimizer.publish(tmp_path).result()
                raise ZeroDivisionError
        with pytest.raises(
            paramo.FailedPrecondition, match="(?s)'tuesday'.*abandon=True"
        ):
            start("wednesday")
    run = finished(start("wednesday", abandon=True), BATCHES[3:4])
    assert_weights(run.model, BATCHES[:4])


def test_slips_in_the_names_of_tables_and_models_are_reported(
    client, name, capsys
):
    def train(model, table):
        rows = remote.Embedding(None, 2, cluster=client, name=table)
        module = torch.nn.Sequential(rows)
        plain = torch.optim.SGD(module.parameters(), lr=0.1)
        with remote.distribute(
            module, plain, client, name=model, existing="resume"
        ) as optimizer:
            module(torch.tensor([7])).sum().backward()
            optimizer.step()

    table = f"{name}-users"
    train(name, table)
    with pytest.raises(paramo.InvalidArgument, match=f"rows in '{table}'"):
        train(name, f"{name}-user")
    assert client.models.show(name)["entries"]["0.weight"]["table"] == table
    train(f"{name}-slip", table)
    assert f"the existing table(s) {table}" in capsys.readouterr().err
