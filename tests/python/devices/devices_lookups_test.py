"""Lookups whose ids are on a device."""

import pytest

import paramo

torch = pytest.importorskip("torch")

from batch_kinds import each_kind  # noqa: E402, F401
from counting_device import DEVICE, counting, needs_counts  # noqa: E402
from support.lookup_models import (  # noqa: E402
    Tables,
    batches,
    count_waits,
    train,
    train_repeated,
    weights_of,
)
from torch import nn  # noqa: E402

import paramo.torch as remote  # noqa: E402

pytestmark = pytest.mark.usefixtures("kind")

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

    assert count(1) == count(2)


def test_lookups_are_recorded_on_the_device(client, name):
    plain, model = Tables(), Tables().to(DEVICE)
    expected = train(plain, sgd(plain), batches(4)), weights_of(plain)
    waits, totals = count_waits(client), []
    with remote.distribute(model, sgd(model), client, name=name) as optimizer:
        data = optimizer.prefetch(
            batches(4), lookups=lambda ids: model(ids.to(DEVICE))
        )
        losses = train(
            model, optimizer, data, 1, lambda _: totals.append(waits())
        )
        torch.testing.assert_close((losses, weights_of(model)), expected)
    assert totals[-1] - totals[0] == 3


@pytest.mark.parametrize("uses_all", [False, True])
def test_calls_give_the_same_bits_however_they_are_pulled(uses_all):
    plain, alone, *others = train_repeated(uses_all, DEVICE)
    torch.testing.assert_close(alone, plain)
    torch.testing.assert_close(others, [alone, alone], rtol=0, atol=0)


def arguments(case, size, tables):
    """Returns those of each table's call."""
    ids = torch.randint(9, (size, tables, 2))
    weights = torch.rand(ids.shape, dtype=torch.float32)
    if "views" in case:
        all_ids, all_weights = (x.to(DEVICE).unbind(1) for x in (ids, weights))
    else:
        all_ids = [x.contiguous().to(DEVICE) for x in ids.unbind(1)]
        all_weights = [x.contiguous().to(DEVICE) for x in weights.unbind(1)]
    calls = []
    for ids, weights in zip(all_ids, all_weights, strict=True):
        offsets = None
        if "offsets" in case:
            ids, weights = ids.flatten(), weights.flatten()
            offsets = torch.arange(size).to("cpu" if "host" in case else DEVICE)
        weights = weights.detach().requires_grad_("learned" in case)
        calls.append((ids, offsets, weights if "weights" in case else None))
    return [x[:1] for x in calls] if "sequence" in case else calls


@needs_counts
@pytest.mark.parametrize(
    "case",
    [
        "sequence views",
        "sequence no_grad",
        "mean views",
        "mean offsets",
        "host offsets inference_mode",
        "weights views",
        "weights no_grad",
        "learned weights offsets",
    ],
)
def test_a_further_table_only_copies_its_arguments(client, name, case):
    def count(tables):
        mode = "mean" if "mean" in case else "sum"
        model = nn.ModuleList(
            nn.Embedding(9, 4)
            if "sequence" in case
            else nn.EmbeddingBag(9, 4, mode=mode)
            for _ in range(tables)
        ).to(DEVICE)
        grad_mode = getattr(torch, case.split()[-1], torch.enable_grad)
        with remote.distribute(
            model, sgd(model), client, name=f"{name}-{tables}", tables=["*"]
        ) as optimizer:
            for size in (3, 4):  # the first step shows which outputs it needs
                optimizer.zero_grad()
                calls = arguments(case, size, 2 * tables)
                with counting() as forward, grad_mode():
                    pairs = zip([*model, *model], calls, strict=True)
                    loss = (
                        torch.cat([x(*y) for x, y in pairs], 1).square().sum()
                    )
                with counting() as backward:
                    if loss.requires_grad:
                        loss.backward()
                with counting() as step:
                    optimizer.step()
        given = [x for call in calls for x in call if x is not None]
        forward.operators -= sum(not x.is_cpu for x in given)
        assert forward.operators > 0
        return [(x, x.operators) for x in (forward, backward, step)]

    assert count(2) == count(6)


