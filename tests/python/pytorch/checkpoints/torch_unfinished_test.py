"""A table whose upload or load has not finished is not taken as complete."""

import contextlib
import copy
import functools
import itertools

import numpy as np
import pytest
from support.combinations import covering
from support.fault_points import FaultPoints
from support.jobs import run_workers
from support.quotas import await_refusal
from support.snapshots import cli, cli_error, run

import paramo
from paramo import _core
from paramo.internal import Link
from paramo.table_batch import Edits

torch = pytest.importorskip("torch")
from torch import nn  # noqa: E402
from torch.distributed.checkpoint import state_dict as dcp  # noqa: E402

import paramo.torch as remote  # noqa: E402

ROWS = 64  # on every shard
IDS = torch.arange(ROWS)
INCOMPLETE = "is incomplete"


class Killed(BaseException):
    pass


@pytest.fixture(scope="module")
def faults():
    with FaultPoints() as faults:
        _core.enable_fault_points(str(faults.directory))
        yield faults


@pytest.fixture
def connect(address):
    with contextlib.ExitStack() as stack:
        yield lambda: stack.enter_context(paramo.connect(address))


@pytest.fixture
def tear(faults, monkeypatch):
    """Returns a context in which a write to the chosen table reaches only half
    of the shards. The program then ends as if it had been killed."""

    @contextlib.contextmanager
    def tear(cluster, is_chosen):
        edit = cluster._edit

        def edit_half(parts, deadline):
            if not any(is_chosen(x[0].info["name"]) for x in parts):
                return edit(parts, deadline)
            with faults.hold("client.push.odd_shards"):
                with contextlib.suppress(paramo.DeadlineExceeded):
                    edit(parts, 0.2)
                raise Killed

        with monkeypatch.context() as patch, pytest.raises(Killed):
            patch.setattr(cluster, "_edit", edit_half)
            yield

    return tear


def is_rows(table):
    return table.endswith(".rows.0")


def build(seed, rows=ROWS):
    random = torch.Generator().manual_seed(seed)
    model = nn.Sequential(nn.Embedding(rows, 2), nn.Linear(2, 1))
    for parameter in model.parameters():
        parameter.data.normal_(generator=random)
    return model


def start(model, cluster, name, **options):
    plain = torch.optim.Adagrad(model.parameters(), 0.1)
    options = {"name": name, "existing": "resume", **options}
    return remote.distribute(model, plain, cluster, **options)


def step(model, optimizer, ids=IDS[:1]):
    optimizer.zero_grad()
    model(ids).sum().backward()
    optimizer.step()


def stored(cluster, name):
    return torch.from_numpy(cluster.table(f"{name}.rows.0").pull(IDS.numpy()))


def marks(cluster, name):
    names = (x["name"] for x in cluster.tables())
    return [x for x in names if x.startswith(name) and "unfinished" in x]


@covering(
    options=[{}, {"sync": paramo.BSP()}, {"dense": "allreduce"}],
    label=[None, "monday"],
    second_seed=[0, 1],
)
def test_the_next_start_repeats_an_upload(
    connect, tear, name, options, label, second_seed, capsys
):
    with tear(first := connect(), is_rows):
        start(build(0), first, name, run=label, **options)
    cluster, model = connect(), build(second_seed)
    assert marks(cluster, name)
    expected = model[0].weight.detach().clone()
    with start(model, cluster, name, run=label, **options) as optimizer:
        assert stored(cluster, name).equal(expected)
        step(model, optimizer)
    assert ("had not finished" in capsys.readouterr().err) == bool(second_seed)
    assert not marks(cluster, name)
    trained = stored(cluster, name)
    model = build(2)
    with start(model, cluster, name, run="tuesday", **options) as optimizer:
        assert stored(cluster, name).equal(trained)
        step(model, optimizer)


def test_a_snapshot_and_a_restore_of_a_table_include_its_mark(
    connect, tear, name, tmp_path
):
    with tear(first := connect(), is_rows):
        start(build(0), first, name)
    cluster, table = connect(), f"{name}.rows.0"
    chosen = "half", "--table", table
    created = run(cluster, "snapshot", "create", *chosen, "--to", tmp_path)
    assert "had not finished" in created.stdout + created.stderr
    source = "--from", tmp_path, "--prefix", "copy-"
    cli(cluster, "snapshot", "restore", *chosen, *source)
    assert marks(cluster, f"copy-{name}") == [f"copy-{table}.unfinished-write"]


