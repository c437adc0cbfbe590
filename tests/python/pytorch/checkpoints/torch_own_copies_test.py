"""A copy of a model or of its state is whole, and is independent of the run."""

import copy
import io

import paramo
import pytest

torch = pytest.importorskip("torch")
import paramo.torch as remote  # noqa: E402
from paramo.torch.table import rows  # noqa: E402
from torch import nn  # noqa: E402

IDS = torch.arange(6)
placed = pytest.mark.parametrize("dense", ["servers", "allreduce", "external"])


def build(table=None, kind=torch.optim.Adagrad):
    torch.manual_seed(0)
    model = nn.Sequential(table or nn.Embedding(6, 2), nn.Linear(2, 1))
    return model, kind(model.parameters(), 0.1)


def train(model, optimizer, *batches):
    for ids in batches:
        optimizer.zero_grad()
        (model(ids) - 1).square().sum().backward()
        optimizer.step()
    return model(IDS).detach()


def stored(cluster, name, table=None):
    with remote.attach(model := build(table)[0], name, cluster):
        return model(IDS)


@pytest.mark.parametrize("is_hashed", [False, True])
def test_a_reset_after_close_starts_only_the_next_experiment(
    cluster, name, is_hashed
):
    def table():
        return remote.Embedding(None, 2, cluster=cluster) if is_hashed else None

    model, plain = build(table())
    with remote.distribute(model, plain, cluster, name=name) as optimizer:
        trained = train(model, optimizer, IDS)
        last = model[0](IDS).detach()
    model[0].reset_parameters()
    first = model[0](IDS).detach()
    assert not first.isclose(last).any()
    torch.testing.assert_close(stored(cluster, name, table()), trained)
    plain = torch.optim.Adagrad(model.parameters(), 0.1)
    with remote.distribute(model, plain, cluster, name=name, existing="reset"):
        torch.testing.assert_close(model[0](IDS).detach(), first)


def test_a_write_after_close_is_refused_if_the_rows_do_not_fit(
    cluster, name, monkeypatch
):
    model, plain = build()
    with remote.distribute(model, plain, cluster, name=name) as optimizer:
        trained = train(model, optimizer, IDS)
    monkeypatch.setattr(rows, "_COPIED_BYTES_MAX", 8)
    with pytest.raises(paramo.InvalidArgument, match=r"before close\(\)"):
        model[0].weight.data[1] = 0
    torch.testing.assert_close(stored(cluster, name), trained)


def test_a_load_outdates_other_states_but_not_their_copies(cluster, name):
    model, plain = build()
    first = copy.deepcopy(model.state_dict())
    with remote.distribute(model, plain, cluster, name=name) as optimizer:
        trained = train(model, optimizer, IDS)
        model.load_state_dict(shared := model.state_dict())
        # As `cpu()` does for a model on a GPU, this keeps the rows' tensor.
        moved = {
            key: x if key == "0.weight" else x.clone()
            for key, x in model.state_dict().items()
        }
        torch.save(shared, io.BytesIO())
        model.load_state_dict(first)
        with pytest.raises(paramo.InvalidArgument, match="deepcopy"):
            model.load_state_dict(shared)
        model.load_state_dict(moved)
        torch.testing.assert_close(model(IDS).detach(), trained)


@pytest.mark.parametrize("is_hashed", [False, True])
def test_an_early_or_detached_state_is_not_loaded_as_a_mixture(
    cluster, name, is_hashed
):
    table = remote.Embedding(None, 2, cluster=cluster) if is_hashed else None
    model, plain = build(table)
    first = copy.deepcopy(shared := model.state_dict())
    expected = model(IDS).detach()
    with remote.distribute(model, plain, cluster, name=name) as optimizer:
        model.load_state_dict(shared)
        trained = train(model, optimizer, IDS)
        with pytest.raises(paramo.InvalidArgument, match="deepcopy"):
            model.load_state_dict(shared)
        torch.testing.assert_close(model(IDS).detach(), trained)
        detached = {k: x.detach() for k, x in model.state_dict().items()}
        model.load_state_dict(detached)
        train(model, optimizer, IDS)
        with pytest.raises(paramo.InvalidArgument, match="deepcopy"):
            model.load_state_dict(detached)
        model.load_state_dict(first)
        torch.testing.assert_close(model(IDS).detach(), expected)


