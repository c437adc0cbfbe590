"""`replicate` and the hybrid, in the loops that people write."""

from __future__ import annotations

import contextlib
import copy
import threading

import pytest
from support import young_cluster
from support.local_cluster import PatientCluster
from support.waiting import wait_until

torch = pytest.importorskip("torch")

from support.replicas import (  # noqa: E402
    WAIT,
    Net,
    assert_matches,
    await_size,
    batch_of,
    die,
    in_threads,
    member_of,
    reference,
    train,
    wrap,
)
from torch import nn  # noqa: E402
from torch.utils.checkpoint import checkpoint  # noqa: E402

import paramo  # noqa: E402
from paramo.torch import DifferenceWarning, attach, replicate  # noqa: E402
from paramo.torch.step.steps import PendingStep  # noqa: E402

torch.set_num_threads(1)
both = pytest.mark.parametrize("hybrid", [False, True])
PAIR = (0, 1)
young_clusters, address, cluster = young_cluster.FIXTURES


@pytest.fixture(autouse=True)
def seed():
    """For the models that tests build before they start their threads."""
    torch.manual_seed(0)


@pytest.fixture
def pair(address, name):
    """Runs `loop(model, optimizer, scheduler, member)` on two members."""

    def run(hybrid, loop, options=lambda member: {}, **shared):
        def work(cluster, member):
            model = Net(seed=member)
            settings = {"workers": 2, "rank": member, "bucket_bytes": 32}
            settings |= {"name": name, "lease": 60, **shared, **options(member)}
            optimizer, scheduler = wrap(model, cluster, hybrid, **settings)
            with optimizer:
                loop(model, optimizer, scheduler, member)
            return model.state_dict()

        return in_threads(address, 2, work)

    return run


@pytest.fixture
def plain(address, name):
    """Runs `loop(model, optimizer, member)` on copies of any model."""

    def run(model, make, loop, count=2, **options):
        models = [copy.deepcopy(model) for _ in range(count)]

        def work(cluster, member):
            own = models[member]
            settings = {
                "workers": count,
                "rank": member,
                "lease": 60,
                **options,
            }
            with replicate(own, make(own), cluster, name=name, **settings) as x:
                loop(own, x, member)
            return own.state_dict()

        return in_threads(address, count, work)

    return run


def sgd(model):
    return torch.optim.SGD(model.parameters(), lr=0.1)


def inputs(step, member, width=3):
    return batch_of(step, 0)[1][:, :width] + member


def backward(model, optimizer, member, scale=lambda loss: loss):
    batch = batch_of(optimizer.steps, member)
    optimizer.weigh(len(batch[0]))
    scale(model(batch)).backward()


@both
def test_clipping_sees_the_mean_gradient(pair, hybrid):
    def loop(model, optimizer, scheduler, member):
        for step in range(5):
            backward(model, optimizer, member)
            if hybrid:
                optimizer.average_gradients()
            nn.utils.clip_grad_norm_(model.parameters(), 0.3)
            optimizer.step()
            optimizer.zero_grad(set_to_none=step == 2)
            scheduler.step()

    assert_matches(pair(hybrid, loop), reference(hybrid, [PAIR] * 5, clip=0.3))


@pytest.mark.parametrize("set_to_none", [True, False])
@pytest.mark.parametrize("assigners", [(), (0,), PAIR])
def test_assigned_gradients_are_averaged(plain, assigners, set_to_none):
    def loop(model, optimizer, member):
        for step in range(3):
            optimizer.zero_grad(set_to_none)
            loss = model(inputs(step, member)).sin().mean()
            is_uneven = len(assigners) == 1
            with optimizer.no_sync() if is_uneven else contextlib.nullcontext():
                loss.backward(inputs=model.weight, retain_graph=True)
            model.weight.grad = model.weight.grad.clone()
            if member in assigners:
                [model.bias.grad] = torch.autograd.grad(loss, model.bias)
            if step == 2:
                optimizer.clip_grad_norm_(0.1)
            optimizer.step()
        rounds = member_of(optimizer).buckets.deliveries
        assert rounds == (6 if assigners == PAIR else 3)

    found = plain(model := nn.Linear(3, 2), sgd, loop)
    for step in range(3):
        model.zero_grad()
        for member in PAIR:
            own = [model.weight, *[model.bias] * (member in assigners)]
            (model(inputs(step, member)).sin().mean() / 2).backward(inputs=own)
        if step == 2:
            nn.utils.clip_grad_norm_(model.parameters(), 0.1)
        sgd(model).step()
    torch.testing.assert_close(found, [model.state_dict()] * 2)