def test_a_repeated_upload_keeps_the_rows_that_a_peer_has_trained(
    connect, tear, name
):
    with tear(first := connect(), is_rows):
        start(build(0), first, name)
    cluster = connect()
    table = cluster.table(f"{name}.rows.0")
    key = next(iter(table.scan())).keys[:1]
    table.push(key, np.ones((1, 2), np.float32))
    expected = build(0)[0].weight.detach()
    expected[int(key[0])] = torch.from_numpy(table.pull(key))
    with start(build(0), cluster, name):
        assert stored(cluster, name).equal(expected)


def test_workers_that_start_together_count_every_step(address, name):
    def work(cluster, _):
        rows = nn.Embedding.from_pretrained(torch.zeros(ROWS, 2), False)
        model = nn.Sequential(rows)
        plain = torch.optim.SGD(model.parameters(), 1.0)
        options = {"name": name, "sync": paramo.BSP(), "workers": 3}
        with remote.distribute(model, plain, cluster, **options) as optimizer:
            model.load_state_dict({"0.weight": torch.full((ROWS, 2), 5.0)})
            step(model, optimizer, IDS)
            for _ in range(3):
                model[0].weight.data.mul_(2)
                step(model, optimizer, IDS)
            return model(IDS).detach().unique().tolist()

    assert run_workers(address, 3, work) == [[25.0]] * 3


def test_a_fill_adds_its_probe_last(cluster, name):
    """A vocabulary that has grown is filled until it has its last key."""
    table, edits = cluster.table(name, 1, storage="f16"), Edits(cluster)
    values = np.ones((ROWS, 1), np.float32)
    values[0] = np.nan
    edits.fill(table, [ROWS - 1], IDS.numpy(), values)
    with pytest.raises(paramo.InvalidArgument):
        edits.send()
    assert not table.read([ROWS - 1]).state["count"].any()


@pytest.mark.parametrize("part", ["rows", "dense", "moments"])
def test_no_step_follows_an_interrupted_load_until_it_is_repeated(
    local, connect, tear, name, tmp_path, part
):
    def load(model, optimizer):
        model.load_state_dict(weights)
        if part == "moments":
            optimizer.load_state_dict(moments)
        step(model, optimizer)

    def is_torn(table):
        return is_rows(table) != (part == "dense") and ".model" not in table

    model, cluster = build(0), connect()
    with start(model, cluster, name) as optimizer:
        moments = optimizer.state_dict()
        step(model, optimizer, IDS)
        weights = model.state_dict() if part == "moments" else None
    weights = weights or build(1).state_dict()
    with (
        tear(cluster, is_torn),
        start(model := build(0), cluster, name) as optimizer,
    ):
        load(model, optimizer)
    for words in ["publish", f"--store={tmp_path}"], ["copy", f"{name}-copy"]:
        assert INCOMPLETE in cli_error(local, "model", words[0], name, words[1])
    with pytest.raises(paramo.FailedPrecondition, match=INCOMPLETE):
        remote.attach(build(0), name, cluster=connect())
    with pytest.warns(remote.DifferenceWarning, match=INCOMPLETE):
        optimizer = start(model := build(0), cluster := connect(), name)
    with optimizer:
        with pytest.raises(paramo.FailedPrecondition, match=INCOMPLETE):
            step(model, optimizer)
        load(model, optimizer)
    assert stored(cluster, name)[1:].equal(weights["0.weight"][1:])
    assert not marks(cluster, name)


class TwoTables(nn.Module):
    def __init__(self, seed):
        super().__init__()
        self.a, self.b = build(seed), build(seed + 10)

    def forward(self, ids):
        return self.a(ids) * self.b(ids)


@pytest.fixture
def gaps(monkeypatch):
    """Returns a context that lists whether a model has a mark before each of
    a connection's writes and around each drop of marks, which is what a kill at
    those moments would leave."""

    @contextlib.contextmanager
    def gaps(cluster, name):
        def edit(parts, deadline):
            if ".model" not in parts[0][0].info["name"]:
                seen.append(bool(marks(cluster, name)))
            return real_edit(parts, deadline)

        def drop(link, names):
            seen.append(bool(marks(cluster, name)))
            real_drop(link, names)
            seen.append(bool(marks(cluster, name)))

        seen, real_edit, real_drop = [], cluster._edit, Link.drop_tables
        with monkeypatch.context() as patch:
            patch.setattr(cluster, "_edit", edit)
            patch.setattr(Link, "drop_tables", drop)
            yield seen

    return gaps


