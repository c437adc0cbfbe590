"""What a publish refuses, and where the versions of a training loop go."""

import json

import pytest
from support.snapshots import cli, cli_error, files
from support.versions import make_model

import paramo

torch = pytest.importorskip("torch", reason="torch is not installed")

from torch import inf, nan, nn  # noqa: E402

from paramo.torch import distribute, replicate  # noqa: E402
from paramo.torch.model.non_finite import has_note  # noqa: E402
from paramo.torch.model.values import decode, encode, encode_weights  # noqa: E402

WRAPPERS = {
    "servers": (distribute, {}),
    "hybrid": (distribute, {"dense": "allreduce", "workers": 1}),
    "replicate": (replicate, {"workers": 1}),
    "external": (distribute, {"dense": "external"}),
}


def build():
    return nn.Sequential(nn.Embedding(10, 2), nn.Linear(2, 1))


def wrap(model, cluster, name, placement="servers"):
    call, options = WRAPPERS[placement]
    plain = torch.optim.SGD(model.parameters(), 0.1)
    return call(model, plain, cluster, name=name, **options)


def step(model, optimizer):
    optimizer.zero_grad()
    model(torch.arange(4)).sum().backward()
    optimizer.step()


def save(cluster, name, kind, **tensors):
    """Stores the tensors as workers would, without refusing any."""
    records = paramo.Records(cluster, f"{name}.model")
    manifest = json.loads(records.get(["manifest"])["manifest"].value)
    entry = {"kind": kind, "placement": "workers"}
    manifest["entries"] |= dict.fromkeys(tensors, entry)
    manifest["dense"] = "allreduce"
    text = json.dumps(manifest).encode()
    records.commit({"manifest": text, "replica/model": encode_weights(tensors)})


@pytest.mark.parametrize("placement", WRAPPERS)
def test_masks_are_published_and_nans_are_not(
    cluster, name, tmp_path, placement
):
    model = build()
    model.register_buffer("mask", torch.full((3, 3), -inf).triu(1))
    model.register_buffer("scale", torch.tensor([1, nan]))
    with wrap(model, cluster, name, placement) as optimizer:
        step(model, optimizer)
        with pytest.warns(RuntimeWarning, match="has a NaN in scale; if"):
            error = optimizer.publish(tmp_path).exception()
            optimizer._paramo_run.state.model.publisher.wait()
        assert isinstance(error, paramo.FailedPrecondition)
        assert not files(tmp_path)
        step(model, optimizer)
        version = optimizer.publish(allow_non_finite=["scale"]).result()
    assert version.number == 1
    assert "a NaN in scale" in cli_error(cluster, "model", "publish", name)
    assert paramo.Versions(name, tmp_path).list() == [version]


@pytest.mark.parametrize("placement", ["servers", "replicate"])
def test_a_parameter_may_start_as_a_mask(cluster, name, tmp_path, placement):
    model = build()
    model.mask = nn.Parameter(torch.tensor([0, -inf]), requires_grad=False)
    with wrap(model, cluster, name, placement) as optimizer:
        step(model, optimizer)
        assert optimizer.publish(tmp_path).result().number == 1
    arguments = "model", "publish", name
    assert "an infinity in mask" in cli_error(cluster, *arguments)
    assert cli(cluster, *arguments, "--allow-non-finite", "mask")["number"] == 2


def test_replaced_statistics_are_reported(cluster, name, tmp_path):
    model = build().append(nn.BatchNorm1d(1))
    with wrap(model, cluster, name) as optimizer:
        step(model, optimizer)
        finite = model[2].running_var.clone()
        model[2].running_var[0] = nan
        with pytest.warns(Warning, match="running statistics .* held a NaN"):
            optimizer.publish(tmp_path).result()
        assert model[2].running_var.equal(finite)
        assert optimizer.publish().result().number == 2


def test_a_table_without_the_cluster_gets_advice(cluster, name, monkeypatch):
    monkeypatch.delenv("PARAMO_ADDRESS", raising=False)
    model = nn.Sequential(paramo.torch.Embedding(None, 2), nn.Linear(2, 1))
    with pytest.raises(paramo.InvalidArgument, match="cluster=cluster"):
        wrap(model, cluster, name)