@pytest.mark.filterwarnings("ignore:the workers that were ahead")
@pytest.mark.parametrize("steps", [1, 2])
def test_a_gradient_that_one_worker_assigns_late_is_refused(plain, steps):
    def loop(model, optimizer, member):
        for step in range(steps):
            model(inputs(step, member)).sum().backward(inputs=model.weight)
            if member:
                model.bias.grad = torch.ones(2)
            optimizer.step()

    with pytest.raises(paramo.InvalidArgument, match="only some assign"):
        plain(nn.Linear(3, 2), sgd, loop)


def second_order_loop(model, optimizer, member):
    for step in range(2):
        optimizer.zero_grad()
        model(inputs(step, 0)).sin().mean().backward(create_graph=True)
        [curvature] = torch.autograd.grad(model.bias.grad.sum(), model.bias)
        model.bias.grad = model.bias.grad / (1 + curvature.abs())
        optimizer.step()


@pytest.mark.filterwarnings("ignore:Using backward.. with create_graph")
@pytest.mark.parametrize("count", [1, 2])
def test_a_workers_own_grad_can_be_differentiated(plain, count):
    local = {"local_steps": 1, "outer": lambda x: torch.optim.SGD(x, lr=1)}
    model, options = nn.Linear(3, 2), local if count > 1 else {}
    found = plain(model, sgd, second_order_loop, count, **options)
    second_order_loop(model, sgd(model), 0)
    torch.testing.assert_close(found, [model.state_dict()] * count)


@pytest.mark.filterwarnings("ignore:Using backward.. with create_graph")
@pytest.mark.parametrize("dense", ["servers", "allreduce"])
def test_a_mean_grad_cannot_be_differentiated(address, name, dense):
    def work(cluster, member):
        model = nn.Sequential(nn.Embedding(2, 2), head := nn.Linear(2, 1))
        options = dict(name=name, dense=dense, workers=2, sync=paramo.BSP())
        with paramo.torch.distribute(
            model, sgd(model), cluster, **options
        ) as optimizer:
            model(torch.tensor([member])).sin().backward(create_graph=True)
            optimizer.average_gradients()
            with pytest.raises(paramo.InvalidArgument, match="workers' mean"):
                torch.autograd.grad(head.bias.grad, head.bias)
            optimizer.step()

    in_threads(address, 2, work)


def test_a_checkpoint_that_one_worker_loads_late_gives_a_warning(pair):
    def loop(model, optimizer, scheduler, member):
        if member == 1:
            model.load_state_dict(Net(seed=7).state_dict())
        train(model, optimizer, scheduler, member, 1)

    with pytest.warns(DifferenceWarning, match="parameters differ"):
        pair(False, loop)


def test_buffers_are_averaged_over_those_that_change_them(plain):
    def loop(model, optimizer, member):
        metric = torch.tensor([member or float("nan"), 1.0])
        assert optimizer.mean(metric, 2 * member).tolist() == pytest.approx(
            [5 / 3, 1]
        )
        model.mask[0] = 0.1  # on all
        model.ema.add_(member)  # on ranks 1 and 2
        model.queue.add_(member)
        model.own.add_(member)
        model(inputs(0, member)).sum().backward()
        optimizer.step()

    model = nn.Linear(3, 1)
    model.register_buffer("mask", torch.tensor([0, -float("inf")]))
    for buffer in ("ema", "queue", "own"):
        model.register_buffer(buffer, torch.zeros(()))
    kinds = {"queue": "constant", "own": "local"}
    states = plain(model, sgd, loop, count=3, kinds=kinds)
    assert [state.pop("own") for state in states] == [0, 1, 2]
    assert_matches(states)
    assert states[0]["mask"].equal(torch.tensor([0.1, -float("inf")]))
    assert (states[0]["ema"], states[0]["queue"]) == (1.5, 1)