def is_one_marked_span(seen):
    return [x for x, _ in itertools.groupby(seen)] == [True, False]


@pytest.mark.parametrize("has_snapshots", [False, True])
@pytest.mark.parametrize("dense", ["servers", "allreduce", "external"])
def test_a_mark_stays_from_the_first_write_of_a_load_to_the_last(
    connect, gaps, name, tmp_path, dense, has_snapshots
):
    def check(load):
        step(model, optimizer, IDS)
        with gaps(cluster, name) as seen:
            load()
        assert is_one_marked_span(seen)

    cluster, model = connect(), TwoTables(0)
    store = {"snapshots": str(tmp_path)} if has_snapshots else {}
    options = {"dense": dense, "table_options": store}
    with start(model, cluster, name, **options) as optimizer:
        step(model, optimizer, IDS)
        parent = nn.Sequential(model)
        for target in model, parent, optimizer:
            state = copy.deepcopy(target.state_dict())
            check(functools.partial(target.load_state_dict, state))
        weights, moments = copy.deepcopy(dcp.get_state_dict(model, optimizer))
        states = {"model_state_dict": weights, "optim_state_dict": moments}
        check(lambda: dcp.set_state_dict(model, optimizer, **states))
        step(model, optimizer)


def test_a_mark_stays_until_the_next_step_uploads_loaded_dense_layers(
    connect, gaps, name
):
    cluster, model = connect(), TwoTables(0)
    with start(model, cluster, name) as optimizer, gaps(cluster, name) as seen:
        model.a.load_state_dict(build(1).state_dict())
        assert marks(cluster, name)
        step(model, optimizer)
    assert is_one_marked_span(seen)


def test_writes_in_the_post_hooks_of_a_load_leave_no_mark(connect, name):
    def halve(module, _):
        module[0].weight.data.mul_(0.5)

    with start(model := build(0), cluster := connect(), name) as optimizer:
        same_rows = build(1).state_dict() | {"0.weight": stored(cluster, name)}
        for state in same_rows, build(2).state_dict(), build(3).state_dict():
            model.register_load_state_dict_post_hook(halve)
            model.load_state_dict(state)
            assert not marks(cluster, name)
            step(model, optimizer)


@pytest.mark.parametrize("is_frozen", [False, True])
def test_no_step_follows_a_kill_between_two_tables(connect, name, is_frozen):
    def kill(*_):
        raise Killed

    def create(seed):
        model = TwoTables(seed)
        model.a[0].requires_grad_(not is_frozen)
        return model

    model, plain = create(0), create(1)
    model.a[0].register_load_state_dict_post_hook(kill)
    options = {"tables": ["a.0", "b.0"]}
    with pytest.raises(Killed), start(model, connect(), name, **options):
        model.load_state_dict(plain.state_dict())
    cluster, model = connect(), create(0)
    with pytest.warns(remote.DifferenceWarning, match=INCOMPLETE):
        optimizer = start(model, cluster, name, **options)
    with optimizer:
        with pytest.raises(paramo.FailedPrecondition, match=INCOMPLETE):
            step(model, optimizer)
        model.load_state_dict(plain.state_dict())
        step(model, optimizer)
        step(plain, torch.optim.Adagrad(plain.parameters(), 0.1))
        torch.testing.assert_close(model.state_dict(), plain.state_dict())
    assert not marks(cluster, name)


MISFITS = {
    "missing table": lambda x: x.pop("b.0.weight"),
    "missing layer": lambda x: x.pop("b.1.bias"),
    "unexpected key": lambda x: x.update({"b.2.weight": torch.ones(1)}),
    "layer's shape": lambda x: x.update({"b.1.bias": torch.ones(3)}),
}
CALLERS = {
    "model": lambda model, state: model.load_state_dict(state),
    "parent": lambda model, state: nn.Sequential(model).load_state_dict(
        {f"0.{key}": x for key, x in state.items()}
    ),
    "dcp": dcp.set_model_state_dict,
}