def save_with_torch(state, path):
    torch.save(state, path)


def save_safetensors(state, path):
    pytest.importorskip("safetensors.torch").save_file(state, path)


@pytest.mark.parametrize("save", [save_with_torch, save_safetensors])
def test_a_refused_save_keeps_the_last_file(cluster, name, tmp_path, save):
    model, plain = build()
    with remote.distribute(model, plain, cluster, name=name) as optimizer:
        detached = {k: x.detach() for k, x in model.state_dict().items()}
        save(detached, path := tmp_path / "model")
        saved = path.read_bytes()
        train(model, optimizer, IDS)
        with pytest.raises(paramo.InvalidArgument, match="deepcopy"):
            save(detached, path)
        assert path.read_bytes() == saved


def test_a_nested_state_is_not_saved_as_a_mixture(cluster, name):
    model, plain = build()
    with remote.distribute(model, plain, cluster, name=name) as optimizer:
        parts = {"table": model[0].state_dict(), "dense": model[1].state_dict()}
        torch.save(parts, io.BytesIO())
        train(model, optimizer, IDS)
        with pytest.raises(paramo.InvalidArgument, match="deepcopy"):
            torch.save(parts, io.BytesIO())
        torch.save(parts["table"], io.BytesIO())
        torch.save([parts["table"], model.state_dict()], io.BytesIO())


@placed
def test_parts_that_were_kept_apart_are_not_loaded_as_a_mixture(
    cluster, name, dense
):
    model, plain = build()
    run = remote.distribute(model, plain, cluster, name=name, dense=dense)
    with run:
        train(model, run, IDS)
        parts = [{k: x.detach()} for k, x in model.state_dict().items()]
        arrays = {k: x.numpy() for k, x in model.state_dict().items()}
        trained = train(model, run, IDS)
        joined = {k: x for part in parts for k, x in part.items()}
        tensors = {k: torch.from_numpy(x) for k, x in arrays.items()}
        for state in joined, tensors:
            with pytest.raises(paramo.InvalidArgument, match="deepcopy"):
                model.load_state_dict(state)
        for state in joined, tensors, arrays:
            with pytest.raises(paramo.InvalidArgument, match="deepcopy"):
                torch.save(state, io.BytesIO())
        torch.testing.assert_close(model(IDS).detach(), trained)


def test_a_state_of_parameters_is_not_saved_as_a_mixture(cluster, name):
    model, plain = build()
    with remote.distribute(model, plain, cluster, name=name) as optimizer:
        state = {k: nn.Parameter(x) for k, x in model.state_dict().items()}
        train(model, optimizer, IDS)
        with pytest.raises(paramo.InvalidArgument, match="deepcopy"):
            torch.save(state, io.BytesIO())


def add_one(state):
    for entry in state.values():
        entry.data.numpy()[:1] += 1


@placed
@pytest.mark.parametrize("evaluates", [False, True])
def test_a_write_to_a_state_dict_is_refused_until_it_is_loaded(
    cluster, name, tmp_path, dense, evaluates
):
    model, plain = build()
    optimizer = remote.distribute(model, plain, cluster, name=name, dense=dense)
    with optimizer:
        train(model, optimizer, IDS)
        state = model.state_dict()
        if evaluates:
            model(IDS)
        add_one(state)
        for use in (
            optimizer.step,
            optimizer.checkpoint,
            lambda: optimizer.publish(tmp_path),
            optimizer.close,
            model.state_dict,
            lambda: copy.deepcopy(model),
            lambda: model(IDS),
        ):
            with pytest.raises(paramo.InvalidArgument, match="holds a copy"):
                use()
        model.load_state_dict(state)
        add_one(state)
        with pytest.raises(paramo.InvalidArgument, match="load_state_dict"):
            model(IDS)
        model.load_state_dict(state)
    expected, plain = build()
    train(expected, plain, IDS)
    for _ in range(2):
        add_one(expected.state_dict())
    torch.testing.assert_close(stored(cluster, name), expected(IDS))