def test_hybrid_warns_of_examples_that_come_too_late(pair):
    def loop(model, optimizer, scheduler, member):
        model(batch_of(0, member)).backward()
        optimizer.step(examples=4 + member)

    with pytest.warns(DifferenceWarning, match="weigh"):
        pair(True, loop)


@both
def test_all_skip_a_step_that_overflows_on_one(pair, hybrid):
    scalers = [torch.amp.GradScaler("cpu", init_scale=64) for _ in PAIR]

    def loop(model, optimizer, scheduler, member):
        scaler, saved = (
            scalers[member],
            copy.deepcopy(dict(model.named_buffers())),
        )
        for step in range(-1, 3):
            optimizer.zero_grad()
            batch = batch_of(max(step, 0), member)
            optimizer.weigh(len(batch[0]))
            loss = model(batch)
            if step < 0 and member == 1:  # only the table overflows
                loss = loss + model.words(batch[0]).sum() * float("inf")
            scaler.scale(loss).backward()
            if step == 1:
                scaler.unscale_(optimizer)
            scaler.step(optimizer)
            scaler.update()
            if step < 0:
                for name, buffer in model.named_buffers():
                    buffer.copy_(saved[name])
            else:
                scheduler.step()

    states = pair(hybrid, loop, lambda member: {"scaler": scalers[member]})
    assert [scaler.get_scale() for scaler in scalers] == [32, 32]
    assert_matches(states, reference(hybrid, [PAIR] * 3))


@both
def test_uneven_loaders_end_each_epoch_with_one_state(pair, hybrid):
    lengths = [(2, 4), (3, 1)]

    def loop(model, optimizer, scheduler, member):
        while optimizer.epoch < 2:
            for _ in optimizer.batches(range(lengths[optimizer.epoch][member])):
                train(model, optimizer, scheduler, member, optimizer.steps + 1)
            assert optimizer.steps == scheduler.last_epoch
        train(model, optimizer, scheduler, member, 7 + member)

    steps = [PAIR, PAIR, [1], [1], PAIR, [0], [0], [1]]
    assert_matches(pair(hybrid, loop), reference(hybrid, steps))


@pytest.mark.parametrize("staleness", [0, 1])
def test_hybrid_prefetches(pair, staleness, monkeypatch):
    def hold_response(pending, acknowledge=PendingStep.acknowledge):
        # The worker without a batch must end its step before the response.
        wait_until(lambda: all(job.step > pending.clock for job in jobs))
        return acknowledge(pending)

    jobs = []
    monkeypatch.setattr(PendingStep, "acknowledge", hold_response)

    def loop(model, optimizer, scheduler, member):
        jobs.append(member_of(optimizer).job.job)
        loader = [batch_of(step, member) for step in range(4 + member)]
        ahead = optimizer.prefetch(loader, staleness=staleness)
        for batch in optimizer.batches(ahead):
            optimizer.zero_grad()
            optimizer.weigh(len(batch[0]))
            model(batch).backward()
            optimizer.step()
            scheduler.step()

    exact = None if staleness else reference(True, [PAIR] * 4 + [[1]])
    assert_matches(pair(True, loop), exact)


def test_hybrid_workers_may_edit_their_tables(pair):
    def loop(model, optimizer, scheduler, member):
        for step in range(2):
            train(model, optimizer, scheduler, member, step + 1)
            model.words.weight.data.clamp_(-0.1, 0.1)
        optimizer.load_state_dict(optimizer.state_dict())

    states = pair(True, loop)
    assert_matches(states)
    assert states[0]["words.weight"].abs().max() == pytest.approx(0.1)


