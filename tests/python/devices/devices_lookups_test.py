"""Lookups whose ids are on a device."""

import pytest

import paramo

torch = pytest.importorskip("torch")

from counting_device import DEVICE, counting, needs_counts  # noqa: E402
from support.lookup_models import (  # noqa: E402
    Tables,
    batches,
    train,
    train_repeated,
    weights_of,
)
from torch import nn  # noqa: E402

import paramo.torch as remote  # noqa: E402
from paramo.torch import private  # noqa: E402
from paramo.torch.step import id_copies  # noqa: E402

LOOPS = ["plain", "prefetch", "prefetch on the device", "accumulate", "clip"]


@pytest.fixture
def client(address):
    with paramo.connect(address) as client:
        yield client


def sgd(model, **options):
    return torch.optim.SGD(model.parameters(), 0.02, **options)


def run(loop, model, optimizer):
    def clip(_):
        if loop == "clip":
            nn.utils.clip_grad_norm_(model.parameters(), 0.1)

    data = batches(4)
    if loop == "prefetch on the device":
        data = [ids.to(model.weights.device) for ids in data]
    if "prefetch" in loop and hasattr(optimizer, "prefetch"):
        data = optimizer.prefetch(data, staleness=int("stale" in loop))
    return train(model, optimizer, data, 1 + (loop == "accumulate"), clip)


@pytest.mark.parametrize("loop", LOOPS)
def test_training_matches_pytorch(client, name, loop):
    plain, model = Tables(), Tables().to(DEVICE)
    expected = run(loop, plain, sgd(plain)), weights_of(plain)
    with remote.distribute(model, sgd(model), client, name=name) as optimizer:
        losses = run(loop, model, optimizer)
        torch.testing.assert_close((losses, weights_of(model)), expected)


@needs_counts
@pytest.mark.parametrize("loop", [*LOOPS, "stale prefetch", "decay", "host"])
def test_copies_and_waits_do_not_grow_with_tables(client, name, loop):
    def count(sets):
        model = Tables(sets).to(DEVICE)
        if loop == "host":  # as the weights of meta tables are
            model.sets.cpu()
        plain = sgd(model, weight_decay=0.1 * (loop == "decay"))
        with remote.distribute(
            model, plain, client, name=f"{name}-{sets}", tables=["sets.*.*"]
        ) as optimizer:
            train(model, optimizer, batches(1))
            with counting() as counts:
                run(loop, model, optimizer)
        return counts

    assert count(1) == count(3)


@pytest.mark.parametrize("uses_all", [False, True])
def test_calls_give_the_same_bits_however_they_are_pulled(uses_all):
    plain, alone, *others = train_repeated(uses_all, DEVICE)
    torch.testing.assert_close(alone, plain)
    torch.testing.assert_close(others, [alone, alone], rtol=0, atol=0)


@needs_counts
@pytest.mark.parametrize("mode", [None, "sum", "mean"])
def test_operators_do_not_grow_with_tables_of_equal_width(client, name, mode):
    def count(tables):
        model = nn.ModuleList(
            nn.EmbeddingBag(9, 4, mode=mode) if mode else nn.Embedding(9, 4)
            for _ in range(tables)
        ).to(DEVICE)
        with remote.distribute(
            model, sgd(model), client, name=f"{name}-{tables}", tables=["*"]
        ) as optimizer:
            for size in (4, 3):  # the first step shows which outputs it needs
                optimizer.zero_grad()
                ids = torch.randint(9, (size, tables, 2)).to(DEVICE)
                with counting() as counts:
                    outputs = [x(ids[:, i]) for i, x in enumerate(model)]
                    outputs += [x(ids[:, 0]) for x in model]
                    torch.cat(outputs).square().sum().backward()
                    optimizer.step()
        return counts.operators

    assert 0 < count(2) == count(26)


@needs_counts
def test_an_unfilled_output_holds_nan(client, name, monkeypatch):
    """The test device's new memory would hold NaN anyway."""
    model = nn.Embedding(9, 2, sparse=True).to(DEVICE)
    with remote.distribute(model, sgd(model), client, name=name):
        monkeypatch.setattr(torch, "empty", torch.zeros)
        for sizes in [(2, 4), (2, 3), (3, 1, 2)]:
            outputs = [model(torch.arange(x).to(DEVICE)) for x in sizes]
            with private.without_dispatch():
                raw = torch.cat(outputs).cpu()
            assert raw.shape == (sum(sizes), 2) and raw.isnan().all()
            assert torch.cat(outputs).isfinite().all()


@pytest.mark.parametrize("margin", [0, 16, 1024])
@pytest.mark.parametrize("mode", [torch.enable_grad, torch.inference_mode])
def test_each_call_keeps_its_ids(client, name, mode, margin, monkeypatch):
    def calls(model, ids):
        views = ids[1], ids[:, 2], ids.T[1:], ids[:0], ids[2, 1].expand(3)
        outputs = [model(x) for x in views]
        ids.add_(12)
        outputs += [model(x) for x in (*views, ids.int()[:, 1])]
        ids.zero_()
        return [x.cpu() for x in outputs]

    monkeypatch.setattr(id_copies, "_MARGIN_BYTES", margin)
    model = nn.Embedding(24, 2, sparse=True)
    expected = calls(model, torch.arange(12).view(3, 4))
    with remote.distribute(model.to(DEVICE), sgd(model), client, name=name):
        with mode():
            found = calls(model, torch.arange(12).to(DEVICE).view(3, 4))
        torch.testing.assert_close(found, expected)


@needs_counts
def test_bags_copy_their_features_together(client, name):
    def count(features):
        dims = {f"{name}-{features}-{i}": 2 for i in range(features)}
        bags = remote.EmbeddingBags(
            client, dims, rule=paramo.SGD(1), init=paramo.Constant(1)
        )
        ids = dict.fromkeys(dims, torch.tensor([[7, 7, -1]]).to(DEVICE))
        sum(bags(ids).values()).sum().backward()
        with counting() as counts:
            sum(bags(ids).values()).sum().backward()
        assert all(x.tolist() == [[-7, -7]] for x in bags(ids).values())
        return counts

    assert count(1) == count(4)


def test_an_invalid_input_fails_only_its_own_output(client, name):
    model = nn.EmbeddingBag(5, 2, mode="sum").to(DEVICE)
    expected = model.weight.detach().sum(0, keepdim=True).cpu()
    ids = torch.arange(5).to(DEVICE)
    with remote.distribute(model, sgd(model), client, name=name):
        outside, unordered = model(ids + 1, ids[:1]), model(ids, ids[1:])
        valid, empty = model(ids, ids[:1]), model(ids[:0], ids[:1])
        ids.zero_()
        torch.testing.assert_close((valid + empty).cpu(), expected)
        empty.sum().backward()
        with pytest.raises(IndexError, match="index 5 is out of range"):
            outside.sum()
        with pytest.raises(RuntimeError, match="offsets"):
            unordered.sum()


@pytest.mark.parametrize("where", ["cpu", DEVICE], ids=["host", "device"])
def test_a_device_scaler_unscales_a_table_on_the_host(client, name, where):
    model = nn.Embedding(3, 1, device="meta")
    scaler = torch.amp.GradScaler(DEVICE.type)
    options = {"name": name, "table_options": {"init": paramo.Zeros()}}
    with remote.distribute(model, sgd(model), client, **options) as optimizer:
        output = model(torch.tensor([1]).to(where)).to(DEVICE)
        scaler.scale(output.sum()).backward()
        scaler.step(optimizer)
        assert model.weight[1].item() == pytest.approx(-0.02)
