"""Several workers clip by their combined norms, by the mean, or not at all."""

import math

import pytest
from support.jobs import run_workers
from support.lookup_models import count_waits

import paramo
from paramo.records import Mailbox

torch = pytest.importorskip("torch", reason="torch is not installed")
remote = pytest.importorskip("paramo.torch")
nn = torch.nn
assert_close = torch.testing.assert_close

PLACEMENTS = {
    "servers": {"sync": paramo.BSP()},
    "hybrid": {"dense": "allreduce"},
}
EXAMPLES = 1, 3


@pytest.fixture(params=PLACEMENTS)
def placement(request):
    return request.param


class Model(nn.Module):
    def __init__(self):
        super().__init__()
        weight = torch.linspace(-1, 1, 1000 * 16).reshape(1000, 16)
        self.rows = nn.Embedding.from_pretrained(weight, freeze=False)
        self.top = nn.Parameter(torch.linspace(1, 2, 16))

    def forward(self, ids, columns=slice(None)):
        """Only `columns` of the dense layer get a gradient."""
        rows = self.rows(torch.tensor(ids))
        return (rows - 2).square().sum() + self.top[columns].square().sum()


def sgd(model):
    return torch.optim.SGD(model.parameters(), lr=0.1)


def weights(model):
    return model.rows.weight[:].detach().clone(), model.top.detach().clone()


def in_pytorch(batches, clips):
    """Takes a step for each maximum and order of the norm in `clips`."""
    model = Model()
    optimizer, norms = sgd(model), []
    for max_norm, order in clips:
        optimizer.zero_grad()
        for batch, examples in zip(batches, EXAMPLES, strict=True):
            (model(*batch) * examples / sum(EXAMPLES)).backward()
        parameters = model.parameters()
        norms.append(nn.utils.clip_grad_norm_(parameters, max_norm, order))
        optimizer.step()
    return norms, weights(model)


@pytest.fixture
def on_two_workers(address, name, placement):
    def run(batches, clip, steps=2):
        def work(cluster, rank):
            model, results = Model(), []
            with remote.distribute(
                model,
                sgd(model),
                cluster,
                name=name,
                workers=2,
                **PLACEMENTS[placement],
            ) as optimizer:
                for _ in range(steps):
                    optimizer.zero_grad()
                    if placement == "hybrid":
                        optimizer.weigh(EXAMPLES[rank])
                    model(*batches[rank]).backward()
                    results.append(clip(optimizer, cluster, EXAMPLES[rank]))
                    optimizer.step(examples=EXAMPLES[rank])
                return results, weights(model)

        return run_workers(address, 2, work)

    return run


def test_it_equals_pytorchs_if_no_rows_are_shared(on_two_workers, placement):
    clips = [(1, 2), (1, 1), (1, math.inf), (1000, 2), (1, 2)]
    # The hybrid has averaged the dense gradient, so that may overlap.
    columns = slice(8 if placement == "servers" else 4, 16)
    batches = ([1, 2, 2], slice(8)), ([500, 999], columns)
    first, second = on_two_workers(
        batches,
        lambda optimizer, _, examples: optimizer.clip_grad_norm_(
            *clips[optimizer.steps], examples=examples
        ),
        len(clips),
    )
    assert_close(first, second, rtol=0, atol=0)
    assert_close(first, in_pytorch(batches, clips))


def test_it_equals_pytorchs_after_averaging(on_two_workers):
    def clip(optimizer, _, examples):
        optimizer.average_gradients(examples)
        return optimizer.clip_grad_norm_(1, examples=examples)

    batches = ([1, 2, 2],), ([2, 3],)
    expected = in_pytorch(batches, [(1, 2)] * 2)
    assert_close(on_two_workers(batches, clip)[0], expected)


def parameters_of(optimizer):
    return optimizer.param_groups[0]["params"]


