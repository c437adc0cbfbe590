"""All of a run's state reaches joiners and saves, with every placement."""

from __future__ import annotations

import copy
import sys
import threading
import warnings

import pytest
from support import young_cluster

torch = pytest.importorskip("torch")

from support.replicas import (  # noqa: E402
    WAIT,
    Net,
    assert_matches,
    await_save,
    await_size,
    batch_of,
    die,
    in_threads,
    member_of,
    step_and_save,
    train,
    wrap,
)
from torch import nn  # noqa: E402
from torch.optim.lr_scheduler import ExponentialLR, StepLR  # noqa: E402

import paramo  # noqa: E402
from paramo.torch import attach, distribute, replicate  # noqa: E402
from paramo.torch.open_runs import Reason  # noqa: E402

torch.set_num_threads(1)
placements = pytest.mark.parametrize("dense", ["servers", "allreduce", None])
young_clusters, address, cluster = young_cluster.FIXTURES


@pytest.fixture
def own(address):
    with paramo.connect(address, timeout=WAIT, deadline=WAIT) as cluster:
        yield cluster


def join(model, optimizer, cluster, dense, **options):
    """`dense` is None for `replicate`."""
    if dense != "servers":
        options |= {"timeout": WAIT, "lease": 60}
    if dense is None:
        return replicate(model, optimizer, cluster, **options)
    options.setdefault("existing", "resume")
    return distribute(model, optimizer, cluster, dense=dense, **options)


def seeded(model):
    random = torch.Generator().manual_seed(0)
    for parameter in model.parameters():
        parameter.data.normal_(0, 0.3, generator=random)
    return model


def kill(optimizer):
    """Leaves a run with dense layers on the servers without a save."""
    optimizer._paramo_run.end(Reason.LEAVE, RuntimeError("killed"))


def normalized():
    """Each batch moves the statistics half of the way to its own."""
    return seeded(nn.Sequential(nn.BatchNorm1d(2, momentum=0.5)))


def forward_scaled(model, optimizer, scaler, mean):
    """A batch whose first feature has this mean, which may be infinite."""
    batch = torch.tensor([[mean - 1, 0.0], [mean + 1, 2.0]])
    optimizer.zero_grad()
    scaler.scale(model(batch).square().mean()).backward()
    scaler.step(optimizer)
    scaler.update()


@pytest.mark.parametrize(
    ("dense", "local_steps"), [(None, None), ("allreduce", None), (None, 1)]
)
def test_statistics_are_those_of_the_workers_without_an_overflow(
    address, name, dense, local_steps
):
    inf = float("inf")

    def work(cluster, member):
        model, scaler = normalized(), torch.amp.GradScaler("cpu", 8)
        sgd, seen = torch.optim.SGD(model.parameters(), 0.1), []
        options = {"name": name, "workers": 2, "rank": member}
        options |= {"scaler": scaler, "local_steps": local_steps}
        with join(model, sgd, cluster, dense, **options) as optimizer:
            for means in [(2, 6), (8, inf), (inf, inf), (1, 5)]:
                forward_scaled(model, optimizer, scaler, means[member])
                seen.append(model[0].running_mean[0].item())
        # (0 + 4) / 2, then (2 + 8) / 2, no change, and (5 + 3) / 2.
        assert seen == [2, 5, 5, 4]
        return model.state_dict()

    assert_matches(in_threads(address, 2, work))


@placements
def test_a_save_has_the_last_finite_statistics(own, name, dense):
    model, scaler = normalized(), torch.amp.GradScaler("cpu", 8)
    sgd = torch.optim.SGD(model.parameters(), 0.1)
    options = {"name": name, "scaler": scaler, "checkpoint_steps": 100}
    with join(model, sgd, own, dense, **options) as optimizer:
        forward_scaled(model, optimizer, scaler, 4)
        model(torch.full((2, 2), float("inf")))  # the loop drops this batch
    served = normalized()
    attach(served, name, own)
    assert served[0].running_mean.tolist() == [2, 0.5]
    assert served[0].running_var.tolist() == [1.5, 1.5]