@pytest.mark.parametrize("dense", ["servers", "allreduce", "external"])
def test_a_rejected_load_changes_nothing(connect, name, dense):
    cluster, model = connect(), TwoTables(0)
    with start(model, cluster, name, dense=dense) as optimizer:
        for load, spoil in itertools.product(CALLERS.values(), MISFITS):
            MISFITS[spoil](state := TwoTables(1).state_dict())
            with pytest.raises(RuntimeError) as expected:
                load(TwoTables(0), state)
            with pytest.raises(RuntimeError) as found:
                load(model, state)
            assert str(found.value) == str(expected.value)
        state = TwoTables(1).state_dict() | {"b.0.weight": torch.ones(3, 2)}
        with pytest.raises(paramo.InvalidArgument, match="has 3 rows"):
            model.load_state_dict(state)
        untouched = TwoTables(0).state_dict()
        torch.testing.assert_close(model.state_dict(), untouched)
        step(model, optimizer)
    assert not marks(cluster, name) and "load_state_dict" not in vars(model)


@covering(caller=list(CALLERS), misfit=list(MISFITS))
def test_a_load_that_is_rejected_after_a_hook_keeps_its_marks(
    connect, name, caller, misfit
):
    def spoil(state, prefix, *_):
        own = {"b." + x.removeprefix(prefix): state.pop(x) for x in [*state]}
        MISFITS[misfit](own)
        state.update({prefix + key[2:]: x for key, x in own.items()})

    cluster, model = connect(), TwoTables(0)
    with start(model, cluster, name) as optimizer:
        with model.b._register_load_state_dict_pre_hook(spoil):
            with pytest.raises(RuntimeError, match="in loading state_dict"):
                CALLERS[caller](model, TwoTables(1).state_dict())
        nn.Sequential(model).load_state_dict({}, strict=False)
        with pytest.raises(paramo.FailedPrecondition, match=INCOMPLETE):
            step(model, optimizer)
        CALLERS[caller](model, TwoTables(1).state_dict())
        assert not marks(cluster, name)


@pytest.mark.parametrize("caller", ["model", "parent"])
def test_hooks_may_repair_a_state_or_forgive_its_keys(connect, name, caller):
    def rename(state, prefix, *_):
        state[f"{prefix}0.weight"] = state.pop(f"{prefix}old")

    def forgive(_, keys):
        keys.missing_keys.clear()

    cluster, model, state = connect(), TwoTables(0), TwoTables(1).state_dict()
    state["b.old"] = state.pop("b.0.weight")
    model.b._register_load_state_dict_pre_hook(rename)
    with start(model, cluster, name):
        CALLERS[caller](model, state)
        del state["a.1.bias"]
        model.register_load_state_dict_post_hook(forgive)
        CALLERS[caller](model, state)
        expected = TwoTables(1).state_dict()
        torch.testing.assert_close(model.state_dict(), expected)
        assert not marks(cluster, name)


class Transparent(nn.Sequential):
    def named_modules(self, *args, **kwargs):
        return self[0].named_modules(*args, **kwargs)


def test_the_check_allows_for_copied_hooks_and_hidden_levels(connect, name):
    def rename(state, prefix, *_):
        state[f"{prefix}0.weight"] = state.pop(f"{prefix}old")

    (original := TwoTables(0)).b._register_load_state_dict_pre_hook(rename)
    with start(model := copy.deepcopy(original), connect(), name):
        callers = (1, model, ""), (2, Transparent(model), "0.")
        for seed, module, prefix in callers:
            state = dict(expected := TwoTables(seed).state_dict())
            state["b.old"] = state.pop("b.0.weight")
            module.load_state_dict({prefix + k: x for k, x in state.items()})
            torch.testing.assert_close(model.state_dict(), expected)


WRITES = {
    "copy": lambda weight, rows: weight.detach().copy_(rows),
    "data": lambda weight, rows: setattr(weight, "data", rows),
    "index": lambda weight, rows: weight.data.index_put_([IDS], rows),
    "init": lambda weight, _: nn.init.ones_(weight.data[1:]),
}


@pytest.mark.parametrize("kind", WRITES)
def test_no_step_follows_an_interrupted_write_to_a_weight(
    connect, tear, name, kind
):
    def write(model):
        WRITES[kind](model[0].weight, build(1)[0].weight.detach())

    with start(model := build(0), cluster := connect(), name) as optimizer:
        step(model, optimizer, IDS[1:])
        with tear(cluster, is_rows):
            write(model)
    with pytest.warns(remote.DifferenceWarning, match=INCOMPLETE):
        optimizer = start(model := build(0), cluster := connect(), name)
    with optimizer:
        model[0].weight.data[1:].mul_(2)  # another result completes nothing
        with pytest.raises(paramo.FailedPrecondition, match=INCOMPLETE):
            step(model, optimizer)
        write(model)
        write(plain := build(0))
        assert stored(cluster, name).equal(plain[0].weight)
        step(model, optimizer)
    assert not marks(cluster, name)


