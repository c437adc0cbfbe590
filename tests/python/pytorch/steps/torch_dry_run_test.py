"""`prefetch(lookups=...)`, which runs the model's own code to find its keys."""

import contextlib
import random

import numpy as np
import pytest
from support.jobs import cli
from support.waiting import wait_until

import paramo

torch = pytest.importorskip("torch", reason="torch is not installed")

from support.lookup_models import count_waits, weights_of  # noqa: E402
from torch import distributed, nn  # noqa: E402
from torch.utils.checkpoint import checkpoint  # noqa: E402

import paramo.torch as remote  # noqa: E402

ROWS, STEPS = 97, 7  # enough steps for a report of misses
IDS = torch.randint(
    ROWS, (STEPS, 3, 4), generator=torch.Generator().manual_seed(0)
)


class Hashed(nn.Module):
    """Pulls twice without prefetch. `habit(module, batch)` comes first."""

    def __init__(self, habit=lambda *_: None):
        super().__init__()
        self.rows = nn.Embedding(ROWS, 2)
        self.bags = nn.EmbeddingBag(ROWS, 2)
        self.top = nn.Linear(10, 1)
        self.habit = habit
        self.calls = 0
        self.history, self.cache = [], {}
        self.register_buffer("shift", torch.tensor(1), persistent=False)

    def forward(self, batch):
        self.habit(self, batch)
        keys = batch["ids"] * 7
        keys[:, 1:] += batch["ids"][:, :-1] + self.shift + self.calls
        keys += len(self.history) + len(self.cache)
        keys %= torch.tensor(ROWS - 1).add_(1)
        rows = self.rows(keys).double().flatten(1)
        joined = torch.cat([rows.float(), self.bags(keys // 2)], 1)
        return self.top(nn.functional.dropout(joined)).sin().sum()


@pytest.fixture
def client(address):
    with paramo.connect(address) as client:
        yield client


@pytest.fixture
def train(client, name):
    """Returns the weights with the next random numbers, and each step's round
    trips. `options(model)` returns those of `prefetch`. It is False for a
    loop without prefetch, and None for plain PyTorch."""
    waits = count_waits(client)

    def train(options, habit=lambda *_: None, call=Hashed.__call__):
        torch.manual_seed(0)
        random.seed(0)
        np.random.seed(0)
        model, counts = Hashed(habit), []
        data = [{"ids": ids.clone()} for ids in IDS]
        optimizer = torch.optim.SGD(model.parameters(), 0.1)
        with contextlib.ExitStack() as stack:
            if options is not None:
                optimizer = remote.distribute(
                    model, optimizer, client, name=name, existing="reset"
                )
                stack.enter_context(optimizer)
            if options:
                data = optimizer.prefetch(data, **options(model))
            for batch in data:
                before = waits()
                call(model, batch).backward()
                optimizer.step()
                optimizer.zero_grad()
                counts.append(waits() - before)
            draws = torch.rand(1), random.random(), np.random.rand()
            return (weights_of(model), draws), counts

    return train


def whole(model):
    return {"lookups": model}


def counts_calls(module, _):
    module.calls += 1


def replaces_buffer(module, _):
    module.shift = module.shift + 1


def fills_containers(module, _):
    module.history.append(None)
    module.cache[len(module.cache)] = None


def replaces_entry(_, batch):
    batch["ids"] = batch["ids"] + 1


def draws_in_python(*_):
    random.random()
    np.random.rand()


@pytest.mark.parametrize("habit", [replaces_entry, draws_in_python])
def test_the_call_finds_the_keys_and_leaves_no_trace(train, habit):
    found, waits = train(whole, habit)
    torch.testing.assert_close(found, train(None, habit)[0])
    assert waits == [3] + [1] * (STEPS - 1)
    assert not torch.nn.modules.module._global_forward_pre_hooks


def through_method(model):
    return {"lookups": lambda batch: model.forward(batch)}


@pytest.mark.parametrize("options", [whole, through_method])
@pytest.mark.parametrize(
    "habit", [counts_calls, replaces_buffer, fills_containers]
)
def test_keys_that_follow_a_modules_state_only_cost_round_trips(
    train, habit, options
):
    with pytest.warns(remote.DifferenceWarning, match="lookups= must pass"):
        found, waits = train(options, habit)
    torch.testing.assert_close(found, train(None, habit)[0])
    assert waits[-1] == 3


@pytest.mark.parametrize(
    "habit, message",
    [
        (lambda x, _: x.top(torch.ones(10)), r"dense parameter of \[1, 10\]"),
        (lambda x, _: x.rows.weight[[1]], "uses a table's weight"),
        (lambda *_: torch.rand(1), "draws random numbers"),
        (lambda x, _: x.shift.add_(1), "changes a buffer or the batch"),
        (lambda _, x: x["ids"][0].zero_(), "changes a buffer or the batch"),
    ],
)
def test_an_effect_before_the_first_table_is_refused(train, habit, message):
    with pytest.raises(paramo.InvalidArgument, match=message):
        train(whole, habit)


def test_dense_layers_run_once(train):
    calls = []

    def options(model):
        model.top.register_forward_pre_hook(lambda *_: calls.append(None))
        return whole(model)

    train(options)
    assert len(calls) == STEPS


def test_a_later_batch_may_have_no_table(train):
    def options(model):
        def lookups(batch):
            is_odd = batch["ids"].equal(IDS[3])
            return torch.rand(1) if is_odd else model(batch)

        return {"lookups": lookups}

    found, waits = train(options)
    torch.testing.assert_close(found, train(None)[0])
    assert waits == [3, 1, 1, 3, 1, 1, 1]


def test_the_report_of_computed_keys_names_lookups(train):
    with pytest.warns(remote.DifferenceWarning, match="pass lookups=lambda"):
        train(lambda _: {})


@pytest.mark.parametrize(
    "options, message",
    [({"lookups": 1}, "is a int"), ({"lookups": id, "keys": id}, "has both")],
)
def test_wrong_arguments_are_refused(train, options, message):
    with pytest.raises(paramo.InvalidArgument, match=message):
        train(lambda _: options)


@pytest.mark.parametrize(
    "options, reentrant, expected",
    [(False, False, 3), (whole, False, 1), (whole, True, 1)],
)
def test_recomputation_pulls_nothing(train, options, reentrant, expected):
    def call(model, batch):
        one = torch.ones((), requires_grad=True)
        return checkpoint(
            lambda x: x * model(batch), one, use_reentrant=reentrant
        )

    found, waits = train(options, call=call)
    torch.testing.assert_close(found, train(None)[0])
    assert waits[1:] == [expected] * (STEPS - 1)


def test_recomputation_gets_no_rows_of_an_earlier_step(train):
    """The losses keep their graphs, whose calls have the same ids."""
    losses = []

    def call(model, _):
        losses.append(model({"ids": IDS[0]}) if len(losses) % 2 else None)
        if losses[-1] is not None:
            return losses[-1]
        one = torch.ones((), requires_grad=True)
        return checkpoint(
            lambda x: x * model({"ids": IDS[0]}), one, use_reentrant=True
        )

    expected, _ = train(None, call=call)
    losses.clear()
    torch.testing.assert_close(train(False, call=call)[0], expected)


@pytest.mark.parametrize("wrapper", ["ddp", "fsdp"])
def test_a_wrapped_module_is_refused_before_its_hooks(train, request, wrapper):
    fsdp = pytest.importorskip("torch.distributed.fsdp")
    store = distributed.HashStore()
    layer, calls = nn.Linear(1, 1), []

    def options(_):
        distributed.init_process_group(
            "gloo", store=store, rank=0, world_size=1
        )
        request.addfinalizer(distributed.destroy_process_group)
        if wrapper == "ddp":
            wrapped = nn.parallel.DistributedDataParallel(layer)
        else:
            mesh = distributed.init_device_mesh("cpu", (1,))
            wrapped = fsdp.fully_shard(layer, mesh=mesh)
        wrapped.register_forward_pre_hook(
            lambda *_: calls.append(None), prepend=True
        )
        return {"lookups": lambda _: wrapped(torch.ones(1))}

    with pytest.raises(paramo.InvalidArgument, match="calls the wrapped"):
        train(options)
    assert not calls


def test_compiled_code_is_watched_too(train):
    graphs = []

    def backend(graph, _):
        return lambda *inputs: graphs.append(None) or graph(*inputs)

    advance = torch.compile(lambda x: x.add_(1), backend=backend)
    with pytest.raises(paramo.InvalidArgument, match="changes a buffer"):
        train(whole, lambda module, _: advance(module.shift))
    assert len(graphs) == 1
    advance(torch.tensor(1))
    assert len(graphs) == 2


@pytest.mark.filterwarnings("ignore:(?!prefetch)")  # TorchRec's deprecations
def test_a_collection_records_its_features(client, name):
    torchrec = pytest.importorskip("torchrec")
    bags = torchrec.EmbeddingBagCollection(
        [
            torchrec.EmbeddingBagConfig(ROWS, 4, x, feature_names=[x])
            for x in "abc"
        ]
    )

    def forward(ids):
        values, lengths = ids.flatten() * 7 % ROWS, torch.full((6,), 2)
        keyed = torchrec.KeyedJaggedTensor([*"abc"], values, lengths=lengths)
        return bags(keyed).values().sum()

    plain = torch.optim.SGD(bags.parameters(), 0.1)
    with remote.distribute(bags, plain, client, name=name) as optimizer:
        waits, totals = count_waits(client), []
        for ids in optimizer.prefetch(IDS, lookups=forward):
            forward(ids).backward()
            optimizer.step()
            totals.append(waits())
    assert np.diff(totals).tolist() == [1] * (STEPS - 1)


def test_a_stop_waits_for_the_real_forward_pass(client, address, name):
    model, data = Hashed(), [{"ids": ids} for ids in IDS]
    plain = torch.optim.SGD(model.parameters(), 0.1)
    scheduler = torch.optim.lr_scheduler.StepLR(plain, 1)
    optimizer = remote.distribute(
        model, plain, client, name=name, dense="allreduce", scheduler=scheduler
    )
    job, begun = optimizer._paramo_run.job, 0
    with pytest.raises(remote.RunStopped), optimizer:
        for batch in optimizer.prefetch(data, lookups=model):
            begun += 1
            model(batch).backward()
            optimizer.step()
            scheduler.step()
            if begun == 2:
                wait_until(lambda: job.phase == "running")
                cli(address, "job", "stop", job.name)
                wait_until(lambda: job.phase == "stopped")
    assert begun == optimizer.steps + 1