@both
def test_one_member_evaluates_while_the_other_waits(pair, hybrid):
    def loop(model, optimizer, scheduler, member):
        train(model, optimizer, scheduler, member, 2)
        if member == 1:
            with torch.no_grad():
                model.eval()(batch_of(9, 9))
            model.train().calls -= 1
        train(model, optimizer, scheduler, member, 4)

    assert_matches(pair(hybrid, loop), reference(hybrid, [PAIR] * 4))


class Branches(nn.Module):
    """Has tied, frozen and unused parameters, and one branch per member."""

    def __init__(self):
        super().__init__()
        self.layers = nn.ModuleList(nn.Linear(3, 3) for _ in range(6))
        self.layers[1].weight = self.layers[0].weight
        self.layers[2].requires_grad_(False)

    def forward(self, x, member):
        for index in (0, 1, 2, 3 + member):
            x = self.layers[index](x).tanh()
        return x.square().mean()


@pytest.mark.parametrize("no_sync", [False, True])
def test_accumulation_with_tied_frozen_and_unused_parameters(plain, no_sync):
    def make(model):
        trained = [p for p in model.parameters() if p.requires_grad]
        return torch.optim.AdamW(trained, lr=0.01, eps=1e-3, weight_decay=1)

    def loop(model, optimizer, *members):
        for step in range(4):
            if step == 2:
                thawed = model.layers[2].requires_grad_().parameters()
                optimizer.add_param_group({"params": list(thawed)})
            optimizer.zero_grad()
            for part in range(3):
                waits = no_sync and part < 2 and len(members) == 1
                with optimizer.no_sync() if waits else contextlib.nullcontext():
                    x = [model(inputs(3 * step + part, i), i) for i in members]
                    torch.stack(x).mean().backward()
            assert model.layers[5].weight.grad is None
            optimizer.step()

    model = Branches()
    states = plain(model, make, loop, bucket_bytes=1)
    loop(model, make(model), *PAIR)
    assert_matches(states, model.state_dict())


def test_different_numbers_of_backward_passes_are_an_error(plain):
    def loop(model, optimizer, member):
        with pytest.raises(paramo.InvalidArgument, match="no_sync"):
            for _ in range(2):
                for _ in range(1 + member):
                    model(inputs(0, 0)).sum().backward()
                optimizer.step()

    plain(nn.Linear(3, 1), sgd, loop)


def test_reentrant_checkpoints_of_a_shared_layer(plain):
    def loop(model, optimizer, *members):
        for step in range(2):
            optimizer.zero_grad()
            x = model[0](torch.cat([inputs(step, i) for i in members]))
            for _ in range(2):
                x = checkpoint(model[1], x, use_reentrant=True)
            model[2](x).square().mean().backward()
            optimizer.step()

    model = nn.Sequential(*(nn.Linear(3, 3) for _ in range(3)))
    states = plain(model, sgd, loop, bucket_bytes=1)
    loop(model, sgd(model), *PAIR)
    assert_matches(states, model.state_dict())


def test_buckets_are_compared_only_in_the_first_step_of_a_layout(plain):
    model = nn.Sequential(*(nn.Linear(80, 80, bias=False) for _ in range(4)))

    def loop(model, optimizer, member):
        group, controls = member_of(optimizer).group, []
        for buckets in (4, 4, 2, 2):
            model[: 4 - buckets].requires_grad_(False)
            before = group.bytes_sent
            optimizer.zero_grad()
            model(torch.full((80,), 1.0 + member)).sum().backward()
            controls.append(group.bytes_sent - before - buckets * 80 * 80 * 4)
            optimizer.step()
        # A call's description takes 40 bytes.
        assert [x - controls[1] for x in controls] == [4 * 40, 0, 2 * 40, 0]

    assert_matches(plain(model, sgd, loop, bucket_bytes=1))


def test_a_round_that_an_error_has_left_unfinished_is_repeated(plain):
    model = nn.Linear(80, 80)

    def loop(model, optimizer, member):
        buckets = member_of(optimizer).buckets
        for step in range(3):
            optimizer.zero_grad()
            if (step, member) == (1, 1):
                buckets.reduce = lambda *_: 1 / 0
                with pytest.raises(ZeroDivisionError):
                    model(torch.ones(80)).sum().backward()
                del buckets.reduce
                optimizer.zero_grad()
            model(torch.full((80,), 1.0 + member)).sum().backward()
            assert model.weight.grad.eq(1.5).all()
            optimizer.step()

    assert_matches(plain(model, sgd, loop))


