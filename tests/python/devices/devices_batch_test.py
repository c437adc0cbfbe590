"""The conformance suite of table batches: plan, pool and sum.

Every implementation must give the results of PyTorch's own modules, which run
on the CPU in float64.
"""

import copy
import random

import pytest

torch = pytest.importorskip("torch")

from batch_kinds import ON_DEVICE, each_kind, kinds  # noqa: E402, F401
from counting_device import counting, needs_counts  # noqa: E402
from torch import nn  # noqa: E402

import paramo  # noqa: E402
import paramo.torch as remote  # noqa: E402
from paramo.torch.step import reads  # noqa: E402

ROWS = 50
every_kind = kinds("cpu", *ON_DEVICE)


def distributed(model, cluster, name, **options):
    plain = torch.optim.SGD(model.parameters(), 0.5)
    return remote.distribute(
        model, plain, cluster, name=name, tables=["*"], **options
    )


def close(found, expected, tolerance=1e-5):
    torch.testing.assert_close(
        found.detach().cpu().double(),
        expected.detach(),
        rtol=tolerance,
        atol=tolerance,
    )


def gradient(module):
    """Returns the dense gradient, which is zero without one."""
    grad = module.weight.grad
    return torch.zeros(module.weight.shape) if grad is None else grad[:] + 0


def draw_module(draw):
    dim = draw.choice([1, 3, 4, 4, 33])
    padding = draw.choice([None, None, 2])
    if (mode := draw.choice([None, "sum", "sum", "mean", "max"])) is None:
        return nn.Embedding(ROWS, dim, padding)
    has_last = draw.random() < 0.3
    return nn.EmbeddingBag(
        ROWS, dim, mode=mode, padding_idx=padding, include_last_offset=has_last
    )


def draw_arguments(draw, module):
    def ids(*shape):
        return (ROWS ** torch.rand(shape) - 1).long()

    if isinstance(module, nn.Embedding):
        shape = draw.choice([(), (0,), (70,), (5, 9), (2, 3, 4), (2, 1, 2, 2)])
        return [ids(*shape)]
    if module.include_last_offset or draw.random() < 0.5:
        sizes = torch.tensor([draw.choice([0, 1, 1, 4, 40]) for _ in range(6)])
        offsets = torch.cat([sizes[:1] * 0, sizes.cumsum(0)])
        own = offsets if module.include_last_offset else offsets[:-1]
        given = [ids(int(offsets[-1])), own]
    else:
        given = [ids(7, draw.choice([1, 3])), None]
    if module.mode == "sum" and draw.random() < 0.5:
        given.append(torch.randn(given[0].shape))
    return given


def run_calls(model, calls, device, dtype):
    """Returns the outputs and the weights, after a backward pass."""
    outputs, weights, terms = [], [], []
    for index, given, _ in calls:
        given = [x if x is None else x.to(device) for x in given]
        if len(given) == 3:
            weights.append(given[2].to(dtype).detach().requires_grad_())
            given[2] = weights[-1]
        outputs.append(model[index](*given))
    for output, (_, _, use) in zip(outputs, calls, strict=True):
        if use == "strided":  # its gradient is a slice of a wider one
            output = torch.cat([output, output.detach()], -1)
        if use != "none":
            terms.append(output.sum() if use == "sum" else output.sin().sum())
    sum(terms).backward()
    return outputs, weights


@every_kind
@pytest.mark.parametrize("seed", range(12))
def test_random_calls_match_pytorch(cluster, name, kind, seed):
    draw = random.Random(seed)
    torch.manual_seed(seed)
    model = nn.ModuleList(draw_module(draw) for _ in range(6))
    plain = copy.deepcopy(model).double()
    with distributed(model.to(kind), cluster, name, defer=seed % 4 > 0):
        for _ in range(2):  # the second pass adds to the first
            indices = [draw.randrange(len(model)) for _ in range(9)]
            uses = ["plain", *draw.choices(["plain", "strided", "sum"], k=8)]
            uses[-1] = draw.choice([uses[-1], "none"])
            calls = [
                (i, draw_arguments(draw, plain[i]), use)
                for i, use in zip(indices, uses, strict=True)
            ]
            found = run_calls(model, calls, kind, torch.float32)
            expected = run_calls(plain, calls, "cpu", torch.float64)
            for one, other in zip(found[0], expected[0], strict=True):
                close(one, other)
            for one, other in zip(found[1], expected[1], strict=True):
                assert (one.grad is None) == (other.grad is None)
                if other.grad is not None:
                    close(one.grad, other.grad, 1e-4)
            for one, other in zip(model, plain, strict=True):
                close(gradient(one), gradient(other).double(), 1e-4)