def test_an_operator_that_runs_in_every_step_stops_getting_marks(
    connect, gaps, name
):
    with start(model := build(0), cluster := connect(), name) as optimizer:
        for _ in range(5):
            step(model, optimizer)
            with gaps(cluster, name) as seen:
                model[0].weight.data.mul_(0.5)
        assert seen == [False]
        with gaps(cluster, name) as seen:
            model[0].weight.data.zero_()
        assert all(seen) and marks(cluster, name)  # until the layers follow
        step(model, optimizer)
        assert not marks(cluster, name)


def test_a_reset_or_a_deletion_ends_an_interrupted_load(connect, tear, name):
    def interrupt(cluster):
        with tear(cluster, is_rows), start(model := build(0), cluster, name):
            model.load_state_dict(build(1).state_dict())
        assert marks(cluster, name)

    with start(build(0), cluster := connect(), name):
        pass
    interrupt(connect())
    with start(model := build(2), cluster, name, existing="reset") as optimizer:
        step(model, optimizer)
    interrupt(connect())
    cluster.models.delete(name)
    assert not marks(cluster, name)


def test_a_load_that_changes_nothing_leaves_no_mark(connect, name):
    state = build(1).state_dict()
    state["0.weight"][3] = torch.nan
    with start(model := build(0), cluster := connect(), name) as optimizer:
        with pytest.raises(paramo.InvalidArgument):
            model.load_state_dict(state)
        step(model, optimizer)
    assert not marks(cluster, name)


@pytest.mark.parametrize("has_snapshots", [False, True])
def test_a_full_quota_refuses_a_load_before_it_changes_a_table(
    local, connect, name, tmp_path, has_snapshots
):
    def contents():
        tables = (cluster.table(f"{name}.{x}") for x in "ab")
        return [x.read(IDS.numpy()).values.tolist() for x in tables]

    def train(ids):
        optimizer.zero_grad()
        sum(table(ids).sum() for table in model).backward()
        optimizer.step()

    cluster = connect()
    options = {"snapshots": str(tmp_path)} if has_snapshots else {}
    options["cluster"] = cluster
    model = nn.ModuleList(
        remote.Embedding(None, 2, name=f"{name}.{x}", **options) for x in "ab"
    )
    with start(model, cluster, name) as optimizer:
        train(IDS[:40])
        state, saved = model.state_dict(), contents()
        train(IDS)
        cli(local, "quota", "set", f"{name}.", "--bytes=1000")
        try:
            await_refusal(second := cluster.table(f"{name}.b"))
            second.delete([0])
            before = contents()
            with pytest.raises(paramo.ResourceExhausted, match="quota"):
                model.load_state_dict(state)
            assert contents() == before and not marks(cluster, name)
            # A checkpoint without new keys loads.
            kept = {k: x for k, x in state.items() if k.startswith("0.")}
            model.load_state_dict(kept, strict=False)
            assert contents() == [saved[0], before[1]]
        finally:
            run(local, "quota", "remove", f"{name}.")


def test_no_step_follows_a_refused_import(local, connect, name, tmp_path):
    cluster, table = connect(), f"{name}.ids"
    model = remote.Embedding(None, 2, name=table, cluster=cluster)
    with start(model, cluster, name) as optimizer:
        step(model, optimizer, IDS[:40])
    np.save(file := tmp_path / "rows.npy", np.ones((ROWS, 2), np.float32))
    cli(local, "quota", "set", f"{name}.", "--bytes=1000")
    await_refusal(cluster.table(table))
    assert "quota" in cli_error(local, "table", "import", table, file)
    cli(local, "quota", "remove", f"{name}.")
    model = remote.Embedding(None, 2, name=table, cluster=cluster)
    with pytest.warns(remote.DifferenceWarning, match=INCOMPLETE):
        optimizer = start(model, cluster, name)
    with optimizer:
        with pytest.raises(paramo.FailedPrecondition, match=INCOMPLETE):
            step(model, optimizer)
        cli(local, "table", "import", table, file)
        step(model, optimizer)