def test_a_backward_pass_that_fails_can_be_repeated(pair):
    def loop(model, optimizer, scheduler, member):
        if member == 1:
            hook = model.hidden.weight.register_hook(lambda _: 1 / 0)
            before = copy.deepcopy(model.state_dict())
            with pytest.raises(ZeroDivisionError):
                backward(model, optimizer, member)
            hook.remove()
            model.load_state_dict(before)
        train(model, optimizer, scheduler, member, 2)

    assert_matches(pair(False, loop), reference(False, [PAIR] * 2))


@pytest.mark.parametrize(
    "model, make, data, tolerance",
    [
        (nn.Linear(3, 2).bfloat16(), sgd, lambda x: x.bfloat16(), 0.05),
        (nn.Linear(3, 2).double(), sgd, lambda x: x.double(), 1e-6),
        (
            nn.Conv2d(3, 2, 2).to(memory_format=torch.channels_last),
            sgd,
            lambda x: x.T.reshape(1, 3, 2, 2),
            1e-5,
        ),
        (
            nn.Embedding(9, 2, sparse=True),
            lambda model: torch.optim.SparseAdam(model.parameters(), 0.1),
            lambda x: (2 * x[:, 0]).long() % 9,
            1e-4,
        ),
        (
            nn.Linear(3, 2).double(),
            lambda model: torch.optim.LBFGS(
                model.parameters(), max_iter=2, line_search_fn="strong_wolfe"
            ),
            lambda x: x.double(),
            1e-6,
        ),
    ],
    ids=["bfloat16", "float64", "channels_last", "SparseAdam", "LBFGS"],
)
def test_other_types_and_optimizers(plain, model, make, data, tolerance):
    def loop(model, optimizer, *members):
        def closure():
            optimizer.zero_grad()
            x = torch.cat([data(inputs(0, i)) for i in members])
            loss = (model(x) - 1).square().mean()
            loss.backward()
            return loss

        for _ in range(2):
            optimizer.step(closure)

    random = torch.Generator().manual_seed(0)
    for parameter in model.parameters():
        parameter.data.uniform_(-0.5, 0.5, generator=random)
    states = plain(model, make, loop)
    loop(model, make(model), *PAIR)
    assert_matches(states)
    torch.testing.assert_close(
        states[0], model.state_dict(), rtol=0, atol=tolerance
    )


@pytest.mark.parametrize("shares", [False, True])
def test_reduce_on_plateau_keeps_one_rate(plain, shares):
    rates = {}

    def loop(model, optimizer, member):
        kind = torch.optim.lr_scheduler.ReduceLROnPlateau
        scheduler = kind(optimizer, factor=0.5, patience=0)
        for step in range(4):
            optimizer.zero_grad()
            model(inputs(step, member)).sum().backward()
            rates[member] = optimizer.param_groups[0]["lr"]
            optimizer.step()
            metric = 9 + step * (2 - 3 * member)  # improves only on rank 1
            scheduler.step(optimizer.mean(metric) if shares else metric)

    warns = pytest.warns(DifferenceWarning, match=r"optimizer\.mean")
    with contextlib.nullcontext() if shares else warns:
        assert_matches(plain(nn.Linear(3, 1), sgd, loop))
    assert rates == {0: 0.025, 1: 0.025}


@pytest.mark.parametrize("method", ["f16", "bf16", "powersgd:1"])
def test_compression_reaches_the_optimum(plain, method):
    target = torch.outer(torch.linspace(-1, 1, 16), torch.linspace(1, 2, 16))

    def loop(model, optimizer, member):
        for _ in range(30):
            optimizer.zero_grad()
            (model.weight - target * 2 * member).square().sum().backward()
            optimizer.step()

    model = nn.Linear(16, 16, bias=False)
    nn.init.zeros_(model.weight)
    states = plain(model, sgd, loop, compress=method)
    assert_matches(states)
    torch.testing.assert_close(states[0]["weight"], target, rtol=0, atol=0.05)