@every_kind
@pytest.mark.parametrize("count", [1, 32, 33, 1024, 1025, 32 * 1024 + 40])
def test_a_frequent_key_gets_each_term_once(cluster, name, kind, count):
    """The counts lie around the sizes at which a sum gets another level."""
    model = nn.Embedding(ROWS, 5).to(kind)
    ids = torch.tensor([7, 3, 9]).repeat(count)[: 3 * count - 1]
    terms = torch.randint(1, 100, (len(ids), 5)).float()
    with distributed(model, cluster, name):
        model(ids.to(kind)).backward(terms.to(kind))
        exact = torch.zeros(ROWS, 5).index_add_(0, ids, terms)
        assert gradient(model).cpu().equal(exact)


@every_kind
def test_any_key_reaches_its_own_row(cluster, name, kind):
    keys = torch.randint(-(2**63), 2**63 - 1, (3000,))
    keys[:4] = torch.tensor([0, -1, 2**63 - 1, -(2**63)])
    model = remote.Embedding(
        None, 1, cluster=cluster, name=name, init=paramo.Zeros()
    )
    with distributed(model, cluster, f"{name}-model") as optimizer:
        terms = torch.arange(6000.0).view(-1, 1)
        model(keys.repeat(2).to(kind)).backward(terms.to(kind))
        optimizer.step()
        stored = cluster.table(name).pull(keys.numpy().view("uint64"))
        assert stored[:, 0].tolist() == [-1500 - i for i in range(3000)]
        assert model(keys.to(kind)).cpu().equal(torch.from_numpy(stored))


@every_kind
@pytest.mark.parametrize("dtype", [torch.bfloat16, torch.half, torch.double])
def test_an_output_has_the_type_of_its_weight(cluster, name, kind, dtype):
    model = nn.EmbeddingBag(ROWS, 4, mode="sum")
    plain = copy.deepcopy(model).to(dtype).double()
    ids = torch.randint(ROWS, (6, 3))
    with distributed(model, cluster, name):
        output = model.to(kind, dtype)(ids.to(kind))
        assert output.dtype is dtype
        close(output, plain(ids).to(dtype).double())
        output.sum().backward()
        plain(ids).sum().backward()
        close(gradient(model), gradient(plain))


@every_kind
def test_ids_after_the_last_bag_are_not_pushed(cluster, name, kind):
    model = nn.EmbeddingBag(6, 1, mode="mean", include_last_offset=True)
    before = model.weight.detach().clone()
    plain = torch.optim.SGD(model.to(kind).parameters(), 1)
    with remote.distribute(model, plain, cluster, name=name) as optimizer:
        offsets = torch.tensor([0, 1, 3]).to(kind)
        output = model(torch.arange(6).to(kind), offsets)
        close(output, torch.stack([before[0], before[1:3].mean(0)]).double())
        output.sum().backward()
        assert sorted(model.weight.held.keys.tolist()) == [0, 1, 2]
        optimizer.step()
        steps = (before - model.weight[:].cpu())[:, 0]
        close(steps, torch.tensor([1, 0.5, 0.5, 0, 0, 0]).double())


@every_kind
@pytest.mark.parametrize(
    "ids, offsets, error",
    [
        ([0, ROWS], [0], IndexError),
        ([0, -1], [0], IndexError),
        ([0, 1], [1], RuntimeError),
        ([0, 1], [0, 3], RuntimeError),
        ([0, 1, 2], [0, 2, 1], paramo.InvalidArgument),
        ([0, 1, 2], [0, -1], paramo.InvalidArgument),
    ],
)
def test_bad_arguments_are_refused(cluster, name, kind, ids, offsets, error):
    model = nn.EmbeddingBag(ROWS, 2).to(kind)
    with distributed(model, cluster, name), pytest.raises(error):
        model(*(torch.tensor(x).to(kind) for x in (ids, offsets))).sum()