def test_the_check_agrees_with_pytorch(cluster, name, tmp_path):
    make_model(cluster, name)
    grid = torch.zeros(4, 6)
    grid[1, 4] = nan
    views = [grid[:, :4], grid[:, 4], grid.T[5], grid[2:], grid[::2], grid.T]
    views += [grid[1, 4].expand(9, 9), grid[:0], grid.to_sparse()]
    cases = [views[:5], views[5:], [torch.tensor([2**63 - 1, -1])]]
    for kind in "half", "bfloat16", "double", "cfloat", "float8_e5m2":
        dtype = getattr(torch, kind)
        values = torch.tensor([-57344, inf, -inf, nan, -nan])
        cases.append([x.to(dtype) for x in values])
    cases.append(list(torch.tensor([448, nan]).to(torch.float8_e4m3fn)))
    cases.append([torch.tensor([0, complex(0, nan)]), torch.zeros(70_000)])
    for case in cases:
        tensors = {f"x{i}": x for i, x in enumerate(case)}
        save(cluster, name, "parameter", **tensors)
        wide = {k: x.to_dense().to(torch.cdouble) for k, x in tensors.items()}
        expected = ", ".join(
            f"{'a NaN' if x.isnan().any() else 'an infinity'} in {key}"
            for key, x in wide.items()
            if not x.isfinite().all()
        )
        if expected:
            with pytest.raises(paramo.ParamoError, match=f"has {expected}; if"):
                cluster.models.publish(name, tmp_path)
        else:
            cluster.models.publish(name, tmp_path)
    assert len(paramo.Versions(name, tmp_path).list()) == 1


def test_a_refused_increment_leaves_the_chain_intact(cluster, name, tmp_path):
    table, key = make_model(cluster, name), "norm.running_var"
    save(cluster, name, "buffer", **{key: torch.ones(2)})
    cluster.models.publish(name, tmp_path)
    before = files(tmp_path)
    table.delete([7])
    for change in table.push, table.assign:
        with pytest.raises(paramo.InvalidArgument, match="NaN"):
            change([1], torch.full((1, 32), nan).numpy())
    save(cluster, name, "buffer", **{key: torch.tensor([1, inf])})
    with pytest.raises(paramo.FailedPrecondition, match=f"infinity in {key}"):
        cluster.models.publish(name, keep=1)
    assert files(tmp_path) == before

    paramo.Records(cluster, f"{name}.model").commit({"replica/model": b"?"})
    with pytest.warns(UserWarning, match="replica/model was not checked"):
        assert cluster.models.publish(name).number == 2
    cluster.models.branch(name, 2, f"{name}-b")
    keys = [x for x, _, _ in cluster.table(f"{name}-b.rows").scan()]
    assert {int(x) for part in keys for x in part} == set(range(100)) - {7}


def test_a_long_list_of_non_finite_tensors_keeps_the_nans(
    cluster, name, tmp_path
):
    make_model(cluster, name)
    masks = {f"{i:0100}": torch.tensor(-inf) for i in range(1000)}
    save(cluster, name, "buffer", **masks)
    with pytest.warns(UserWarning, match="replica/model was not checked"):
        cluster.models.publish(name, tmp_path)
    save(cluster, name, "buffer", **masks, last=torch.tensor(nan))
    with pytest.raises(paramo.FailedPrecondition, match="has a NaN in last;"):
        cluster.models.publish(name, tmp_path)


@pytest.mark.filterwarnings("error:.*not checked")
def test_values_without_a_note_get_one_from_the_next_run(
    cluster, name, tmp_path
):
    def run():
        model = build()
        model.register_buffer("mask", torch.ones(2))
        model.scale = nn.Parameter(torch.ones(2), requires_grad=False)
        plain = torch.optim.SGD(model.parameters(), 0.1)
        options = {"name": name, "existing": "resume"}
        with distribute(model, plain, cluster, **options) as optimizer:
            step(model, optimizer)

    run()
    cluster.models.publish(name, tmp_path)
    old = encode(torch.tensor([1.0, 2.0]))  # a run would save no NaN
    records = paramo.Records(cluster, f"{name}.model")
    records.commit({"value/mask": old, "value/scale": old})
    with pytest.warns(UserWarning, match="mask and 1 more were not checked"):
        cluster.models.publish(name)
    run()
    for record in records.get(["value/mask", "value/scale"]).values():
        assert has_note(bytes(record.value))
        assert decode(record.value).tolist() == [1, 2]
    cluster.models.publish(name)


def test_a_loop_keeps_its_store_and_survives_a_nan_metric(
    cluster, name, tmp_path
):
    staging, live = (paramo.Versions(name, tmp_path / x) for x in "ab")
    with wrap(model := build(), cluster, name) as optimizer:
        step(model, optimizer)
        cli(cluster, "model", "publish", name, "--store", live.store)
        optimizer.publish(staging.store, keep=1).result()
        assert cluster.models.versions(name).store == staging.store
        cluster.models.publish(name, live.store, make_default=True)
        metrics = {"loss": torch.tensor(nan), "auc": 0.5}
        with pytest.warns(RuntimeWarning, match="metric 'loss' is nan"):
            pending = optimizer.publish(metrics=metrics, keep=1)
        assert pending.result().metrics == {"auc": 0.5}
    assert [x.number for x in staging.list()] == [2]
    assert [x.number for x in live.list()] == [1, 2]