def test_local_steps_match_diloco(plain):
    def make(model):
        return torch.optim.Adam(model.parameters(), 0.05)

    def step(model, optimizer, number, member):
        optimizer.zero_grad()
        model(inputs(number, member)).square().mean().backward()
        optimizer.step()

    def loop(model, optimizer, member):
        for number in range(8):
            step(model, optimizer, number, member)

    model = nn.Linear(3, 2)
    states = plain(model, make, loop, local_steps=3)
    outer = torch.optim.SGD(model.parameters(), 0.7, 0.9, nesterov=True)
    copies = [copy.deepcopy(model) for _ in PAIR]
    inner = list(map(make, copies))
    for period in (range(3), range(3, 6), range(6, 8)):  # close() ends the last
        for member, local in enumerate(copies):
            local.load_state_dict(model.state_dict())
            for number in period:
                step(local, inner[member], number, member)
        for name, parameter in model.named_parameters():
            ends = torch.stack([x.get_parameter(name) for x in copies])
            parameter.grad = (parameter - ends.mean(0)).detach()
        outer.step()
    assert_matches(states, model.state_dict())


@pytest.mark.parametrize("local_steps", [None, 2])
def test_a_joiner_continues_in_the_middle_of_an_epoch(
    address, name, local_steps
):
    running = threading.Event()

    def work(cluster, member):
        model, seen = Net(seed=member), []
        assert member == 0 or running.wait(WAIT)
        options = {"max_workers": 2, "local_steps": local_steps, "lease": 60}
        optimizer, scheduler = wrap(model, cluster, False, name=name, **options)
        with optimizer:
            while optimizer.epoch < 2:
                for batch in optimizer.batches(range(4)):
                    if optimizer.steps == 6 and member == 0:
                        running.set()
                        await_size(optimizer, 2)
                    seen.append((optimizer.epoch, batch))
                    train(
                        model, optimizer, scheduler, member, optimizer.steps + 1
                    )
        return model.state_dict(), seen, optimizer.steps

    first, joiner = in_threads(address, 2, work)
    assert joiner[2] == first[2] == 8
    # With local steps, the joiner is admitted in the first step of a period.
    assert joiner[1] == [(1, 2), (1, 3)]
    exact = None if local_steps else reference(False, [[0]] * 6 + [PAIR] * 2)
    assert_matches([first[0], joiner[0]], exact)


def test_a_member_that_was_dropped_catches_up(address, name):
    """Member 1 returns with the state of an older step."""

    def work(cluster, member):
        model = Net(seed=member)
        options = {"workers": 2, "rank": member, "lease": 60}
        optimizer, scheduler = wrap(model, cluster, False, name=name, **options)
        with optimizer:
            train(model, optimizer, scheduler, member, 2)
            if member == 1:
                member_of(optimizer)._rounds._commits -= 2
                member_of(optimizer).replica.progress.steps -= 1
                model.out.bias.data += 1
                member_of(optimizer).group.abort()
            train(model, optimizer, scheduler, member, 4)
        return model.state_dict()

    expected = reference(False, [PAIR, PAIR, [0], PAIR])
    assert_matches(in_threads(address, 2, work), expected)


@both
def test_a_worker_leaves_and_is_replaced(address, name, hybrid):
    def work(cluster, member):
        options = {"name": name, "workers": 2, "rank": member, "lease": 60}
        if hybrid:
            options["existing"] = "reset"  # the replacement must not obey it
        model = Net(seed=member)
        optimizer, scheduler = wrap(model, cluster, hybrid, **options)
        train(model, optimizer, scheduler, member, 2)
        if member == 1:
            optimizer.leave()
            assert alone.wait(WAIT)
            with pytest.raises(paramo.InvalidArgument, match=r"hidden\.weight"):
                wrap(Net(width=5), cluster, hybrid, **options)
            model = Net(seed=9)
            optimizer, scheduler = wrap(model, cluster, hybrid, **options)
        else:
            train(model, optimizer, scheduler, member, 4)
            alone.set()
            await_size(optimizer, 2)
        with optimizer:
            train(model, optimizer, scheduler, member, 6)
        return model.state_dict()

    alone = threading.Event()
    expected = reference(hybrid, [PAIR] * 2 + [[0]] * 2 + [PAIR] * 2)
    assert_matches(in_threads(address, 2, work), expected)


