"""Embeddings with their own `forward`, or with a shared weight, as tables."""

import copy
import functools

import pytest

import paramo

torch = pytest.importorskip("torch", reason="torch is not installed")

from support.lookup_models import count_waits  # noqa: E402
from torch import nn, optim  # noqa: E402
from torch.nn import functional  # noqa: E402

import paramo.torch as remote  # noqa: E402

ROWS, DIM, HUGE = 20, 4, 10**10
# [step, example, position]; each step has the padding row.
IDS = torch.randint(
    ROWS, (4, 3, 2), generator=torch.Generator().manual_seed(0)
).index_put_((torch.arange(4), torch.tensor(0)), torch.tensor(1))
# The servers round differently, and the sine of a large sum amplifies that.
close = functools.partial(torch.testing.assert_close, atol=1e-4, rtol=0)


class Scaled(nn.Embedding):
    def forward(self, ids):
        return super().forward(ids) * torch.tensor(3).to(self.weight.dtype)


class Functional(nn.Embedding):
    def forward(self, ids):
        return functional.embedding(ids, self.weight, self.padding_idx).sin()


class Indexed(nn.Embedding):
    def forward(self, ids):
        return 2 * self.weight[ids - len(self.weight), :]


class Centered(nn.Embedding):
    """Reads all rows."""

    def forward(self, ids):
        return self.weight[ids] - self.weight.mean(0)


class ByFrequency(nn.Embedding):
    def forward(self, ids):
        return functional.embedding(ids, self.weight, scale_grad_by_freq=True)


LOOKUPS = [Scaled, Functional, Indexed]


class Model(nn.Module):
    """With `shares`, all three embeddings have one weight."""

    def __init__(self, kind=nn.Embedding, shares=False, rows=ROWS):
        super().__init__()
        self.first = kind(rows, DIM, padding_idx=1)
        self.second = kind(rows, DIM)
        self.bags = nn.EmbeddingBag(rows, DIM)
        self.top = nn.Linear(DIM, 1)
        if shares:
            self.second.weight = self.bags.weight = self.first.weight

    def forward(self, ids):
        first, second, bags = self.first(ids), self.second(ids), self.bags(ids)
        return self.top((first * second).sum(1) + bags).sin().sum()


@pytest.fixture
def client(address):
    with paramo.connect(address) as client:
        yield client


@pytest.fixture
def start(client, name):
    def start(model, kind=optim.Adagrad, **options):
        plain = kind(model.parameters(), 0.1, eps=1e-3)
        return remote.distribute(model, plain, client, name=name, **options)

    return start


def train(model, optimizer=None, batches=IDS, after_step=lambda: None):
    optimizer = optimizer or optim.Adagrad(model.parameters(), 0.1, eps=1e-3)
    for ids in batches:
        optimizer.zero_grad()
        model(ids).backward()
        optimizer.step()
        after_step()
    return model


def tables_of(client, name):
    prefix = f"{name}.rows."
    names = (x["name"] for x in client.tables())
    return {x.removeprefix(prefix) for x in names if x.startswith(prefix)}


@pytest.mark.parametrize("shares", [False, True])
@pytest.mark.parametrize("kind", [*LOOKUPS, Centered, ByFrequency])
def test_it_trains_and_serves_as_in_pytorch(start, client, name, kind, shares):
    model = Model(kind, shares)
    plain = train(copy.deepcopy(model))
    with start(model) as optimizer:
        train(model, optimizer)
        close(model.state_dict(), plain.state_dict())
    assert isinstance(model.second, kind)
    expected = {"first"} if shares else {"first", "second", "bags"}
    assert tables_of(client, name) == expected
    close(copy.deepcopy(model)(IDS[0]), plain(IDS[0]))
    with remote.attach(served := Model(kind, shares), name, client):
        close(served(IDS[0]), plain(IDS[0]))


