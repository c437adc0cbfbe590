"""Each style of distributed checkpoint continues like an uninterrupted run."""

import contextlib
import itertools
from functools import partial

import paramo
import pytest
from support.combinations import covering_pairs

torch = pytest.importorskip("torch")
import paramo.torch as remote  # noqa: E402
import torch.distributed.checkpoint as dcp  # noqa: E402
from pytorch.fixtures.checkpoint_savers import start_save  # noqa: E402
from torch import nn, optim  # noqa: E402
from torch.distributed.checkpoint import format_utils  # noqa: E402
from torch.distributed.checkpoint import state_dict as states  # noqa: E402
from torch.utils.data import DataLoader  # noqa: E402

pytestmark = [
    pytest.mark.filterwarnings("ignore:torch.distributed is"),
    pytest.mark.filterwarnings("ignore:.*only in the rows"),
]

IDS = torch.tensor([0, 1, 1, 2, 3, 0, 4, 1, 2, 5, 0, 3])


class Run(contextlib.ExitStack):
    def __init__(self, address, name, kind, rule, style, store, **options):
        super().__init__()
        torch.manual_seed(0)
        cluster = self.enter_context(paramo.connect(address))
        own = {"snapshots": store} if store else {}
        if kind == "hashed":
            own |= {"name": f"{name}-rows", "init": paramo.Constant(1)}
            table = remote.Embedding(None, 2, cluster=cluster, **own)
        else:
            table = nn.Embedding(6, 2)
            options |= {"tables": "0", "table_options": own}
        self.model = nn.Sequential(table, nn.Linear(2, 1))
        if kind == "only a table":
            del self.model[1]
        plain = rule(self.model.parameters(), 0.1)
        self.optimizer = self.enter_context(
            remote.distribute(self.model, plain, cluster, name=name, **options)
        )
        self._is_direct = style == "direct"
        self._options = states.StateDictOptions(
            full_state_dict=style == "full",
            flatten_optimizer_state_dict=style == "flat",
        )

    def steps(self):
        """Trains the rest of the epoch, and yields the outputs."""
        sampler = remote.Sampler(IDS, 2, shuffle=False)
        loader = DataLoader(IDS, batch_sampler=sampler)
        for ids in self.optimizer.batches(loader):
            (output := self.model(ids)).square().sum().backward()
            self.optimizer.step()
            self.optimizer.zero_grad()
            yield output.detach()

    def state(self):
        parts = self.model, self.optimizer
        if self._is_direct:
            weights, moments = (x.state_dict() for x in parts)
        else:
            options = self._options
            weights, moments = states.get_state_dict(*parts, options=options)
        return {"model_state_dict": weights, "optim_state_dict": moments}

    def save_midway(self, saver, folder):
        """Returns the outputs of the steps after the save."""
        steps = self.steps()
        list(itertools.islice(steps, 3))
        start_save(saver, self.state(), folder)()
        return list(steps)

    def load(self, folder, **options):
        dcp.load(state := self.state(), checkpoint_id=folder, **options)
        if self._is_direct:
            self.model.load_state_dict(state["model_state_dict"])
            self.optimizer.load_state_dict(state["optim_state_dict"])
        else:
            parts = self.model, self.optimizer
            states.set_state_dict(*parts, **state, options=self._options)


@pytest.fixture
def start(address, name):
    names = (f"{name}-{x}" for x in itertools.count())

    def start(kind, rule=optim.Adagrad, style="nested", store=None, **options):
        return Run(address, next(names), kind, rule, style, store, **options)

    return start


@covering_pairs(
    style=["nested", "direct", "flat", "full"],
    kind=["hashed", "converted"],
    dense=["external", "allreduce", "servers"],
    rule=[optim.Adagrad, optim.Adam],
    saver=["writer", "direct"],
)
def test_a_new_run_gets_the_rows_the_moments_and_the_position(
    start, tmp_path, style, kind, dense, rule, saver
):
    with start(kind, rule, style, dense=dense) as first:
        expected = first.save_midway(saver, tmp_path)
    with start(kind, rule, style, dense=dense) as second:
        if style == "direct":  # PyTorch's Adam has no moments to load into
            states.get_optimizer_state_dict(second.model, second.optimizer)
        second.load(tmp_path)
        torch.testing.assert_close(list(second.steps()), expected)