@pytest.mark.parametrize("holder", PAIR)
def test_the_most_advanced_checkpoint_wins(address, name, holder):
    def work(cluster, member):
        model = Net(seed=0 if member == holder else 5)
        options = {
            "workers": 2,
            "rank": member,
            "steps": 100 * (member == holder),
        }
        with wrap(model, cluster, False, name=name, **options)[0] as optimizer:
            assert optimizer.steps == 100
            return model.state_dict()

    assert_matches(in_threads(address, 2, work), Net().state_dict())


def test_a_run_resumes_from_its_checkpoint(cluster, name):
    options = {"name": name, "checkpoint_steps": 2, "existing": "resume"}
    optimizer, scheduler = wrap(model := Net(), cluster, False, **options)
    train(model, optimizer, scheduler, 0, 6)
    die(optimizer)
    with pytest.raises(paramo.InvalidArgument, match="checkpoint of another"):
        wrap(Net(width=5), cluster, False, **options)
    optimizer, scheduler = wrap(model := Net(7), cluster, False, **options)
    with optimizer:
        assert optimizer.steps == 4
        train(model, optimizer, scheduler, 0, 7)
    assert_matches([model.state_dict()], reference(False, [[0]] * 7))


@both
def test_a_finished_run_refuses_workers(address, name, hybrid):
    running = threading.Event()

    def work(cluster, member):
        options = {"name": name, "lease": 60}
        options |= {"existing": "reset"} if hybrid else {"checkpoint_steps": 1}
        if member == 0:
            optimizer, scheduler = wrap(
                model := Net(), cluster, hybrid, **options
            )
            with optimizer:
                running.set()
                train(model, optimizer, scheduler, 0, 3)
        assert running.wait(WAIT)
        with pytest.raises(paramo.FailedPrecondition, match="finished") as info:
            wrap(Net(), cluster, hybrid, **options)  # member 1 may be a spare
        assert f"reset_run('{name}')" in info.value.hint
        refused.wait(WAIT)
        if member == 0:
            assert_matches([model.state_dict()], reference(hybrid, [[0]] * 3))
            paramo.torch.reset_run(name, cluster)
            with wrap(model := Net(), cluster, hybrid, **options)[0] as again:
                assert again.steps == 0
            assert_matches([model.state_dict()], Net().state_dict())

    refused = threading.Barrier(2)
    in_threads(address, 2, work)


@pytest.mark.parametrize("taker", ["outsider", "worker"])
def test_a_snapshot_resumes_and_serves_the_hybrid(
    address, name, tmp_path, taker
):
    taken, options = threading.Event(), {"name": "m", "workers": 2, "lease": 60}

    def work(cluster, member, resumes=False):
        if member == 2:
            assert started.wait(WAIT)
            try:
                return cluster.snapshot("s", tmp_path).warnings
            finally:
                taken.set()
        model = Net(seed=member + 5 * resumes)
        optimizer, scheduler = wrap(
            model, cluster, True, rank=member, **options
        )
        with optimizer:
            first = optimizer.steps
            train(model, optimizer, scheduler, member, first + 2)
            started.set()
            if taker == "worker" and member == 1 and not resumes:
                assert not cluster.snapshot("s", tmp_path).warnings
                taken.set()
            while optimizer.mean(taken.is_set()) < 1 and taker == "outsider":
                train(model, optimizer, scheduler, member, optimizer.steps + 1)
        return first, model.state_dict()

    started = threading.Event()
    with PatientCluster(shards=4) as local, paramo.connect(local) as cluster:
        results = in_threads(local.address, 2 + (taker == "outsider"), work)
        assert not any(results[2:])
        attach(served := Net(3), "m", cluster)
        assert_matches([served.state_dict(), results[0][1]])
        cluster.restore("s", tmp_path, overwrite=True)
        attach(served := Net(3), "m", snapshot=("s", tmp_path))
        resumed = in_threads(local.address, 2, lambda *x: work(*x, True))

    step = resumed[0][0]
    assert step >= 2
    assert served.norm.num_batches_tracked == step

    def undisturbed(cluster, member):
        model, own = Net(seed=member), options | {"name": name, "rank": member}
        optimizer, scheduler = wrap(model, cluster, True, **own)
        with optimizer:
            train(model, optimizer, scheduler, member, step)
            at_snapshot = copy.deepcopy(model.state_dict())
            train(model, optimizer, scheduler, member, step + 2)
        return at_snapshot, model.state_dict()

    at_snapshot, final = in_threads(address, 2, undisturbed)[0]
    assert_matches([served.state_dict()], at_snapshot)
    assert_matches([resumed[0][1], resumed[1][1]], final)