@pytest.mark.parametrize(
    "change",
    [
        lambda x: nn.utils.clip_grad_norm_(x, 1),
        lambda x: nn.utils.clip_grad_norm_(x, 1e9),  # a later step may clip
        lambda x: nn.utils.clip_grad_value_(x, 1),
        lambda x: [p.grad.data.clamp_(-1, 1) for p in x],
    ],
    ids=["norm", "high limit", "value", "by hand"],
)
def test_clipping_by_each_worker_is_refused(on_two_workers, change):
    """The refused step changes nothing, and the loop may go on."""

    def clip(optimizer, _, examples):
        change(parameters_of(optimizer))
        with pytest.raises(paramo.InvalidArgument, match="average_gradients"):
            optimizer.step(examples=examples)
        assert optimizer.steps == 0
        optimizer.zero_grad(set_to_none=False)

    for _, found in on_two_workers((([1, 2],), ([2, 3],)), clip, steps=1):
        assert_close(found, weights(Model()))


def test_pytorchs_clipping_is_exact_after_averaging(on_two_workers):
    def clip(optimizer, _, examples):
        optimizer.average_gradients(examples)
        return nn.utils.clip_grad_norm_(parameters_of(optimizer), 1)

    batches = ([1, 2, 2],), ([2, 3],)
    expected = in_pytorch(batches, [(1, 2)] * 2)
    assert_close(on_two_workers(batches, clip)[0], expected)


def train_with_scaler(address, name, placement, unscales, clipped=None):
    """`clipped` is the index of the one parameter that the loop clips."""
    batches = ([1, 2, 2],), ([2, 3],)

    def work(cluster, rank):
        model, scaler = Model(), torch.amp.GradScaler("cpu", init_scale=1000)
        options = {"name": name, "workers": 2, "scaler": scaler}
        with remote.distribute(
            model, sgd(model), cluster, **options, **PLACEMENTS[placement]
        ) as optimizer:
            for _ in range(2):
                optimizer.zero_grad(set_to_none=False)
                loss = model(*batches[rank]) * EXAMPLES[rank] / 2
                scaler.scale(loss).backward()
                if unscales:
                    scaler.unscale_(optimizer)
                if clipped is not None:
                    own = parameters_of(optimizer)[clipped]
                    nn.utils.clip_grad_norm_(own, 1)
                scaler.step(optimizer)
                scaler.update()
            return weights(model)

    _, expected = in_pytorch(batches, [(math.inf, 2)] * 2)
    assert_close(run_workers(address, 2, work), [expected] * 2)


@pytest.mark.parametrize("unscales", [False, True])
def test_a_scaler_needs_no_averaging(address, name, placement, unscales):
    train_with_scaler(address, name, placement, unscales)


@pytest.mark.parametrize(
    ("placement", "clipped"), [("servers", 0), ("servers", 1), ("hybrid", 1)]
)
def test_a_scaler_does_not_hide_clipping(address, name, placement, clipped):
    with pytest.raises(paramo.InvalidArgument, match="average_gradients"):
        train_with_scaler(address, name, placement, True, clipped)


def test_an_asynchronous_worker_clips_its_own_update(address, name):
    def work(cluster, rank):
        model = nn.Embedding(2, 1, _weight=torch.zeros(2, 1))
        options = {"name": name, "workers": 2, "sync": paramo.Async()}
        with remote.distribute(model, sgd(model), cluster, **options) as run:
            (5 * model(ids := torch.tensor(rank))).backward()
            nn.utils.clip_grad_norm_(model.parameters(), 1)
            run.step()
            return model(ids).item()

    assert run_workers(address, 2, work) == pytest.approx([-0.1] * 2, 1e-5)


def test_it_moves_no_rows(on_two_workers, placement, monkeypatch):
    write, written = Mailbox.write, []

    def record(mailbox, slot, data):
        written.append(len(data))
        write(mailbox, slot, data)

    def clip(optimizer, cluster, examples):
        waits = count_waits(cluster)
        team = optimizer._paramo_run.placement.team
        group = team.member.group if placement == "hybrid" else None
        before = waits(), group.bytes_sent if group else 0
        optimizer.clip_grad_norm_(1, examples=examples)
        after = waits(), group.bytes_sent if group else 0
        return after[0] - before[0], after[1] - before[1]

    monkeypatch.setattr(Mailbox, "write", record)
    batch = (list(range(1000)),)  # a gradient of 64,000 bytes
    for steps, _ in on_two_workers([batch, batch], clip):
        round_trips, group_bytes = steps[1]
        assert round_trips == (placement == "servers")  # writes the message
        assert group_bytes < 1000
    # The message is mostly the envelope of torch.save.
    assert max(written, default=0) < 2000