def test_a_flat_state_of_only_a_table_has_its_moments(start, tmp_path):
    """A pipeline's first stage may have no local moments."""
    begin = partial(start, "only a table", optim.Adam, "flat", dense="external")
    with begin() as first:
        expected = first.save_midway("direct", tmp_path)
    with begin() as second:
        second.load(tmp_path)
        torch.testing.assert_close(list(second.steps()), expected)


@pytest.mark.parametrize("dense", ["servers", "external"])
@pytest.mark.parametrize("style", ["nested", "full"])
def test_a_release_that_drops_moments_is_refused(
    start, tmp_path, dense, style, monkeypatch
):
    """With a full state, the present moments would take their place."""
    split = states._split_optim_state_dict
    monkeypatch.setattr(
        states, "_split_optim_state_dict", lambda *x: split(*x) | {"state": {}}
    )
    with start("converted", style=style, dense=dense) as run:
        run.save_midway("direct", tmp_path)
        with pytest.raises(paramo.FailedPrecondition, match="not pass on"):
            run.load(tmp_path)
        # `dcp.load` has filled the dense layers, but not the table.
        with pytest.raises(paramo.InvalidArgument, match="holds a copy"):
            run.optimizer.__exit__(None, None, None)


def test_a_release_with_other_flat_keys_is_refused(start, monkeypatch):
    monkeypatch.setattr(states, "_flatten_optim_state_dict", lambda x: {"a": x})
    monkeypatch.setattr(
        states, "_unflatten_optim_state_dict", lambda _, flat, __: flat["a"]
    )
    with start("converted", style="flat") as run:
        with pytest.raises(paramo.FailedPrecondition, match="flattened"):
            states.set_state_dict(run.model, run.optimizer, **run.state())


@pytest.mark.parametrize("dense", ["allreduce", "external"])
@pytest.mark.parametrize(
    "rule",
    [optim.SGD, optim.Adam, partial(optim.SGD, momentum=0.9, weight_decay=0.1)],
)
def test_reading_the_state_changes_nothing(start, dense, rule):
    with start("hashed", rule, dense=dense) as first:
        expected = list(first.steps())
    with start("hashed", rule, dense=dense) as second:
        second.state()
        outputs = [x for x in second.steps() if second.state()]
        assert second.optimizer.steps == len(expected)
    torch.testing.assert_close(outputs, expected)


def test_reading_the_state_is_no_step_of_replicate(cluster, name):
    model = nn.Linear(2, 1)
    plain = optim.SGD(model.parameters(), 0.1)
    with remote.replicate(model, plain, cluster, name=name) as optimizer:
        states.get_state_dict(model, optimizer)
        assert optimizer.steps == 0


def test_a_checkpoint_may_lack_the_moments_on_the_workers(start, tmp_path):
    with start("hashed", optim.Adam, dense="allreduce") as first:
        state = first.state()  # a stored checkpoint may have no moments
        state["optim_state_dict"]["state"] |= {"1.weight": {}, "1.bias": {}}
        dcp.save(state, checkpoint_id=tmp_path)
        expected = list(first.steps())
    with start("hashed", optim.Adam, dense="allreduce") as second:
        second.load(tmp_path)
        torch.testing.assert_close(list(second.steps()), expected)


@pytest.mark.parametrize("dense", ["servers", "external"])
@pytest.mark.parametrize("had_store", [False, True])
def test_snapshots_can_be_turned_on_and_off(start, tmp_path, dense, had_store):
    stores = [None, str(tmp_path / "store")]
    with start("converted", store=stores[had_store], dense=dense) as first:
        expected = first.save_midway("direct", tmp_path / "dcp")
    with start("converted", store=stores[not had_store], dense=dense) as run:
        # Unlike `set_state_dict`, this order loads the moments last.
        both = {"model": run.model, "optimizers": run.optimizer}
        dcp.load(state := run.state(), checkpoint_id=tmp_path / "dcp")
        states.set_model_state_dict(run.model, state.pop("model_state_dict"))
        states.set_optimizer_state_dict(**both, **state)
        torch.testing.assert_close(list(run.steps()), expected)