def test_gossip_takes_back_an_overflow():
    model, scaler = normalized(), torch.amp.GradScaler("cpu", 8)
    sgd = torch.optim.SGD(model.parameters(), 0.1)
    with paramo.torch.Gossip("overflow", model, sgd, 1):
        for mean in (4, float("inf"), 6, 6):
            forward_scaled(model, sgd, scaler, mean)
    # The batch after the overflow is lost with it.
    assert model[0].running_mean[0] == (2 + 6) / 2


def wide():
    return seeded(nn.Sequential(nn.Linear(12, 12), nn.Linear(12, 1)))


def train_wide(model, optimizer, members, end):
    while optimizer.steps < end:
        optimizer.zero_grad()
        for member in members:
            random = torch.Generator().manual_seed(9 * optimizer.steps + member)
            inputs = torch.randn(8, 12, generator=random)
            loss = (model(inputs) - inputs[:, :1]).tanh().square().mean()
            inner = model[0](inputs).square().mean()  # of full rank
            total = (loss + inner) / len(members)
            if member != members[-1]:
                with optimizer.no_sync():
                    total.backward()
            else:
                total.backward()
        step_and_save(optimizer)


def powersgd(cluster, name, **options):
    model = wide()
    sgd = torch.optim.SGD(model.parameters(), 0.1)
    options |= {"compress": "powersgd:1", "checkpoint_steps": 2, "name": name}
    return model, join(model, sgd, cluster, None, **options)


@pytest.mark.parametrize("stop", [die, lambda optimizer: optimizer.leave()])
def test_powersgd_resumes_with_fewer_workers(address, own, name, stop):
    model, optimizer = powersgd(own, f"{name}-whole")
    with optimizer:
        train_wide(model, optimizer, [0, 1], 8)
    expected = model.state_dict()

    def work(cluster, member):
        model, optimizer = powersgd(cluster, name, workers=2, rank=member)
        train_wide(model, optimizer, [member], 4 if stop is die else 5)
        optimizer.mean(0)  # both have saved
        stop(optimizer)

    in_threads(address, 2, work)
    for end in (4, 6, 8):  # the first start takes no step, and loses nothing
        model, optimizer = powersgd(own, name, existing="resume")
        train_wide(model, optimizer, [0, 1], end)
        optimizer.leave()
    assert_matches([model.state_dict()], expected)
    stored = paramo.Records(own, f"{name}.model").list("replica/residual/")
    assert [key.split("/")[2] for key in stored] == ["8"]


def test_a_joiner_gets_the_factors_of_powersgd(address, name):
    has_trained = threading.Event()

    def work(cluster, member):
        assert not member or has_trained.wait(WAIT)
        model, optimizer = powersgd(cluster, name, max_workers=2)
        with optimizer:
            if not member:
                train_wide(model, optimizer, [0], 3)
                has_trained.set()
                await_size(optimizer, 2)
            factors = member_of(optimizer).replica.buckets.factors()
            train_wide(model, optimizer, [member], 4)
        return factors

    first, second = in_threads(address, 2, work)
    assert first
    assert_matches([first, second])


@pytest.mark.parametrize("stop", [2, 3, 4])
def test_local_steps_save_on_leaving(own, name, stop):
    def run(name, seed, end):
        model = Net(seed)
        options = {"local_steps": 3, "checkpoint_steps": 100, "name": name}
        options["existing"] = "resume"
        optimizer, scheduler = wrap(model, own, False, **options)
        began_at = optimizer.steps
        train(model, optimizer, scheduler, 0, end)
        optimizer.leave()
        return began_at, model.state_dict()

    _, expected = run(f"{name}-whole", 0, 7)
    run(name, 0, stop)
    began_at, resumed = run(name, 1, 7)
    assert began_at == stop
    assert_matches([resumed, expected])


