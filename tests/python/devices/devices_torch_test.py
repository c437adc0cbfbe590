"""Every placement on a device, against plain PyTorch on the CPU."""

import copy
import functools
import io
import signal
import threading
import warnings

import pytest

torch = pytest.importorskip("torch")

from counting_device import DEVICE, Counts, counting, needs_counts  # noqa: E402
from support.replicas import (  # noqa: E402
    WAIT,
    Net,
    assert_matches,
    await_size,
    batch_of,
    in_threads,
    reference,
    train,
    wrap,
)
from torch import nn  # noqa: E402

import paramo  # noqa: E402
import paramo.torch as remote  # noqa: E402

JOINS = {
    "servers": functools.partial(remote.distribute, sync=paramo.BSP()),
    "hybrid": functools.partial(remote.distribute, dense="allreduce", lease=60),
    "replicate": functools.partial(remote.replicate, lease=60),
}
placements = pytest.mark.parametrize("join", JOINS.values(), ids=JOINS)
prefetching = pytest.mark.parametrize("prefetch", [False, True])


class MovingNet(Net):
    def forward(self, batch):
        return super().forward([x.to(self.mask.device) for x in batch])


def adagrad(model):
    return torch.optim.Adagrad(model.parameters(), 0.05, eps=1e-3)


def fit(model, optimizer, steps, prefetch=False, scaler=None):
    """With a scaler, it clips, and step 1 overflows."""
    batches = [(step, batch_of(step, 0)) for step in steps]
    for step, batch in optimizer.prefetch(batches) if prefetch else batches:
        optimizer.zero_grad()
        if scaler is None:
            model(batch).backward()
            optimizer.step()
            continue
        scaler.scale(model(batch) * (1e38 if step == 1 else 1)).backward()
        scaler.unscale_(optimizer)
        nn.utils.clip_grad_norm_(model.parameters(), 1.0)
        scaler.step(optimizer)
        scaler.update()
    return on_host(model)


def plain(steps, **options):
    model = Net()
    return fit(model, adagrad(model), range(steps), **options)


def on_host(model):
    return {k: x.to("cpu", copy=True) for k, x in model.state_dict().items()}


@placements
@prefetching
@pytest.mark.parametrize(
    "moves_first", [pytest.param(True, marks=pytest.mark.soak), False]
)
def test_training_matches_pytorch(cluster, name, join, prefetch, moves_first):
    model = MovingNet().to(DEVICE if moves_first else "cpu")
    with join(model, adagrad(model), cluster, name=name) as optimizer:
        fit(model, optimizer, range(2), prefetch)
        model.to(DEVICE)
        state = fit(model, optimizer, range(2, 6), prefetch)
        tensors = [*model.parameters(), *model.buffers()]
        tensors += [p.grad for p in model.parameters()]
        assert {x.device for x in tensors} == {DEVICE}
    assert_matches([state], plain(6))


@placements
@prefetching
def test_grad_scaler_skips_an_overflow(cluster, name, join, prefetch):
    model, scaler = MovingNet().to(DEVICE), torch.amp.GradScaler(DEVICE.type)
    with join(model, adagrad(model), cluster, name=name, scaler=scaler) as ours:
        state = fit(model, ours, range(5), prefetch, scaler)
    assert scaler.get_scale() == 2**15
    assert_matches([state], plain(5, scaler=torch.amp.GradScaler("cpu")))


@placements
def test_a_checkpoint_file_continues_the_training(cluster, name, join):
    model, file = MovingNet().to(DEVICE), io.BytesIO()
    with join(model, adagrad(model), cluster, name=name) as optimizer:
        fit(model, optimizer, range(3))
        torch.save((model.state_dict(), optimizer.state_dict()), file)
    file.seek(0)
    weights, moments = torch.load(file, map_location=DEVICE)
    model = MovingNet(seed=1).to(DEVICE)
    with join(model, adagrad(model), cluster, name=f"{name}b") as optimizer:
        model.load_state_dict(weights)
        optimizer.load_state_dict(moments)
        assert_matches([fit(model, optimizer, range(3, 5))], plain(5))