@pytest.mark.filterwarnings("ignore::paramo.torch.DifferenceWarning")
@pytest.mark.parametrize("dense", ["servers", "allreduce"])
def test_a_block_that_has_written_to_a_state_dict_stores_its_last_step(
    cluster, name, dense
):
    model, plain = build()
    optimizer = remote.distribute(model, plain, cluster, name=name, dense=dense)
    with pytest.raises(paramo.InvalidArgument, match="holds a copy"), optimizer:
        trained = train(model, optimizer, IDS)
        add_one(model.state_dict())
    with pytest.raises(paramo.InvalidArgument, match="holds a copy"):
        remote.distribute(model, plain, cluster, name=f"{name}-next")
    torch.testing.assert_close(stored(cluster, name), trained)


@pytest.mark.parametrize("dense", ["allreduce", "external"])
def test_old_moments_of_a_table_are_not_used_beside_new_ones(
    cluster, name, dense
):
    def assert_refused(state):
        with pytest.raises(paramo.InvalidArgument, match="deepcopy"):
            torch.save({"optimizer": state}, io.BytesIO())
        with pytest.raises(paramo.InvalidArgument, match="deepcopy"):
            run.load_state_dict(state)

    model, plain = build()
    run = remote.distribute(model, plain, cluster, name=name, dense=dense)
    with run:
        train(model, run, IDS)
        kept = run.state_dict()
        of_table = run.state_dict()["state"][0]
        weights, state = copy.deepcopy((model.state_dict(), kept))
        expected = train(model, run, IDS)
        assert_refused(kept)
        torch.save(of_table, io.BytesIO())
        model.load_state_dict(weights)
        run.load_state_dict(state)
        torch.testing.assert_close(train(model, run, IDS), expected)
        assert_refused(state)


@placed
@pytest.mark.parametrize("is_hashed", [False, True])
@pytest.mark.filterwarnings("ignore:.*moments")
def test_a_closed_module_is_refused_once_a_later_run_has_trained(
    address, cluster, name, dense, is_hashed
):
    def start(cluster, run, model=None, **options):
        table = remote.Embedding(None, 2, cluster=cluster)
        model = model or build(table if is_hashed else None)[0]
        plain = torch.optim.SGD(model.parameters(), 0.1)
        own = {"name": name, "run": run, "dense": dense, "existing": "resume"}
        return model, remote.distribute(model, plain, cluster, **own | options)

    old, optimizer = start(cluster, "first")
    with optimizer:
        first = train(old, optimizer, IDS)
    kept = copy.deepcopy(old)
    with paramo.connect(address) as other:
        model, optimizer = start(other, "second")
        with optimizer:
            torch.testing.assert_close(old(IDS).detach(), first)
            second = train(model, optimizer, IDS)
    with pytest.raises(paramo.FailedPrecondition, match="already has"):
        start(cluster, "refused", old, existing=None)
    for use in (
        lambda: old(IDS),
        old.state_dict,
        lambda: copy.deepcopy(old),
        lambda: start(cluster, "first", old, name=f"{name}-other"),
    ):
        with pytest.raises(paramo.FailedPrecondition, match="a later run"):
            use()
    torch.testing.assert_close(kept(IDS).detach(), first)
    if is_hashed:
        with remote.attach(old, name, cluster):
            torch.testing.assert_close(old(IDS), second)
    else:
        with start(cluster, "third", old)[1] as optimizer:
            torch.testing.assert_close(old(IDS).detach(), second)
            third = train(old, optimizer, IDS)
        torch.testing.assert_close(old(IDS).detach(), third)