@pytest.mark.parametrize("style", ["nested", "flat"])
def test_a_checkpoint_has_the_state_of_powersgd(start, tmp_path, style):
    def own(run):
        return run.optimizer.state_dict()["param_groups"][0]["paramo_placement"]

    options = {"dense": "allreduce", "compress": "powersgd:1", "style": style}
    with start("converted", **options) as first:
        list(first.steps())
        dcp.save(first.state(), checkpoint_id=tmp_path)
        expected = own(first)
    with start("converted", **options) as second:
        second.load(tmp_path)
        torch.testing.assert_close(own(second), expected)


def test_moments_in_the_tuples_of_release_0_4_still_load(start, tmp_path):
    with start("hashed") as first:
        next(steps := first.steps())
        state = first.state()
        pairs = tuple(first.optimizer.state_dict()["state"][0].items())
        moments = state["optim_state_dict"]["state"]
        moments["0.weight"] = {"sum": pairs, "step": ()}
        dcp.save(state, checkpoint_id=tmp_path)
        expected = list(steps)
    with start("hashed") as second:
        second.load(tmp_path)
        torch.testing.assert_close(list(second.steps()), expected)


def test_a_checkpoint_converted_to_one_file_has_the_moments(start, tmp_path):
    with start("hashed", style="direct") as first:
        expected = first.save_midway("direct", tmp_path)
    format_utils.dcp_to_torch_save(tmp_path, tmp_path / "file")
    state = torch.load(tmp_path / "file", weights_only=True)
    with start("hashed") as second:
        second.model.load_state_dict(state["model_state_dict"])
        second.optimizer.load_state_dict(state["optim_state_dict"])
        torch.testing.assert_close(list(second.steps()), expected)


def test_a_partial_load_keeps_a_new_table(start, tmp_path):
    with start("hashed", store=str(tmp_path / "rows"), dense="external") as run:
        del (state := run.state())["model_state_dict"]["0.weight"]
        dcp.save(state, checkpoint_id=tmp_path / "dcp")
        list(run.steps())
        rows = run.model[0](IDS).detach() + 0
        planner = dcp.DefaultLoadPlanner(allow_partial_load=True)
        with pytest.warns(match="the table is unchanged"):
            run.load(tmp_path / "dcp", planner=planner)
        assert run.model[0](IDS).equal(rows)


@pytest.mark.parametrize("dense", ["servers", "external"])
@pytest.mark.parametrize("has_store", [False, True])
@pytest.mark.parametrize("kind", ["hashed", "converted"])
def test_a_copy_of_the_rows_is_not_silently_used_as_the_table(
    start, tmp_path, kind, has_store, dense
):
    store = str(tmp_path / "store") if has_store else None
    with start(kind, store=store, dense=dense) as run:
        cached = states.get_model_state_dict(run.model)
        dcp.save(cached, checkpoint_id=tmp_path / "dcp")
        next(steps := run.steps())
        states.get_optimizer_state_dict(run.model, run.optimizer)
        with pytest.warns(match="an older copy of"):
            next(steps)
        with pytest.raises(dcp.CheckpointException, match="an older copy of"):
            dcp.save({"model": cached}, checkpoint_id=tmp_path / "old")
        dcp.load(cached, checkpoint_id=tmp_path / "dcp")
        with pytest.raises(paramo.InvalidArgument, match="into a copy of"):
            next(steps)


def test_table_options_cannot_give_a_built_table_a_store(start, tmp_path):
    with pytest.warns(match="pass snapshots= to its constructor"):
        start("hashed", table_options={"snapshots": str(tmp_path)}).close()
