"""A checkpoint has the same meaning with and without `snapshots=`."""

import copy
import functools
import re

import paramo
import pytest
from support import young_cluster
from support.snapshots import cli

torch = pytest.importorskip("torch")
import paramo.torch as remote  # noqa: E402
import torch.distributed.checkpoint as dcp  # noqa: E402
from pytorch.fixtures import hashed_model  # noqa: E402
from pytorch.fixtures.hashed_model import (  # noqa: E402
    PLACEMENTS,
    Net,
    Trainer,
    plain_after,
    stored_outputs,
)
from torch import nn  # noqa: E402
from torch.distributed.checkpoint import state_dict as states  # noqa: E402

young_clusters, address, cluster = young_cluster.FIXTURES
close = torch.testing.assert_close
pytestmark = pytest.mark.filterwarnings("ignore:torch.distributed is")
placements = pytest.mark.parametrize("placement", PLACEMENTS)


@pytest.fixture(params=["inline", "snapshots"])
def kind(request, tmp_path):
    """The table's options for that kind of checkpoint."""
    is_inline = request.param == "inline"
    return {} if is_inline else {"snapshots": tmp_path / "rows"}


@pytest.fixture
def start(cluster, name, kind):
    def start(placement="servers", suffix="", module=None, **options):
        own, module = name + suffix, kind | (module or {})
        return hashed_model.start(
            cluster, own, f"{own}-rows", placement, module, **options
        )

    return start


@placements
@pytest.mark.parametrize("part", ["model", "optimizer"])
def test_each_state_loads_only_its_own_part(start, placement, part):
    def scenario(run):
        saved = run.train(0, 1).save()[part == "optimizer"]
        getattr(run.train(2, 3), part).load_state_dict(saved)
        return run.train(4, 5).outputs()

    with start(placement) as run:
        close(scenario(run), scenario(Trainer()))


@pytest.mark.parametrize("size", [4, 1 << 40])
def test_later_rows_of_a_sized_table_keep_their_moments(
    cluster, name, kind, size
):
    def scenario(run):
        saved = run.train(0).save()[0]
        run.train(2, 3).model.load_state_dict(saved)
        return run.train(5, 6).outputs()

    model, options = Net(), {"init": paramo.Constant(1), **kind}
    model.rows = remote.Embedding(
        size, 2, cluster=cluster, name=name, **options
    )
    wrap = functools.partial(
        remote.distribute, cluster=cluster, name=f"{name}m"
    )
    with Trainer(model, wrap) as run:
        close(scenario(run), scenario(Trainer()))


@placements
def test_a_load_removes_the_rows_that_came_later(
    start, cluster, name, placement
):
    with start(placement) as run:
        saved = run.train(0).save()
        run.train(2).load(saved)
        found = cluster.table(f"{name}-rows").scan()
        assert {x for batch in found for x in batch.keys} == {3, 1 << 40}
        run.train(2, 3).assert_equals(plain_after(0, 2, 3))


@pytest.mark.parametrize("kind", ["snapshots"], indirect=True)
def test_a_load_leaves_out_an_erased_row(start, cluster, address, name):
    with start() as run:
        saved = run.train(0).save()
        erase = "table", "erase", f"{name}-rows", "--key=3"
        cli(None, *erase, f"--address={address}")
        run.load(saved)
        found = cluster.table(f"{name}-rows").scan()
        assert {x for batch in found for x in batch.keys} == {1 << 40}


@pytest.mark.parametrize(
    "settings", [{"storage": "bf16"}, {"max_rows": 4000, "expire_after": 600}]
)
def test_the_settings_of_a_table_come_from_the_script(
    start, cluster, name, settings
):
    with start() as first:
        saved = first.train(0, 1).save()
    with start(suffix="-b", module=settings) as second:
        second.load(saved)
        close(second.outputs(), plain_after(0, 1).outputs(), rtol=0.01, atol=0)
    table = next(x for x in cluster.tables() if x["name"] == f"{name}-b-rows")
    assert settings.items() <= table.items()


