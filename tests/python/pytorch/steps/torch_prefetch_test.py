"""Which ids prefetch predicts, and which rows it pulls early."""

import dataclasses
import types

import pytest
from support.waiting import wait_until

import paramo

torch = pytest.importorskip("torch", reason="torch is not installed")

from support.lookup_models import count_waits, weights_of  # noqa: E402
from torch import nn  # noqa: E402

import paramo.torch as remote  # noqa: E402

ROWS = 400


@pytest.fixture
def client(address):
    with paramo.connect(address) as client:
        yield client


def tables(count, dim=2):
    torch.manual_seed(0)
    return nn.ModuleList(nn.Embedding(ROWS, dim) for _ in range(count))


def distributed(model, client, name):
    plain = torch.optim.SGD(model.parameters(), 0.1)
    return remote.distribute(
        model, plain, client, name=name, existing="reset", tables=["*"]
    )


def train(client, optimizer, loader, forward):
    """Returns the round trips that each step has waited for."""
    waits, counts = count_waits(client), []
    for batch in loader:
        before = waits()
        torch.cat(forward(batch)).sin().sum().backward()
        optimizer.step()
        optimizer.zero_grad()
        counts.append(waits() - before)
    return counts


def ragged(count, features=3):
    """Returns lists of ids whose lengths differ from batch to batch."""
    generator = torch.Generator().manual_seed(1)
    lengths = torch.randint(1, 20, (count, features), generator=generator)
    return [
        [torch.randint(ROWS, (n,), generator=generator) for n in row]
        for row in lengths.tolist()
    ]


@dataclasses.dataclass(slots=True)
class Slots:
    extra: object
    ids: object


def keyed(ids, step):
    torchrec = pytest.importorskip("torchrec")
    lengths = torch.tensor([len(x) for x in ids])
    values = torch.cat(ids)
    return Slots(
        None, torchrec.KeyedJaggedTensor([*"abc"], values, lengths=lengths)
    )


# How a batch is built from a list of ids and its number, and how it is read.
FORMS = {
    "keyed": (keyed, lambda x: [y.values() for y in x.ids.to_dict().values()]),
    "deep": (
        lambda ids, _: {"a": [Slots(None, ({"b": [{"c": ids}]},))]},
        lambda x: x["a"][0].ids[0]["b"][0]["c"],
    ),
    "optional": (
        lambda ids, step: types.SimpleNamespace(
            extra=torch.ones(3) if step % 2 else None, ids=ids
        ),
        lambda x: x.ids,
    ),
    "renamed": (lambda ids, step: {step: ids}, lambda x: [*x.values()][0]),
}


@pytest.mark.filterwarnings("ignore:(?!prefetch)")  # TorchRec's deprecations
@pytest.mark.parametrize("form", FORMS)
def test_ids_are_found_without_keys(client, name, capsys, form):
    (build, read), results = FORMS[form], []

    def forward(batch):
        return [x(ids) for x, ids in zip(model, read(batch), strict=True)]

    for prefetches in (False, True):
        model = tables(3)
        data = [build(ids, step) for step, ids in enumerate(ragged(8))]
        with distributed(model, client, name) as optimizer:
            data = optimizer.prefetch(data) if prefetches else data
            waits = train(client, optimizer, data, forward)
            results.append(weights_of(model))
    assert waits == [2] + [1] * 7
    assert "predict" not in capsys.readouterr().err
    torch.testing.assert_close(*results, rtol=0, atol=0)


@pytest.mark.filterwarnings("ignore:(?!prefetch)")
def test_a_keyed_tensor_may_be_changed_after_it_was_read(client, name):
    def forward(batch):
        lengths = batch.ids.lengths()
        lengths.copy_(lengths.flip(0))
        ids = FORMS["keyed"][1](batch)
        assert [len(x) for x in ids] == lengths.tolist()
        return [model[0](x) for x in ids]

    model, data = tables(1), [keyed(ids, 0) for ids in ragged(3)]
    with distributed(model, client, name) as optimizer:
        train(client, optimizer, optimizer.prefetch(data), forward)