class Pair(nn.Module):
    """Calls one table twice, on strided views of the batch."""

    def __init__(self):
        super().__init__()
        torch.manual_seed(0)
        self.items, self.words = nn.Embedding(ROWS, 3), nn.EmbeddingBag(ROWS, 2)

    def forward(self, ids, order=(0, 1)):
        first, second = (self.items(ids[:, i]) for i in order)
        words = self.words(ids[:, 2])
        pairs = (first * second.cos()).sum(1)
        return torch.cat([pairs, words], 1).square().mean()


BATCHES = torch.randint(ROWS, (7, 8, 3, 4), generator=torch.manual_seed(0))


def train(model, optimizer, batches, forward):
    for step, ids in enumerate(batches):
        optimizer.zero_grad()
        forward(model, step, ids).backward()
        optimizer.step()


LOOPS = {
    "plain": lambda model, _, ids: model(ids),
    "copied": lambda model, _, ids: model(ids + 0),
    "narrow": lambda model, _, ids: model(ids.int()),
    "reordered": lambda model, step, ids: model(ids, (step % 2, 1 - step % 2)),
    "changed": lambda model, step, ids: model(ids // (1 + (step == 4))),
    "in place": lambda model, step, ids: model(
        ids.floor_divide_(2) if step == 4 else ids
    ),
}


@every_kind
@pytest.mark.parametrize("loop", LOOPS)
def test_a_prediction_never_changes_a_result(
    cluster, name, kind, loop, monkeypatch
):
    plain, model, misses = Pair().double(), Pair().to(kind), []
    optimizer = torch.optim.SGD(plain.parameters(), 0.5)
    train(plain, optimizer, BATCHES.clone(), LOOPS[loop])
    pull = reads._pull
    monkeypatch.setattr(reads, "_pull", lambda x: misses.append(pull(x)))
    with distributed(model, cluster, name) as optimizer:
        batches = [x.to(kind, copy=True) for x in BATCHES]
        train(model, optimizer, optimizer.prefetch(batches), LOOPS[loop])
        for key, weight in plain.state_dict().items():
            close(model.state_dict()[key], weight)
    if loop not in ("changed", "in place"):
        assert len(misses) == 1


@kinds("cuda")
def test_ids_that_change_unseen_are_refused(cluster, name, kind):
    def forward(model, step, ids):
        if step == 3:
            ids.data.floor_divide_(2)
        losses.append(model(ids))
        return losses[-1]

    plain, model, losses = Pair().double(), Pair().to(kind), []
    train(plain, torch.optim.SGD(plain.parameters(), 0.5), BATCHES[:3], forward)
    with distributed(model, cluster, name) as optimizer:
        batches = [x.to(kind, copy=True) for x in BATCHES]
        with pytest.raises(paramo.InvalidArgument, match="have changed"):
            train(model, optimizer, optimizer.prefetch(batches), forward)
        assert losses[-1].isnan()
        close(model.items.weight[:], plain.items.weight)


@kinds("cuda")
@pytest.mark.parametrize("dense", ["servers", "allreduce", "external"])
@pytest.mark.parametrize("is_scaled", [False, True])
def test_bad_offsets_in_the_last_batch_are_reported(
    cluster, name, kind, dense, is_scaled
):
    """A scaler takes their NaN for an overflow, and may leave out `step`."""
    model = nn.ModuleList([nn.EmbeddingBag(5, 2), nn.Linear(2, 1)]).to(kind)
    before = model[0].weight.detach().cpu()
    scaler = torch.amp.GradScaler(kind.type, 2.0, enabled=is_scaled)
    batches = [
        (torch.full((3,), i).to(kind), torch.tensor([0, 2, 2]).to(kind))
        for i in range(5)
    ]
    batches[-1][1][2] = 1
    plain = torch.optim.SGD(model.parameters(), 0.1)
    options = {"name": name, "dense": dense, "tables": ["0"], "scaler": scaler}
    with remote.distribute(model, plain, cluster, **options) as optimizer:
        with pytest.raises(paramo.InvalidArgument, match="prefetched batch"):
            for batch in optimizer.prefetch(batches):
                optimizer.zero_grad()
                scaler.scale(model[1](model[0](*batch)).sum()).backward()
                scaler.step(optimizer)
                scaler.update()
        kept = (model[0].weight[:].cpu() == before).all(1)
        assert kept.tolist() == [False] * 4 + [True]


@needs_counts
@kinds("cuda")
@pytest.mark.parametrize("dense", ["servers", "external"])
@pytest.mark.parametrize("loop, waits", [("plain", 1), ("copied", 2)])
def test_a_steady_step_waits_once(cluster, name, kind, dense, loop, waits):
    """Only the GPU knows whether a copy has the ids of its batch."""
    model, counts = nn.ModuleList([Pair(), nn.Linear(1, 1)]).to(kind), []
    plain = torch.optim.SGD(model.parameters(), 0.1)
    options = {"name": name, "dense": dense, "tables": ["0.*"]}
    with remote.distribute(model, plain, cluster, **options) as optimizer:
        batches = iter(optimizer.prefetch([x.to(kind) for x in BATCHES] * 2))
        for step in range(13):
            with counting() as own:
                optimizer.zero_grad()
                loss = LOOPS[loop](model[0], step, next(batches))
                model[1](loss[None]).backward()
                optimizer.step()
            counts.append(own.waits)
        batches.close()
    assert counts[-3:] == [waits] * 3


@every_kind
def test_scaling_and_clipping_keep_the_plan(cluster, name, kind):
    """A gradient that left its batch would have its keys routed again."""
    plain, model = Pair().double(), Pair().to(kind)
    scaler = torch.amp.GradScaler(kind.type)
    with distributed(model, cluster, name) as optimizer:
        scaler.scale(model(BATCHES[0].to(kind))).backward()
        routed = cluster.stats["keys_routed"]
        scaler.unscale_(optimizer)
        norm = nn.utils.clip_grad_norm_(model.parameters(), 0.1)
        model.words.weight.grad.mul_(3)
        scaler.step(optimizer)
        assert cluster.stats["keys_routed"] == routed
        plain(BATCHES[0]).backward()
        close(norm, nn.utils.clip_grad_norm_(plain.parameters(), 0.1))
        plain.words.weight.grad.mul_(3)
        torch.optim.SGD(plain.parameters(), 0.5).step()
        for key, weight in plain.state_dict().items():
            close(model.state_dict()[key], weight)


@kinds(*ON_DEVICE)
def test_a_backward_pass_frees_its_batch(cluster, name, kind):
    model, ids = nn.Embedding(ROWS, 2).to(kind), torch.arange(3).to(kind)
    with distributed(model, cluster, name):
        loss = model(ids).sum()
        [batch] = reads.reads(cluster)._recent
        loss.backward(retain_graph=True)
        assert batch() is not None
        loss.backward()
        assert batch() is None
        with pytest.raises(RuntimeError, match="a second time"):
            loss.backward()
        assert gradient(model)[:4, 0].tolist() == [2, 2, 2, 0]


@every_kind
@pytest.mark.parametrize("seed", range(3))
def test_an_attached_model_pools_alike(cluster, name, kind, seed):
    draw = random.Random(seed)
    torch.manual_seed(seed)
    plain = nn.ModuleList(draw_module(draw) for _ in range(8))
    distributed(copy.deepcopy(plain), cluster, name).close()
    served = copy.deepcopy(plain).to(kind)
    calls = [draw_arguments(draw, x) for x in plain]
    with remote.attach(served, name, cluster) as attached, attached.pin():
        outputs = [
            module(*(x if x is None else x.to(kind) for x in given))
            for module, given in zip(served, calls, strict=True)
        ]
        for output, module, given in zip(outputs, plain, calls, strict=True):
            close(output, module(*given).double())