@placements
def test_a_run_resumes_and_serves_on_the_device(cluster, name, join):
    options = {"name": name, "existing": "resume", "checkpoint_steps": 50}
    for seed, steps in enumerate([range(3), range(3, 5)]):
        model = MovingNet(seed).to(DEVICE)
        with join(model, adagrad(model), cluster, **options) as optimizer:
            fit(model, optimizer, steps)
        remote.continue_run(name, cluster)
    served, expected = MovingNet(seed=2).to(DEVICE), Net().eval()
    expected.load_state_dict(plain(5))
    with remote.attach(served, name, cluster) as attached:
        attached.refresh()
        loss = served(batch_of(9, 0))
    assert loss.device == DEVICE
    assert loss.item() == pytest.approx(expected(batch_of(9, 0)).item(), 1e-4)


def tower(layers=1):
    modules = [nn.EmbeddingBag(20, 4)]
    for _ in range(layers):
        modules += [nn.Linear(4, 4), nn.BatchNorm1d(4), nn.Tanh()]
        modules[-2].register_buffer("constant", torch.zeros(3))
    return nn.Sequential(*modules)


def keys(count, device=DEVICE):
    random = torch.Generator().manual_seed(0)
    ids = torch.randint(20, (count, 6, 2), generator=random, device="cpu")
    return [batch.to(device) for batch in ids]


def fit_tower(model, optimizer, batches):
    for batch in batches:
        optimizer.zero_grad()
        model(batch).exp().mean().backward()
        optimizer.step()


def sgd(model):
    return torch.optim.SGD(model.parameters(), 0.1)


@prefetching
@pytest.mark.parametrize("dense", ["servers", "allreduce"])
def test_a_meta_model_moves_to_the_device(cluster, name, dense, prefetch):
    torch.manual_seed(0)
    with remote.building(min_bytes=0):
        model = tower()
    with torch.device("meta"):
        served = tower()
    expected, options = tower(), {"name": name, "dense": dense}
    with remote.distribute(model, sgd(model), cluster, **options) as ours:
        expected.load_state_dict(on_host(model.to(DEVICE)))
        fit_tower(model, ours, ours.prefetch(keys(4)) if prefetch else keys(4))
        fit_tower(expected, sgd(expected), keys(4, "cpu"))
        assert_matches([on_host(model)], on_host(expected))
    with remote.attach(served, name, cluster):
        output = served.to(DEVICE)(*keys(1)).cpu()
    assert_matches([{"": output}], {"": expected.eval()(*keys(1, "cpu"))})


@placements
@prefetching
def test_the_device_may_be_the_default_one(cluster, name, join, prefetch):
    torch.manual_seed(0)
    expected = tower()
    with DEVICE:
        model = copy.deepcopy(expected).to(DEVICE)
        make = functools.partial(torch.optim.Adagrad, lr=0.1, eps=0.1)
        with join(model, make(model.parameters()), cluster, name=name) as ours:
            for _ in range(2):
                batches = ours.prefetch(keys(3)) if prefetch else keys(3)
                fit_tower(model, ours, batches)
                model.load_state_dict(state := on_host(model))
                ours.load_state_dict(ours.state_dict())
    fit_tower(expected, make(expected.parameters()), keys(3, "cpu") * 2)
    assert_matches([state], on_host(expected))


def test_weights_that_the_program_changes_are_uploaded(cluster, name):
    model, expected = MovingNet().to(DEVICE), Net()
    with remote.distribute(model, adagrad(model), cluster, name=name) as ours:
        for own, optimizer in ((model, ours), (expected, adagrad(expected))):
            for step in range(4):
                own.hidden.weight.data.clamp_(-0.3, 0.3)
                fit(own, optimizer, [step])
        assert_matches([on_host(model)], on_host(expected))