@placed
@pytest.mark.filterwarnings("ignore:.*moments")
def test_an_interrupted_module_is_refused_once_a_later_run_has_trained(
    cluster, name, dense
):
    options = {"name": name, "dense": dense, "existing": "resume"}
    modules = []
    for label in "first", "second", "third":
        model, plain = build(kind=torch.optim.SGD)
        run = remote.distribute(model, plain, cluster, run=label, **options)
        if label == "first":
            with run:
                train(model, run, IDS)
            continue
        with pytest.raises(KeyboardInterrupt), run:
            trained = train(model, run, IDS)
            run.checkpoint()
            raise KeyboardInterrupt
        torch.testing.assert_close(model(IDS).detach(), trained)
        modules.append(model)
        options["abandon"] = True
    with pytest.raises(paramo.FailedPrecondition, match="a later run"):
        modules[0](IDS)


def test_the_state_of_a_replaced_module_names_the_remedy(cluster, name):
    options = {"name": name, "existing": "reset"}
    for model, plain in (runs := [build(), build()]):
        with remote.distribute(model, plain, cluster, **options) as optimizer:
            train(model, optimizer, IDS)
    with pytest.raises(paramo.NotFound, match="of the latest start"):
        runs[0][0].state_dict()


def test_a_resume_outdates_only_the_early_state(cluster, name):
    model, plain = build()
    with remote.distribute(model, plain, cluster, name=name) as optimizer:
        train(model, optimizer, IDS)
    vectors = torch.ones(6, 2)
    model, plain = build(nn.Embedding.from_pretrained(vectors, freeze=False))
    early = list(model.state_dict().items())
    with remote.distribute(model, plain, cluster, name=name, existing="resume"):
        with pytest.raises(paramo.InvalidArgument, match="deepcopy"):
            torch.save(early, io.BytesIO())
    assert vectors.sum() == 12


@placed
def test_a_module_that_holds_its_optimizer_can_be_copied(cluster, name, dense):
    model, plain = build()
    model.run = remote.distribute(model, plain, cluster, name=name, dense=dense)
    with model.run:
        assert "table 0" in repr(model.run)
        trained = train(model, model.run, IDS)
        teacher = copy.deepcopy(model)
        train(model, model.run, IDS)
        assert teacher.run is None
        torch.testing.assert_close(teacher(IDS).detach(), trained)
        with pytest.raises(paramo.InvalidArgument, match="optimizer cannot"):
            copy.deepcopy(model.run)


@pytest.mark.parametrize("batches", [[IDS, IDS], [IDS[:4], IDS[:2]]])
def test_adam_continues_from_a_table_with_and_without_paramo(
    cluster, name, batches
):
    def start(name):
        model, plain = build(kind=torch.optim.Adam)
        options = {"name": name, "tables": ["0"]}
        return model, remote.distribute(model, plain, cluster, **options)

    def load(model, optimizer):
        model.load_state_dict(weights)
        optimizer.load_state_dict(copy.deepcopy(moments))
        return model, optimizer

    with (run := start(name))[1]:
        train(*run, *batches)
        weights, moments = copy.deepcopy([x.state_dict() for x in run])
        expected = train(*run, IDS)
    with (run := start(f"{name}-loaded"))[1]:
        torch.testing.assert_close(train(*load(*run), IDS), expected)
    # Plain Adam has one count of steps, so only such rows take the same step.
    found = train(*load(*build(kind=torch.optim.Adam)), IDS)
    torch.testing.assert_close(found[batches[1]], expected[batches[1]])


def test_an_extra_state_that_needs_code_is_refused(cluster, name):
    class Module(nn.Linear):
        def get_extra_state(self):
            return io.BytesIO()

    model = Module(1, 1)
    plain = torch.optim.SGD(model.parameters())
    with pytest.raises(paramo.InvalidArgument, match="_extra_state cannot"):
        remote.distribute(model, plain, cluster, name=name)
