"""Only an optimizer of `distribute` trains a table; any other use raises."""

import copy
from functools import partial

import pytest

import paramo

torch = pytest.importorskip("torch")

from torch import nn, optim  # noqa: E402

import paramo.torch as remote  # noqa: E402

IDS = torch.tensor([0, 1, 1])
OPTIMIZERS = {
    "sgd": optim.SGD,
    "adagrad": optim.Adagrad,
    "adam": optim.Adam,
    "foreach": partial(optim.AdamW, foreach=True),
}


@pytest.fixture
def client(address):
    with paramo.connect(address) as client:
        yield client


@pytest.fixture(params=["converted", "sized", "hashed", "huge"])
def model(request, client, name):
    if request.param == "converted":
        table = nn.Embedding(5, 2)
    else:
        size = {"sized": 5, "hashed": None, "huge": 10**9}[request.param]
        table = remote.Embedding(size, 2, cluster=client, name=f"{name}.rows")
    return nn.Sequential(table, nn.Linear(2, 1))


def start(model, client, name):
    plain = optim.SGD(model.parameters(), 1)
    return remote.distribute(model, plain, client, name=name)


def refused():
    return pytest.raises(paramo.InvalidArgument, match="distribute")


def rows_of(table):
    return table(IDS).detach().clone()


@pytest.mark.parametrize("rule", [None, paramo.SGD(1)], ids=["plain", "own"])
def test_a_gradient_without_distribute_is_refused(client, name, rule):
    table = remote.Embedding(None, 2, cluster=client, name=name, rule=rule)
    plain = optim.SGD(table.parameters(), 1)
    before = rows_of(table)
    with refused() as raised:
        table(IDS).sum().backward()
    assert 'dense="external"' in raised.value.hint
    with remote.distribute(table, plain, client, name=f"{name}-m") as optimizer:
        table(IDS[:1]).sum().backward()
        optimizer.step()
    torch.testing.assert_close(rows_of(table)[0], before[0] - 1)


def test_a_table_outside_the_wrapped_optimizer_is_refused(client, name):
    table = remote.Embedding(None, 2, cluster=client, name=f"{name}.rows")
    model = nn.Sequential(table, nn.Linear(2, 1))
    plain = optim.SGD(model[1].parameters(), 1)
    with remote.distribute(model, plain, client, name=name) as optimizer:
        with refused():
            model(IDS).sum().backward()
        optimizer.add_param_group({"params": [table.weight]})
        before = rows_of(table)
        table(IDS[:1]).sum().backward()
        optimizer.step()
        torch.testing.assert_close(rows_of(table)[0], before[0] - 1)


def test_a_gradient_after_close_or_in_a_copy_is_refused(client, name, model):
    with start(model, client, name):
        with refused():
            copy.deepcopy(model)(IDS).sum().backward()
    with refused():
        model(IDS).sum().backward()


@pytest.mark.parametrize("kind", OPTIMIZERS)
@pytest.mark.parametrize("is_first", [False, True])
def test_another_optimizer_cannot_step_a_table(
    client, name, model, kind, is_first
):
    build = partial(OPTIMIZERS[kind], lr=1)
    other = build(model.parameters()) if is_first else None
    with start(model, client, name):
        other = other or build(model.parameters())
        before = rows_of(model[0])
        model(IDS).sum().backward()
        with refused():
            other.step()
        assert rows_of(model[0]).equal(before)


def test_the_wrapped_optimizer_cannot_step_a_table(client, name, model):
    with start(model, client, name) as optimizer:
        model(IDS).sum().backward()
        with refused():
            optimizer.optimizer.step()


def test_an_optimizer_around_that_of_distribute_may_write_rows(client, name):
    class Halving(optim.Optimizer):
        def __init__(self, inner):
            super().__init__(inner.param_groups, {})
            self.inner = inner

        def step(self):
            self.inner.step()
            self.param_groups[0]["params"][0].data.mul_(0.5)

    table = nn.Embedding.from_pretrained(torch.full((2, 1), 5.0), False)
    with start(table, client, name) as optimizer:
        table(IDS).sum().backward()
        Halving(optimizer).step()
        assert table(IDS[:2]).tolist() == [[2], [1.5]]


def test_lookups_without_a_gradient_for_the_table_need_no_optimizer(
    client, name
):
    table = remote.Embedding(5, 2, cluster=client, name=name)
    head = nn.Linear(2, 1)
    rows = table(IDS)
    [slope] = torch.autograd.grad(rows.sum(), table.weight)
    assert slope[1].tolist() == [2, 2]
    table.requires_grad_(False)
    head(table(IDS)).sum().backward()
    torch.testing.assert_close(head.weight.grad[0], rows.detach().sum(0))


def test_an_existing_table_keeps_its_seed(client, name):
    options = {"rule": paramo.SGD(1), "init": paramo.Normal(1)}
    stored = client.table(name, 2, seed=7, durability="logged", **options)
    stored.assign([0], [[3, 4]])
    expected = torch.from_numpy(stored.pull(IDS.numpy()))
    table = remote.Embedding(
        None, 2, cluster=client, name=name, existing="resume", **options
    )
    assert rows_of(table).equal(expected)
    with start(table, client, f"{name}-model"):
        assert rows_of(table).equal(expected)