def test_a_hybrid_restart_refuses_tables_that_are_ahead(address, name):
    with paramo.connect(address) as cluster:
        options = {"name": name, "checkpoint_steps": 2}
        optimizer, scheduler = wrap(model := Net(), cluster, True, **options)
        train(model, optimizer, scheduler, 0, 4)
        die(optimizer)
        options["existing"] = "resume"
        problem = "resume at step 2, but the tables are at step 4"
        optimizer, scheduler = wrap(model := Net(), cluster, True, **options)
        with pytest.raises(paramo.FailedPrecondition, match=problem), optimizer:
            train(model, optimizer, scheduler, 0, 5)
        options["keep_tables"] = True
        optimizer, scheduler = wrap(model := Net(), cluster, True, **options)
        with pytest.warns(DifferenceWarning, match=problem), optimizer:
            assert optimizer.steps == 2
            train(model, optimizer, scheduler, 0, 3)
        with pytest.raises(paramo.InvalidArgument, match='dense="allreduce"'):
            paramo.torch.distribute(
                model := Net(),
                sgd(model),
                cluster,
                name=name,
                existing="resume",
            )


def test_a_hybrid_by_hand_that_hangs_names_distribute(address, name):
    with paramo.connect(address) as cluster, cluster.group(name, 1, lease=60):
        with pytest.raises(paramo.DeadlineExceeded, match='dense="allreduce"'):
            with cluster.job(name, workers=2) as job:
                job.barrier("never", deadline=0.05)


@pytest.mark.parametrize(
    "options, message",
    [
        ({"worker": 2}, "worker= is not an option"),
        ({"workers": 0}, "workers is 0"),
        ({"min_workers": 2}, "min_workers is 2"),
        ({"epoch": -1}, "epoch is -1"),
        ({"kinds": {"x": "local"}}, "pattern 'x' for local tensors"),
        ({"local_steps": 0}, "local_steps is 0"),
        ({"outer": sgd}, "needs local_steps"),
        ({"compress": "topk:0.1"}, "powersgd.*\n  tried: join run"),
        ({"state": [3]}, "lacks state_dict"),
        ({"optimizer": sgd(nn.Linear(1, 1))}, "the model lacks"),
    ],
)
def test_bad_arguments_are_named(cluster, name, options, message):
    model = nn.Linear(1, 1)
    options = {"optimizer": sgd(model), **options}
    with pytest.raises(paramo.InvalidArgument, match=message):
        replicate(model, cluster=cluster, name=name, **options)


def test_the_wrapped_optimizer_steps_only_after_close(cluster, name):
    model = nn.Linear(1, 1)
    with replicate(model, inner := sgd(model), cluster, name=name) as optimizer:
        with pytest.raises(paramo.InvalidArgument, match="was wrapped"):
            inner.step()
    with pytest.raises(paramo.FailedPrecondition, match="has left"):
        optimizer.step()
    before = model.bias.item()
    model.bias.sum().backward()
    inner.step()
    assert model.bias.item() == pytest.approx(before - 0.1, abs=1e-6)