def test_lookups_that_are_often_empty_are_predicted(client, name):
    model, data = tables(3), ragged(12)
    for step, ids in enumerate(data[:8]):
        ids[step % 2], ids[2] = ids[0][:0], ids[2][:0]
    with distributed(model, client, name) as optimizer:
        waits = train(
            client,
            optimizer,
            optimizer.prefetch(data),
            lambda ids: [x(y) for x, y in zip(model, ids, strict=True)],
        )
    assert waits[-2:] == [1, 1]


def stored(table, batch):
    batch["hashed"] = batch["ids"] * 7 % ROWS
    return [table(batch["hashed"])]


def without_gradient(table, batch):
    with torch.no_grad():
        return [table(batch["ids"])]


def in_some_batches(table, batch):
    return [table(batch["ids"])] if batch["step"] % 3 == 0 else []


@pytest.mark.parametrize("use", [stored, without_gradient, in_some_batches])
def test_a_table_without_a_prediction_is_reported_once(
    client, name, capsys, use
):
    """This suite turns warnings into errors."""
    model = tables(2)
    with distributed(model, client, name) as optimizer:
        for _ in range(2):
            ids = enumerate(ragged(17, 1))
            data = [{"step": step, "ids": x} for step, (x,) in ids]
            train(
                client,
                optimizer,
                optimizer.prefetch(data),
                lambda x: [model[0](x["ids"]), *use(model[1], x)],
            )
    [line] = capsys.readouterr().err.splitlines()
    assert f"cannot predict the keys of {model[1]._rows.name}," in line


def test_mispredicted_rows_are_no_longer_pulled(client, name, capsys):
    model, data, routed = tables(1), ragged(12, 1), []

    def forward(ids):
        routed.append(client.stats["keys_routed"])
        return [model[0](ids[0] * 7 % ROWS)]

    with (
        distributed(model, client, name) as optimizer,
        pytest.warns(remote.DifferenceWarning, match="predict") as caught,
    ):
        train(client, optimizer, optimizer.prefetch(data), forward)
    assert len(caught) == 1 and not capsys.readouterr().err
    assert routed[-1] - routed[-4] == sum(len(x) for (x,) in data[-4:-1])


def test_mispredicted_tables_share_one_warning(client, name):
    model = tables(3)
    with (
        distributed(model, client, name) as optimizer,
        pytest.warns(remote.DifferenceWarning, match="predict") as caught,
    ):
        train(
            client,
            optimizer,
            optimizer.prefetch(ragged(12, 1)),
            lambda ids: [table(ids[0] * 7 % ROWS) for table in model],
        )
    [warning] = caught
    assert all(x._rows.name in str(warning.message) for x in model)


def test_rows_that_every_step_changes_are_not_pulled_early(client, name):
    """A batch has 10 new rows of table 0. It repeats 5 rows of table 1 until
    step 20, and then has 5 new ones."""
    dim, early, late, results = 2048, [], [], []
    data = [
        (torch.arange(10) + 10 * i, torch.arange(5) + 5 * max(i, 20))
        for i in range(38)
    ]

    def received():
        return client.stats["bytes_received"]

    for prefetches in (False, True):
        model = tables(2, dim)
        with distributed(model, client, name) as optimizer:
            loader = optimizer.prefetch(data) if prefetches else data
            after, pulls = received(), 0
            for step, (new, same) in enumerate(loader):
                torch.cat([model[0](new), model[1](same)]).sum().backward()
                if prefetches and 0 < step < len(data) - 1:
                    wait_until(lambda n=pulls: client.stats["pulls"] > n)
                    client.flush()
                before = received()
                optimizer.step()
                optimizer.zero_grad()
                early.append((before - after) // (4 * dim))
                after, pulls = received(), client.stats["pulls"]
                late.append((after - before) // (4 * dim))
            results.append(weights_of(model))
    # A decision reaches the early pull after the next. The 32nd is a trial.
    assert early[39:-1] == [15] * 4 + [10] * 27 + [15, 10] + [15] * 3
    assert late[39:-1] == [5] * 31 + [0, 5] + [0] * 3
    torch.testing.assert_close(*results, rtol=0, atol=0)