def test_weights_load_under_another_optimizer(start, cluster, name, kind):
    def scenario(run, weights):
        run.model.load_state_dict(weights)
        return run.train(2, 3).outputs()

    def with_sgd(model, wrap):
        plain = torch.optim.SGD(model.parameters(), 0.1)
        return Trainer(model, lambda model, _: wrap(model, plain))

    with start() as first:
        weights = first.train(0, 1).save()[0]
    plain = with_sgd(Net(), lambda _, plain: plain)
    expected = scenario(plain, plain_after(0, 1).save()[0])
    wrap = functools.partial(remote.distribute, cluster=cluster, name="sgd")
    with with_sgd(Net(cluster, f"{name}-sgd", **kind), wrap) as second:
        close(scenario(second, weights), expected)
    cluster.models.delete("sgd")


@pytest.mark.parametrize("placement", ["servers", "external"])
@pytest.mark.parametrize("rows", [100, 70_000], ids=["small", "probed"])
def test_an_equal_load_leaves_the_next_snapshot_incremental(
    cluster, name, tmp_path, kind, placement, rows
):
    """Above 8 MiB, a snapshot finds out that the table is unchanged."""
    store = paramo.SnapshotStore(kind.get("snapshots", tmp_path))
    table = remote.Embedding(None, 16, cluster=cluster, name=name, **kind)
    model = nn.Sequential(table)
    plain = torch.optim.Adagrad(model.parameters(), 0.1)
    options = PLACEMENTS[placement] | {"name": f"{name}-model"}
    with remote.distribute(model, plain, cluster, **options) as optimizer:
        model(torch.arange(rows)).sum().backward()
        optimizer.step()
        weights, moments = model.state_dict(), optimizer.state_dict()
        cluster.snapshot("before", store.url, tables=[name])
        listed = {x.name for x in store.list()}
        model.load_state_dict(weights)
        optimizer.load_state_dict(moments)
        assert {x.name for x in store.list()} == listed
        after = cluster.snapshot("after", store.url, tables=[name])
    assert after.bytes_written == 0


def test_a_load_before_distribute_changes_nothing_until_the_start(
    start, cluster, name, kind
):
    with start() as run:
        weights = run.train(0).save()[0]
        run.train(1)
    model = Net(cluster, f"{name}-rows", **kind)
    model.load_state_dict(weights)
    close(model().detach(), plain_after(0).outputs())
    close(stored_outputs(cluster, name), plain_after(0, 1).outputs())
    wrap = functools.partial(
        remote.distribute, cluster=cluster, name=name, existing="reset"
    )
    with Trainer(model, wrap) as run:
        run.train(2).assert_equals(Trainer(plain_after(0).model).train(2))


# PyTorch 2.16 warns when a plain optimizer loads a state that Paramo refuses.
@pytest.mark.filterwarnings("ignore:Optimizer.load_state_dict currently casts")
@placements
def test_the_usual_order_works_or_shows_the_right_one(
    cluster, name, kind, placement
):
    def build():
        torch.manual_seed(0)
        model = nn.Sequential(nn.Embedding(4, 2), nn.Linear(2, 1))
        return model, torch.optim.Adagrad(model.parameters(), 0.1)

    def step(model, optimizer):
        optimizer.zero_grad()
        (outputs := model(torch.arange(4))).square().sum().backward()
        optimizer.step()
        return outputs.detach()

    options = PLACEMENTS[placement] | {"table_options": kind}
    model, plain = build()
    with remote.distribute(model, plain, cluster, name=name, **options) as own:
        step(model, own)
        saved = copy.deepcopy([model.state_dict(), own.state_dict()])
        expected = [step(model, own) for _ in range(2)]
    model, plain = build()
    try:
        model.load_state_dict(saved[0])
        plain.load_state_dict(saved[1])
        own = remote.distribute(
            model, plain, cluster, name=f"{name}-b", **options
        )
    except (RuntimeError, paramo.InvalidArgument) as error:
        assert kind or placement == "external"
        assert re.search("after.*distribute|before distribute", str(error))
        return
    with own:
        close([step(model, own) for _ in range(2)], expected)


@pytest.mark.parametrize("form", ["state", "file", "distributed"])
def test_a_checkpoint_is_evaluated_without_the_cluster(
    start, cluster, name, tmp_path, form
):
    with start("external") as run:
        weights, moments = run.train(0).save()
        checkpoint = {"model": weights, "optimizer": moments}
        if form == "file":
            torch.save(checkpoint, checkpoint := tmp_path / "saved.pt")
        elif form == "distributed":
            both = states.get_state_dict(run.model, run.optimizer)
            state = dict(zip(checkpoint, both, strict=True))
            dcp.save(state, checkpoint_id=(checkpoint := tmp_path / "saved"))
        tables = run.train(1).optimizer.steps, len(cluster.tables())
        model = Net(cluster, f"{name}-rows")
        with remote.attach(model, checkpoint=checkpoint):
            close(model(), plain_after(0).outputs())
        assert (run.optimizer.steps, len(cluster.tables())) == tables
        run.train(2).assert_equals(plain_after(0, 1, 2))


