"""Synced runs, and starts of a model that has lost a table or some pushes."""

import copy
import functools
import warnings

import pytest
from support import young_cluster
from support.recovery_cluster import RecoveryCluster
from support.storage_cluster import FAILOVER, PATIENT

import paramo

torch = pytest.importorskip("torch")
from support.replicas import in_threads  # noqa: E402
from torch import nn  # noqa: E402

import paramo.torch as remote  # noqa: E402

young_clusters, address, cluster = young_cluster.FIXTURES
PLACEMENTS = {
    "servers": remote.distribute,
    "job": functools.partial(remote.distribute, sync=paramo.BSP()),
    "hybrid": functools.partial(remote.distribute, dense="allreduce"),
    "external": functools.partial(remote.distribute, dense="external"),
    "replicate": functools.partial(remote.replicate, checkpoint_steps=200),
}
with_tables = pytest.mark.parametrize("placement", list(PLACEMENTS)[:-1])
SYNCED = {"table_options": {"durability": "synced"}}
IDS = torch.arange(8)


def new_model():
    torch.manual_seed(0)
    return nn.Sequential(nn.Embedding(8, 2), nn.Linear(2, 1))


def start(placement, cluster, name, model=None, **options):
    model = model or new_model()
    plain = torch.optim.SGD(model.parameters(), 0.1)
    wrap = PLACEMENTS[placement]
    return model, wrap(model, plain, cluster, name=name, **options)


def step(model, optimizer, ids=IDS):
    optimizer.zero_grad()
    model(torch.as_tensor(ids)).square().mean().backward()
    optimizer.step()


def train(*arguments, **options):
    """Trains an epoch of one batch, and returns the weights."""
    model, optimizer = start(*arguments, **options)
    with optimizer:
        for ids in optimizer.batches(remote.Sampler(8, 8, shuffle=False)):
            step(model, optimizer, ids)
        return dict(model.state_dict())


def plain_weights(steps):
    model = new_model()
    optimizer = torch.optim.SGD(model.parameters(), 0.1)
    for _ in range(steps):
        step(model, optimizer)
    return dict(model.state_dict())


def durabilities(cluster, name):
    """Returns those of the model's tables and of its job's, by their suffix."""
    return {
        x["name"].removeprefix(name): x["durability"]
        for x in cluster.tables()
        if x["name"].startswith((f"{name}.", f"{name}-job."))
    }


@pytest.fixture
def dropped(monkeypatch):
    """Collects the durabilities of tables that exist only for a moment."""
    found = {}
    drop = paramo.internal.Link.drop_tables

    def note(link, names):
        names = list(names)
        listed = link.native.list_tables()
        found.update(
            (x["name"], x["durability"]) for x in listed if x["name"] in names
        )
        drop(link, names)

    monkeypatch.setattr(paramo.internal.Link, "drop_tables", note)
    return found


@pytest.mark.parametrize("placement", PLACEMENTS)
def test_a_synced_run_creates_only_synced_tables(
    placement, cluster, name, dropped, tmp_path, capsys
):
    options = {} if placement == "replicate" else SYNCED
    train(placement, cluster, name, run="a", **options)
    options = options | {"run": "b", "existing": "reset"}
    model, optimizer = start(placement, cluster, name, **options)
    with optimizer:
        saved = {k: x + 1 for k, x in model.state_dict().items()}
        model.load_state_dict(saved)
        for ids in optimizer.batches(remote.Sampler(8, 8)):
            step(model, optimizer, ids)
        optimizer.publish(tmp_path).result()
    found = durabilities(cluster, name)
    if placement != "replicate":
        assert ".position" in found
        assert any(x.endswith("unfinished-write") for x in dropped)
    assert {*found.values(), *dropped.values()} == {"synced"}, (found, dropped)
    assert "not synced" not in capsys.readouterr().err


@pytest.mark.parametrize("has_table", [True, False])
def test_the_workers_of_a_synced_job_create_only_synced_tables(
    has_table, address, cluster, name
):
    options = SYNCED if has_table else {"tables": [], "durability": "synced"}

    # Threads share PyTorch's random generator, so they must not seed it.
    initial = new_model()

    def work(own, _):
        model = copy.deepcopy(initial)
        _, optimizer = start("job", own, name, model, workers=2, **options)
        with optimizer:
            model.load_state_dict(initial.state_dict())
            model(IDS).square().mean().backward()
            optimizer.average_gradients()
            optimizer.step()
            return dict(model.state_dict())

    for weights in in_threads(address, 2, work):
        torch.testing.assert_close(weights, plain_weights(1))
    found = durabilities(cluster, name)
    assert "-job.mail" in found
    assert "-job.exchange" in found or not has_table
    assert set(found.values()) == {"synced"}, found