@pytest.mark.parametrize(
    "options", [{"compress": "powersgd:1"}, {"local_steps": 2}], ids=str
)
def test_replicate_options_give_the_cpu_results(address, name, options):
    def work(device, cluster, member):
        model = MovingNet(seed=member)
        own = {"name": name + device.type, "workers": 2, "rank": member}
        optimizer, scheduler = wrap(model, cluster, False, **own, **options)
        with optimizer:
            train(model.to(device), optimizer, scheduler, member, 4)
        return on_host(model)

    states, expected = (
        in_threads(address, 2, functools.partial(work, device))
        for device in (DEVICE, torch.device("cpu"))
    )
    assert_matches(states, expected[0])


@pytest.mark.parametrize("hybrid", [False, True])
def test_workers_without_nccl_use_the_ring(
    address, name, hybrid, monkeypatch, capsys
):
    """NCCL lacks its module or a driver here, or both ranks have one GPU."""
    monkeypatch.setattr(
        "paramo.torch.allreduce.buckets._NCCL_DEVICE_TYPE", DEVICE.type
    )

    def work(cluster, member):
        model = MovingNet(seed=member).to(DEVICE)
        own = {"name": name, "workers": 2, "rank": member, "bucket_bytes": 40}
        optimizer, scheduler = wrap(model, cluster, hybrid, **own)
        with optimizer:
            train(model, optimizer, scheduler, member, 3)
            return on_host(model)

    states = in_threads(address, 2, work)
    assert_matches(states, reference(hybrid, [(0, 1)] * 3))
    assert "over the CPU ring" in capsys.readouterr().err


def test_a_late_error_of_nccl_repeats_the_round_over_the_ring(
    address, name, monkeypatch, capsys
):
    class Failing:
        """The emulator cannot reach this device's memory. Like a transport
        that NCCL opens on demand, this fails in one rank's second bucket."""

        def __init__(self, group, *_, **__):
            self.rank = group.rank

        def all_reduce(self, array, _):
            array.fill_(float("nan"))
            calls[self.rank] += 1
            if self.rank == 1 and calls[1] == 2:
                raise paramo.ParamoError("unhandled system error")

    calls = [0, 0]
    monkeypatch.setattr("paramo.nccl_link.Nccl", Failing)
    monkeypatch.setattr(
        "paramo.torch.allreduce.buckets._NCCL_DEVICE_TYPE", DEVICE.type
    )

    def work(cluster, member):
        model = MovingNet(seed=member).to(DEVICE)
        own = {"name": name, "workers": 2, "rank": member, "bucket_bytes": 40}
        optimizer, scheduler = wrap(model, cluster, True, **own)
        with optimizer:
            train(model, optimizer, scheduler, member, 2)
            return on_host(model)

    assert_matches(in_threads(address, 2, work), reference(True, [(0, 1)] * 2))
    assert calls[1] == 2
    assert "unhandled system error" in capsys.readouterr().err


@pytest.mark.parametrize("joiner", [DEVICE, "cpu"], ids=str)
def test_a_run_survives_a_joiner_without_nccl(
    address, name, joiner, monkeypatch
):
    monkeypatch.setattr(
        "paramo.torch.allreduce.buckets._NCCL_DEVICE_TYPE", DEVICE.type
    )
    has_begun = threading.Event()

    def work(cluster, member):
        assert member == 0 or has_begun.wait(WAIT)
        model, own = MovingNet(seed=member), {"name": name, "max_workers": 2}
        optimizer, scheduler = wrap(model, cluster, False, **own)
        with optimizer:
            model.to(joiner if member else DEVICE)
            if member == 0:
                train(model, optimizer, scheduler, member, 2)
                has_begun.set()
                await_size(optimizer, 2)
            train(model, optimizer, scheduler, member, 4)
        return on_host(model)

    with warnings.catch_warnings():
        # A GPU rounds otherwise than the CPU.
        warnings.filterwarnings("ignore", "the workers' parameters differ")
        states = in_threads(address, 2, work)
    for state in states:
        assert_matches([state], reference(False, [(0,)] * 2 + [(0, 1)] * 2))