@pytest.mark.parametrize("source", ["earlier run", "load"])
def test_local_steps_begin_at_the_weights_that_replace_the_initial_ones(
    own, name, source
):
    def start(model, label, **options):
        sgd = torch.optim.SGD(model.parameters(), lr=0)
        return replicate(
            model, sgd, cluster=own, name=name, workers=1, run=label, **options
        )

    def step(model, optimizer):
        model(torch.ones(2)).sum().backward()
        optimizer.step()

    trained, model = nn.Linear(2, 2), nn.Linear(2, 2)
    if source == "earlier run":
        with start(trained, "first") as optimizer:
            step(trained, optimizer)
    with start(model, "second", local_steps=1, existing="resume") as optimizer:
        if source == "load":
            model.load_state_dict(trained.state_dict())
        step(model, optimizer)
    torch.testing.assert_close(model.state_dict(), trained.state_dict())


def test_residuals_of_pushes_reach_the_next_worker_once(own, name):
    def run(name, end):
        model = wide()
        sgd = torch.optim.SGD(model.parameters(), 0.1)
        options = {"name": name, "compress": "topk:0.1"}
        optimizer = join(model, sgd, own, "servers", **options)
        train_wide(model, optimizer, [0], end)
        return model.state_dict(), optimizer

    expected, optimizer = run(f"{name}-whole", 6)
    optimizer.close()
    run(name, 3)[1].close()
    run(name, 3)[1].close()  # it only predicts
    resumed, optimizer = run(name, 6)
    assert_matches([resumed, expected])
    kill(optimizer)
    assert not paramo.Records(own, f"{name}.model").list("residual/")


class Scheduled:
    """A worker with dense layers on the servers, and all kinds of extras."""

    def __init__(self, cluster, name, kind=ExponentialLR, **options):
        self.model, self.count = seeded(nn.Linear(2, 1)), nn.Linear(1, 1)
        self.count.bias.data.zero_()
        sgd = torch.optim.SGD(self.model.parameters(), 0.5)
        self.scheduler = kind(sgd, 0.5)
        self.scaler = torch.amp.GradScaler("cpu", 2, growth_interval=1)
        options |= {"scheduler": self.scheduler, "scaler": self.scaler}
        options |= {"state": [self.count], "name": name}
        self.optimizer = join(self.model, sgd, cluster, "servers", **options)

    def train(self, end, epoch=1):
        while self.optimizer.steps < end:
            self.optimizer.zero_grad()
            self.scaler.scale(self.model.bias.sum()).backward()
            self.scaler.step(self.optimizer)
            await_save(self.optimizer)
            self.scaler.update()
            self.count.bias.data += 1
            if self.optimizer.steps % epoch == 0:
                self.scheduler.step()
        return self

    def state(self):
        rate = self.optimizer.param_groups[0]["lr"]
        return rate, self.scaler.get_scale(), self.count.bias.item()


def test_extras_resume_with_dense_layers_on_the_servers(own, name):
    Scheduled(own, name).train(3).optimizer.close()
    resumed = Scheduled(own, name)
    assert resumed.state() == (1 / 16, 16, 3)
    resumed.train(5).optimizer.close()
    start = seeded(nn.Linear(2, 1)).bias.item()
    assert resumed.model.bias.item() == pytest.approx(start - 31 / 32)
    with pytest.raises(paramo.InvalidArgument, match="scheduler is a StepLR"):
        Scheduled(own, name, lambda sgd, gamma: StepLR(sgd, 1, gamma))
    with (fresh := Scheduled(own, name, existing="reset")).optimizer:
        assert fresh.state() == (0.5, 2, 0)


@pytest.mark.parametrize(("epoch", "halvings"), [(1, 11), (4, 2)])
def test_a_scheduler_is_at_the_models_step_after_a_kill(
    own, name, epoch, halvings
):
    options = {"sync": paramo.BSP(), "checkpoint_steps": 9}
    kill(Scheduled(own, name, **options).train(11, epoch).optimizer)
    resumed = Scheduled(own, name, **options)
    with resumed.optimizer as optimizer:
        assert optimizer.steps == 11
        # The other objects are those of the last save.
        assert resumed.state()[::2] == (0.5 ** (1 + halvings), 9)


def quiet_import(module):
    """Hides large optional dependencies that these tests do not use."""
    with warnings.catch_warnings(), pytest.MonkeyPatch.context() as patch:
        warnings.simplefilter("ignore")
        for unused in {"scipy", "transformers"} - sys.modules.keys():
            patch.setitem(sys.modules, unused, None)
        return pytest.importorskip(module)