def test_the_step_count_of_a_synced_table_is_synced(cluster, name):
    model = nn.Embedding(8, 2, sparse=True)
    plain = torch.optim.SparseAdam(model.parameters())
    with remote.distribute(model, plain, cluster, name=name, **SYNCED) as run:
        step(model, run)
    found = durabilities(cluster, name)
    assert any(x.endswith(".steps") for x in found)
    assert set(found.values()) == {"synced"}, found


def test_a_later_run_on_the_connection_is_not_synced(cluster, name):
    train("servers", cluster, f"{name}a", **SYNCED)
    train("servers", cluster, f"{name}b")
    found = durabilities(cluster, f"{name}b")
    assert [x for x in found if found[x] == "synced"] == [".model"]


def test_existing_tables_keep_their_durability(
    cluster, name, monkeypatch, capsys
):
    with monkeypatch.context() as patch:
        patch.setattr("paramo.torch.run.run.asks_for_synced", lambda _: False)
        train("servers", cluster, name, run="a", **SYNCED)
    before = durabilities(cluster, name)
    found = train(
        "servers", cluster, name, run="b", existing="resume", **SYNCED
    )
    torch.testing.assert_close(found, plain_weights(2))
    assert durabilities(cluster, name) == before
    [line] = (x for x in capsys.readouterr().err.split("\n") if "synced" in x)
    logged = [name + x for x in sorted(before) if before[x] == "logged"]
    assert len(logged) == 3 and line.endswith(", ".join(logged))


@with_tables
def test_a_dropped_table_is_refused_until_an_adaptation(
    placement, cluster, name
):
    model, optimizer = start(placement, cluster, name, run="a")
    with pytest.raises(ZeroDivisionError), optimizer:
        step(model, optimizer)
        optimizer.checkpoint()
        raise ZeroDivisionError
    cluster.drop(f"{name}.rows.0")
    new = {"run": "b", "abandon": True}
    for options in {"run": "a"}, new | {"existing": "resume"}:
        with pytest.raises(paramo.InvalidArgument, match="no (table for )?0"):
            start(placement, cluster, name, **options)
    model, run = start(placement, cluster, name, existing="adapt", **new)
    with run:
        expected = plain_weights(1) | {"0.weight": plain_weights(0)["0.weight"]}
        torch.testing.assert_close(dict(model.state_dict()), expected)
        step(model, run)


def test_a_dropped_dense_layer_is_refused(cluster, name):
    train("servers", cluster, name)
    cluster.drop(cluster.models.show(name)["entries"]["1.bias"]["table"])
    with pytest.raises(paramo.InvalidArgument, match="has no 1.bias"):
        start("servers", cluster, name, existing="resume")


@with_tables
def test_a_run_that_loses_a_table_does_not_publish(
    placement, cluster, name, tmp_path
):
    model, optimizer = start(placement, cluster, name, run="a")
    with pytest.raises(paramo.ParamoError), optimizer:
        step(model, optimizer)
        cluster.drop(f"{name}.rows.0")
        optimizer.publish(tmp_path).result()
    with pytest.raises(paramo.NotFound, match="no version is published"):
        paramo.Versions(name, tmp_path).list()


def test_a_loss_is_reported_until_it_is_acknowledged(tmp_path):
    """A crash of all replicas may lose the pushes of `replicated` tables."""
    placements = list(PLACEMENTS)[:-1]
    options = {"table_options": {"durability": "replicated"}}

    def losses_in_a_run(cluster, name, **options):
        """Returns whether the start has warned, and the publish refused."""
        placement = name if name in PLACEMENTS else "servers"
        options["existing"] = "resume"
        with warnings.catch_warnings(record=True) as seen:
            warnings.simplefilter("always")
            model, optimizer = start(placement, cluster, name, **options)
            text = f"table {name}.rows.0 may have lost"
            has_warned = any(text in str(x.message) for x in seen)
            with optimizer:
                if has_warned:  # a new table would hide the loss
                    with pytest.raises(
                        paramo.FailedPrecondition, match="data loss"
                    ):
                        model[0]._rows.reset(paramo.Zeros())
                step(model, optimizer)
                refusal = optimizer.publish(tmp_path / "versions").exception()
                step(model, optimizer)
                optimizer.publish(tmp_path / "versions", force=True).result()
        return [has_warned, text in str(refusal)]

    def check(run, expected):
        with paramo.connect(nodes.address, timeout=60) as cluster:
            for name in placements:
                found = losses_in_a_run(cluster, name, run=run, **options)
                assert found == [expected] * 2, name
            assert losses_in_a_run(cluster, "logged", run=run) == [False] * 2

    with RecoveryCluster(tmp_path, servers=1) as nodes:
        nodes.failure_timeout = PATIENT
        nodes.start()
        check("a", expected=False)
        nodes.kill()
        nodes.failure_timeout = FAILOVER
        nodes.start()
        nodes.settle()
        nodes.kill_coordinator()
        nodes.failure_timeout = PATIENT
        nodes.start()
        check("b", expected=True)
        nodes.cli("cluster", "losses", "--acknowledge")
        check("c", expected=False)