@pytest.mark.parametrize("where", ["cpu", DEVICE], ids=["host", "device"])
def test_weights_of_several_calls_get_their_gradients(client, name, where):
    """The last id of the second call is in no bag, and the third is empty."""

    def gradients(model, where, ends):
        ids = torch.tensor([1, 0, 2, 3]).to(where)
        leaves = [
            torch.linspace(1, x, 4).requires_grad_() for x in (2, 3, 4, 5)
        ]
        weights = [x.to(where) * 1 for x in leaves]
        outputs = [
            model(ids[:n], torch.tensor([0, min(end, 2), end]).to(where), x[:n])
            for x, end, n in zip(weights, (4, 3, 0, 4), ends, strict=True)
        ]
        loss = torch.cat(outputs[:3]).square().sum() * outputs[3].sum()
        alone = torch.autograd.grad(loss, leaves[1], retain_graph=True)
        return alone, torch.autograd.grad(loss, leaves)

    model = nn.EmbeddingBag(
        4, 2, mode="sum", padding_idx=0, include_last_offset=True, sparse=True
    )
    expected = gradients(model, "cpu", (4, 3, 0, 4))
    with remote.distribute(model.to(where), sgd(model), client, name=name):
        torch.testing.assert_close(gradients(model, where, [4] * 4), expected)


@needs_counts
def test_an_unfilled_output_has_no_memory_to_read(client, name):
    model = nn.Embedding(9, 2, sparse=True).to(DEVICE)
    expected = model.weight.detach().cpu()
    with remote.distribute(model, sgd(model), client, name=name):
        for sizes in [(2, 4), (2, 3), (3, 1, 2)]:
            outputs = [model(torch.arange(x).to(DEVICE)) for x in sizes]
            outputs = [x.unsqueeze(1).squeeze(1) for x in outputs]
            assert not any(map(torch.Tensor.data_ptr, outputs))
            rows = torch.cat([expected[:x] for x in sizes])
            assert torch.cat(outputs).cpu().equal(rows)
            assert all(map(torch.Tensor.data_ptr, outputs))


@pytest.mark.parametrize("mode", [torch.enable_grad, torch.inference_mode])
def test_each_call_keeps_its_ids(client, name, mode):
    def calls(model, ids):
        views = ids[1], ids[:, 2], ids.T[1:], ids[:0], ids[2, 1].expand(3)
        outputs = [model(x) for x in views]
        ids.add_(12)
        outputs += [model(x) for x in (*views, ids.int()[:, 1])]
        ids.data[1].sub_(3)
        outputs += [model(x) for x in views]
        ids.copy_(torch.arange(5, 17).view(3, 4))
        outputs.append(model(ids))
        ids.zero_()
        return [x.cpu() for x in (*outputs, ids)]

    model = nn.Embedding(24, 2, sparse=True)
    expected = calls(model, torch.arange(12).view(3, 4))
    with remote.distribute(model.to(DEVICE), sgd(model), client, name=name):
        with mode():
            found = calls(model, torch.arange(12).to(DEVICE).view(3, 4))
        torch.testing.assert_close(found, expected)


def test_a_call_keeps_its_offsets_and_weights(client, name):
    def call(model, where):
        given = [0, 1, 2], [0, 2], [1.0, 2.0, 3.0]
        tensors = [torch.tensor(x).to(where) for x in given]
        output = model(*tensors)
        for tensor in tensors:
            tensor.data.zero_()
        return output.cpu()

    model = nn.EmbeddingBag(3, 2, mode="sum", sparse=True)
    expected = call(model, "cpu")
    with remote.distribute(model.to(DEVICE), sgd(model), client, name=name):
        torch.testing.assert_close(call(model, DEVICE), expected)


def test_a_reused_buffer_keeps_its_address(client, name):
    """A CUDA graph reads and writes fixed addresses."""
    model = nn.Embedding(3, 2, sparse=True).to(DEVICE)
    ids = torch.arange(3).to(DEVICE)
    address, expected = ids.data_ptr(), model(ids).cpu()
    with remote.distribute(model, sgd(model), client, name=name):
        output = model(ids)
        ids.zero_()
        torch.testing.assert_close(output.cpu(), expected)
    assert ids.data_ptr() == address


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