def test_a_worker_without_batches_does_not_hold_up_its_peer(
    address, name, placement
):
    def work(cluster, rank):
        model, norms = Model(), []
        with remote.distribute(
            model,
            sgd(model),
            cluster,
            name=name,
            workers=2,
            **PLACEMENTS[placement],
        ) as optimizer:
            for ids in optimizer.batches([[rank]] * (1 + 2 * rank)):
                optimizer.zero_grad()
                model(ids).backward()
                own = [x.grad.norm() for x in model.parameters()]
                own = torch.stack(own).norm()
                norms.append((own, optimizer.clip_grad_norm_(1)))
                optimizer.step()
        return norms

    _, (_, *alone) = run_workers(address, 2, work)
    assert len(alone) == 2
    for own, combined in alone:
        assert_close(combined, own)


def test_two_optimizers_clip_in_one_step(address, name):
    def work(cluster, rank):
        parameters = [nn.Parameter(torch.zeros(1)) for _ in range(2)]
        first, second = (
            remote.DistributedOptimizer(
                torch.optim.SGD([parameter], lr=1),
                cluster,
                name=f"{name}-{index}",
                sync=paramo.BSP(),
                workers=2,
            )
            for index, parameter in enumerate(parameters)
        )
        with first, second:
            ((6, 8)[rank] * (parameters[0] + 2 * parameters[1])).backward()
            return [x.clip_grad_norm_(1).item() for x in (first, second)]

    assert run_workers(address, 2, work) == [[5, 10]] * 2


def test_one_worker_clips_hashed_keys_and_sparse_gradients(cluster, name):
    local = nn.Embedding.from_pretrained(
        torch.zeros(2, 1), freeze=False, sparse=True
    )
    hashed = remote.Embedding(
        None, 1, cluster=cluster, name=name, init=paramo.Zeros()
    )
    model, keys = nn.ModuleList([local, hashed]), torch.tensor([10**12] * 4)
    with remote.DistributedOptimizer(sgd(model), cluster, name=name) as wrapped:
        (local(torch.tensor([1] * 3)).sum() + hashed(keys).sum()).backward()
        with pytest.raises(paramo.InvalidArgument, match="norm_type"):
            wrapped.clip_grad_norm_(1, 0)
        assert wrapped.clip_grad_norm_(1) == 5  # of 3 and 4
        wrapped.step()
        assert local.weight[1].item() == pytest.approx(-0.06)
        assert hashed(keys[:1]).item() == pytest.approx(-0.08)


@pytest.mark.parametrize(
    ("call", "loaded", "row", "top"),
    [
        # Two steps follow the load.
        ("average", ("rows.weight", "top"), 8, 8),
        ("clip", ("rows.weight", "top"), 8, 8),
        # The load overwrites the second step, which the table takes once.
        ("average", ("top",), -3, 9),
        # Each worker's second gradient has a round of its own.
        ("clip", ("top",), -4, 8),
    ],
)
def test_a_waiting_worker_lets_its_peer_load_alone(
    address, name, call, loaded, row, top
):
    """All weights start at 0, and each of three steps subtracts 1."""

    def work(cluster, rank):
        model = Model()
        for parameter in model.parameters():
            nn.init.zeros_(parameter)
        tens = {key: model.state_dict()[key] + 10 for key in loaded}
        plain = torch.optim.SGD(model.parameters(), lr=1)
        with remote.distribute(
            model,
            plain,
            cluster,
            name=name,
            sync=paramo.BSP(),
            workers=2,
        ) as optimizer:
            for step in range(3):
                if step == 1 and rank == 0:
                    model.load_state_dict(tens, strict=False)
                optimizer.zero_grad()
                (model.rows(torch.tensor(1)) + model.top).sum().backward()
                if call == "average":
                    optimizer.average_gradients()
                else:
                    optimizer.clip_grad_norm_(1000)
                optimizer.step()
            rows, dense = weights(model)
            return rows[1].unique().tolist(), dense.unique().tolist()

    with pytest.warns(remote.DifferenceWarning, match="only 1 of 2 workers"):
        assert run_workers(address, 2, work) == [([row], [top])] * 2