@pytest.mark.parametrize("has_lookups", [False, True])
@pytest.mark.parametrize("kind", LOOKUPS)
def test_its_rows_are_prefetched(start, client, kind, has_lookups):
    model = Model(kind)
    plain = train(copy.deepcopy(model))
    waits, totals = count_waits(client), []
    with start(model) as optimizer:
        lookups = model if has_lookups else None
        batches = optimizer.prefetch(IDS, lookups=lookups)
        train(model, optimizer, batches, lambda: totals.append(waits()))
        close(model.state_dict(), plain.state_dict())
    assert torch.tensor(totals).diff()[1:].tolist() == [1, 1]


@pytest.mark.parametrize("kind", LOOKUPS)
def test_it_may_exceed_the_worker(start, client, name, kind):
    def build(rows):
        torch.manual_seed(0)
        with remote.building():
            model = Model(kind, shares=True, rows=rows)
        nn.init.constant_(model.first.weight, 0.5)
        return model

    model, plain = build(HUGE), build(ROWS)
    plain.top.load_state_dict(model.top.state_dict())
    with start(model) as optimizer:
        close(train(model, optimizer)(IDS[0]), train(plain)(IDS[0]))
    with remote.attach(served := build(HUGE), name, client) as attached:
        part = attached.dense_part(IDS[0])
        inputs = part.look_up(IDS[1]), (IDS[1],)
        exported = torch.export.export(part, inputs).module()
        close([served(IDS[1]), exported(*inputs)], [plain(IDS[1])] * 2)


@pytest.mark.parametrize("has_snapshots", [False, True])
@pytest.mark.parametrize("dense", ["servers", "allreduce", "external"])
def test_a_shared_table_returns_to_its_checkpoint(
    start, tmp_path, dense, has_snapshots
):
    model = Model(shares=True)
    half = train(copy.deepcopy(model), batches=IDS[:2])
    plain = train(copy.deepcopy(model))
    options = {"bags": {"snapshots": str(tmp_path)}} if has_snapshots else {}
    with start(model, dense=dense, table_options=options) as optimizer:
        train(model, optimizer, IDS[:2])
        saved = copy.deepcopy((model.state_dict(), optimizer.state_dict()))
        train(model, optimizer)
        model.load_state_dict(saved[0])
        optimizer.load_state_dict(saved[1])
        close(train(model, optimizer, IDS[2:])(IDS[0]), plain(IDS[0]))
    assert ("first.snapshot" in saved[0]) == has_snapshots
    assert saved[0].get("first.weight") is saved[0].get("bags.weight")
    if dense == "servers":
        with remote.attach(served := Model(shares=True), checkpoint=saved[0]):
            close(served(IDS[0]), half(IDS[0]))


def test_any_of_its_modules_names_a_shared_table(start, client, name):
    model = Model(shares=True)
    with start(model, optim.Adam, tables=["bags"]):
        model.second.weight = model.first.weight  # as `tie_weights` does
    assert tables_of(client, name) == {"first"}


def test_a_stored_dense_embedding_stays_dense(start, client, name):
    model = Model(shares=True)
    with start(model, tables=[]) as optimizer:
        train(model, optimizer)
    with start(resumed := Model(shares=True), existing="resume"):
        close(resumed.state_dict(), model.state_dict())
    assert tables_of(client, name) == set()


def test_an_obstacle_of_one_module_applies_to_all(start):
    model = Model(shares=True)
    model.bags.max_norm = 1
    with pytest.raises(paramo.InvalidArgument, match=r"'first'.*max_norm"):
        start(model, tables=["first"])


def test_a_tied_output_layer_can_be_untied_as_the_message_says(start):
    model = Model(shares=True, rows=1 << 16)
    model.head = head = nn.Linear(DIM, 1 << 16)
    head.weight = model.first.weight
    remedy = r"tied to head.weight.*nn.Parameter\(head.weight.detach\(\).clone"
    with pytest.raises(paramo.InvalidArgument, match=f"(?s){remedy}"):
        start(model, tables=["second"])
    with pytest.warns(remote.DenseEmbeddingWarning, match=remedy):
        start(model).close()
    head.weight = nn.Parameter(head.weight.detach().clone())
    with start(model, tables=["second"], existing="reset"):
        assert isinstance(model.first, remote.Embedding)