def test_ctrl_c_ends_a_backward_pass_that_waits_for_a_peer(cluster, name):
    in_pass, is_over = threading.Event(), threading.Event()
    options, gave_up = {"name": name, "workers": 2}, []

    def stall():
        with paramo.connect(cluster.address) as own:
            optimizer, _ = wrap(MovingNet().to(DEVICE), own, False, **options)
            in_pass.wait(WAIT)
            signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
            gave_up.append(not is_over.wait(60))
            optimizer.leave()

    peer, model = threading.Thread(target=stall), MovingNet().to(DEVICE)
    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    peer.start()
    model.words.weight.register_hook(lambda _: in_pass.set())
    optimizer, _ = wrap(model, cluster, False, **options)
    with pytest.raises(KeyboardInterrupt), optimizer:
        model(batch_of(0, 0)).backward()
    is_over.set()
    peer.join()
    signal.signal(signal.SIGINT, previous)
    assert gave_up == [False]
    assert torch._C._is_multithreading_enabled()


def count_steps(address, name, join, layers, workers, loops):
    """Returns the `Counts` of all workers in each loop, after a warm-up."""
    together = threading.Barrier(workers, timeout=WAIT)

    def count(loop, model, optimizer, batches):
        loop(model, optimizer, batches[:2])
        together.wait()
        with counting() as counts:
            together.wait()
            loop(model, optimizer, batches)
            together.wait()
        together.wait()
        return counts

    def work(cluster, _):
        model, batches = tower(layers).to(DEVICE), keys(3)
        options = dict(workers=workers, checkpoint_steps=None, timeout=WAIT)
        with join(model, sgd(model), cluster, name=name, **options) as ours:
            if isinstance(ours, remote.DistributedOptimizer):
                ours.broadcast(model)
            # After the steps 1, 2, 4 and so on, a run compares each tensor.
            fit_tower(model, ours, batches * 11)
            return {x.__name__: count(x, model, ours, batches) for x in loops}

    return in_threads(address, workers, work)[0]


def prefetched(model, optimizer, batches):
    fit_tower(model, optimizer, optimizer.prefetch(batches))


def stale(model, optimizer, batches):
    fit_tower(model, optimizer, optimizer.prefetch(batches, staleness=1))


def scaled(model, optimizer, batches):
    scaler = torch.amp.GradScaler(DEVICE.type)
    for batch in batches:
        optimizer.zero_grad()
        scaler.scale(model(batch).exp().mean()).backward()
        if hasattr(optimizer, "average_gradients"):
            optimizer.average_gradients()
        scaler.step(optimizer)
        scaler.update()


@needs_counts
@placements
@pytest.mark.filterwarnings("ignore:pass the GradScaler")
@pytest.mark.parametrize(
    ("workers", "loops"),
    [(1, [fit_tower, stale]), (2, [fit_tower, prefetched, scaled])],
)
def test_counts_do_not_grow_with_layers(address, name, join, workers, loops):
    few, many = (
        count_steps(address, f"{name}-{layers}", join, layers, workers, loops)
        for layers in (1, 2)
    )
    assert few == many
    assert Counts() not in few.values()


@needs_counts
def test_dense_layers_travel_in_one_buffer_each_way(cluster, name):
    model = nn.Sequential(*(nn.Linear(3, 3) for _ in range(8))).to(DEVICE)
    batches = [torch.ones(2, 3, device=DEVICE)]
    with remote.distribute(model, sgd(model), cluster, name=name) as optimizer:
        with counting() as counts:
            fit_tower(model, optimizer, batches)
    # The second download says which weights the program has changed.
    assert counts == Counts(uploads=1, downloads=2, waits=2)