def test_a_converted_table_is_evaluated_in_the_plain_model(
    cluster, name, kind, tmp_path
):
    def build():
        return nn.Sequential(nn.Embedding(9, 2), nn.BatchNorm1d(2))

    model, ids = build(), torch.arange(9)
    plain = torch.optim.Adagrad(model.parameters(), 0.1)
    options = {"name": name, "table_options": kind}
    with remote.distribute(model, plain, cluster, **options) as optimizer:
        model(ids[:4]).pow(3).sum().backward()
        optimizer.step()
        torch.save({"state_dict": model.state_dict()}, tmp_path / "a.ckpt")
        expected = model.eval()(ids).detach()
    with remote.attach(served := build(), checkpoint=tmp_path / "a.ckpt"):
        close(served(ids), expected)


def test_a_large_table_is_evaluated_with_its_own_initial_rows(
    cluster, name, tmp_path
):
    def build():
        return nn.Embedding(2**30, 2, device="meta")

    model, ids = build(), torch.arange(9)
    plain = torch.optim.SGD(model.parameters(), 0.1)
    options = {"name": name, "table_options": {"init": paramo.Uniform(0.01)}}
    with remote.distribute(model, plain, cluster, **options) as optimizer:
        model(ids[:4]).sum().backward()
        optimizer.step()
        torch.save(state := model.state_dict(), tmp_path / "a.pt")
        expected = model(ids).detach()
        del state["init"]  # as in release 0.10.0
        model.load_state_dict(state)
    with remote.attach(served := build(), checkpoint=tmp_path / "a.pt"):
        close(served(ids), expected)


def test_a_checkpoint_that_does_not_fit_is_named(tmp_path):
    model, path = nn.Linear(2, 1), tmp_path / "saved.pt"
    with pytest.raises(paramo.NotFound, match="no checkpoint at"):
        remote.attach(model, checkpoint=path)
    torch.save(model.state_dict(), path)
    path.write_bytes(path.read_bytes()[:200])
    with pytest.raises(paramo.InvalidArgument, match="cannot be read"):
        remote.attach(model, checkpoint=path)
    with pytest.raises(paramo.InvalidArgument, match="has no bias"):
        remote.attach(model, checkpoint={"weight": model.weight})
    both = {"model": model.state_dict(), "ema": model.state_dict()}
    with pytest.raises(paramo.InvalidArgument, match="'ema' and 'model'"):
        remote.attach(model, checkpoint=both)


@placements
def test_pruning_keeps_the_snapshots_of_the_kept_checkpoints(
    cluster, name, tmp_path, placement
):
    url = tmp_path / "rows"
    store, paths = paramo.SnapshotStore(url), []
    begin = functools.partial(hashed_model.start, module={"snapshots": url})
    with begin(cluster, f"{name}-1", f"{name}-other", placement) as other:
        kept = other.train(9).save()
    with begin(cluster, name, f"{name}-rows", placement) as run:
        for step in range(5):
            paths.append(tmp_path / f"{step}.pt")
            torch.save(run.train(step).save(), paths[-1])
        with pytest.raises(paramo.InvalidArgument, match="no snapshot"):
            remote.prune_snapshots(name, url, [paths[3], kept])
        # The last checkpoint is newer than all those that are kept.
        assert len(remote.prune_snapshots(name, url, paths[2:4])) == 2
        names = sorted(x.name.rpartition("-")[0] for x in store.list())
        assert names == [f"torch-{name}-{x}" for x in ("1-1", 3, 4, 5)]
        with pytest.raises(paramo.NotFound, match="has the rows of"):
            run.load(torch.load(paths[0], weights_only=True))
        run.assert_equals(plain_after(*range(5)))
        run.load(torch.load(paths[2], weights_only=True))
        run.train(7).assert_equals(plain_after(0, 1, 2, 7))