@placements
def test_lightning_steps_a_scheduler_that_resumes(own, name, dense, recwarn):
    """Lightning's own warnings depend on the machine."""
    lightning = quiet_import("pytorch_lightning")

    class Module(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.bias = nn.Parameter(torch.zeros(1))

        def training_step(self, batch, index):
            return self.bias.sum()

        def configure_optimizers(self):
            sgd = torch.optim.SGD(self.parameters(), 1)
            scheduler = StepLR(sgd, 1, 0.5)
            options = {"scheduler": scheduler, "checkpoint_steps": 100}
            self.run = join(self, sgd, own, dense, name=name, **options)
            return [self.run], [scheduler]

    for _ in range(2):
        module = Module()
        trainer = lightning.Trainer(
            max_epochs=2, accelerator="cpu", barebones=True
        )
        trainer.fit(module, torch.utils.data.DataLoader(torch.zeros(2)))
        module.run.close()
        if dense != "servers":
            paramo.torch.continue_run(name, own)
    assert module.bias.item() == -2 * (1 + 1 / 2 + 1 / 4 + 1 / 8)
    assert not any("scheduler" in str(x.message) for x in recwarn)


def train_accelerated(accelerator, model, optimizer, scheduler, loader):
    for batch in loader:
        with accelerator.accumulate(model):
            accelerator.backward(model(batch))
            if accelerator.sync_gradients:
                accelerator.clip_grad_norm_(model.parameters(), 0.3)
            optimizer.step()
            scheduler.step()
            optimizer.zero_grad()


@placements
@pytest.mark.parametrize("prepares_first", [False, True])
def test_accelerate_accumulates_and_clips(own, name, dense, prepares_first):
    accelerate = quiet_import("accelerate")

    def run(wrap):
        accelerator = accelerate.Accelerator(
            cpu=True, gradient_accumulation_steps=2
        )
        model = Net()
        optimizer = torch.optim.Adagrad(model.parameters(), 0.1, eps=1e-3)
        scheduler = ExponentialLR(optimizer, 0.5)
        data = [batch_of(step, 0) for step in range(7)]
        loader = torch.utils.data.DataLoader(data, batch_size=None)
        if not prepares_first:
            optimizer = paramo_optimizer = wrap(model, optimizer, scheduler)
        model, optimizer, scheduler, loader = accelerator.prepare(
            model, optimizer, scheduler, loader
        )
        if prepares_first:
            optimizer = paramo_optimizer = wrap(model, optimizer, scheduler)
        train_accelerated(accelerator, model, optimizer, scheduler, loader)
        return copy.deepcopy(model.state_dict()), paramo_optimizer

    expected, _ = run(lambda model, optimizer, scheduler: optimizer)
    state, optimizer = run(
        lambda model, optimizer, scheduler: join(
            model, optimizer, own, dense, name=name, scheduler=scheduler
        )
    )
    with optimizer:
        assert optimizer.steps == 4
    assert_matches([state], expected)


@pytest.mark.parametrize("dense", ["servers", "allreduce"])
def test_prepare_writes_no_moments_to_the_servers(own, name, dense):
    accelerate = quiet_import("accelerate")
    model = Net()
    adagrad = torch.optim.Adagrad(model.parameters(), 0.1)
    with join(model, adagrad, own, dense, name=name) as optimizer:
        before = own.stats["push_sections"]
        accelerate.Accelerator(cpu=True).prepare(model, optimizer)
        assert own.stats["push_sections"] == before


def test_replicate_returns_an_optimizer_that_accelerate_prepared(own, name):
    accelerator = quiet_import("accelerate").Accelerator(cpu=True)
    model = Net()
    plain = torch.optim.SGD(model.parameters(), 0.1)
    model, prepared = accelerator.prepare(model, plain)
    with replicate(model, prepared, own, name=name) as run:
        assert run is prepared
        assert type(run.optimizer) is paramo.torch.ReplicatedOptimizer
        assert isinstance(run.optimizer, replicate)
