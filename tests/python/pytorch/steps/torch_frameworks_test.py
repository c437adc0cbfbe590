"""Mixed precision and prefetching under Lightning and Accelerate."""

import contextlib
import functools

import pytest

import paramo

torch = pytest.importorskip("torch")
accelerate = pytest.importorskip("accelerate")
lightning = pytest.importorskip("pytorch_lightning")
from torch import nn  # noqa: E402
from torch.utils.data import DataLoader  # noqa: E402

import paramo.torch as remote  # noqa: E402

placements = pytest.mark.parametrize(
    "dense", ["servers", "allreduce", "external"]
)
IDS = torch.arange(22)


@pytest.fixture
def compare(address, name, dense):
    """Runs `train(model, optimizer)` with and without Paramo."""

    def run(train, wrap):
        torch.manual_seed(0)
        model = nn.Sequential(nn.Embedding(len(IDS), 4), nn.Linear(4, 1))
        plain = torch.optim.Adagrad(model.parameters(), 0.1, eps=0.1)
        with wrap(model, plain) as optimizer:
            return train(model, optimizer), dict(model.state_dict())

    def compare(train):
        expected = run(train, lambda _, plain: contextlib.nullcontext(plain))
        with paramo.connect(address) as cluster:
            options = {"cluster": cluster, "name": name, "dense": dense}
            found = run(train, functools.partial(remote.distribute, **options))
        torch.testing.assert_close(found, expected, rtol=0, atol=1e-4)
        return found[0]

    return compare


def loss_of(model, ids):
    return (model(ids).float() - 3).square().mean()


class Module(lightning.LightningModule):
    def __init__(self, model, optimizer):
        super().__init__()
        self.model, self.configure_optimizers = model, lambda: optimizer

    def training_step(self, ids, index):
        overflows = self.trainer.precision == "16-mixed" and index == 1
        return loss_of(self.model, ids) * 1e9**overflows


@placements
@pytest.mark.parametrize("precision", ["bf16-mixed", "16-mixed"])
@pytest.mark.filterwarnings(
    "ignore:::pytorch_lightning",
    "ignore::FutureWarning",
    "ignore:optimizer.state is empty",
    "ignore:pass the GradScaler",
)
def test_lightning_clips_under_mixed_precision(compare, precision):
    def train(model, optimizer):
        has_scaler = precision == "16-mixed"
        scaler = torch.amp.GradScaler("cpu", 8.0) if has_scaler else None
        lightning.Trainer(
            max_epochs=1,
            accelerator="cpu",
            plugins=lightning.plugins.MixedPrecision(precision, "cpu", scaler),
            gradient_clip_val=0.5,
            barebones=True,
        ).fit(Module(model, optimizer), DataLoader(IDS, 4))
        return scaler.get_scale() if scaler else 0

    assert compare(train) in (0, 4)


class Positioned:
    """The loader of docs/start/frameworks.md. It shuffles as under DDP."""

    def __init__(self, run, loader):
        self.run, self.loader, self.epoch = run, loader, 0

    def __iter__(self):
        if hasattr(self.loader.sampler, "set_epoch"):
            self.loader.sampler.set_epoch(self.epoch)
        self.epoch += 1
        return getattr(self.run, "batches", iter)(self.loader)

    def __len__(self):
        return len(self.loader)


@placements
@pytest.mark.parametrize("kind", ["plain", "shuffled", "sampler"])
@pytest.mark.filterwarnings(
    "ignore:::pytorch_lightning",
    "ignore::FutureWarning",
    "ignore:optimizer.state is empty",
)
def test_each_epoch_of_lightning_gets_all_batches(compare, kind, capsys):
    def train(model, run):
        has_run = hasattr(run, "batches")
        options = {"batch_size": 8}
        if kind == "shuffled":
            options["sampler"] = torch.utils.data.DistributedSampler(IDS, 1, 0)
        elif kind == "sampler" and has_run:
            options = {"batch_sampler": remote.Sampler(IDS, 8, shuffle=False)}
        trainer = lightning.Trainer(
            max_epochs=3, accelerator="cpu", barebones=True
        )
        loader = Positioned(run, DataLoader(IDS, **options))
        trainer.fit(Module(model, run), loader)
        assert not has_run or run.epoch == 2
        return trainer.global_step

    assert compare(train) == 9
    assert "paramo" not in capsys.readouterr().err


@pytest.mark.filterwarnings(
    "ignore:::pytorch_lightning",
    "ignore::FutureWarning",
    "ignore:optimizer.state is empty",
)
def test_lightning_may_not_read_ahead_of_batches(cluster, name):
    class Unsized:
        def __iter__(self):
            return run.batches(DataLoader(IDS, 8))

    model = nn.Sequential(nn.Embedding(len(IDS), 4), nn.Linear(4, 1))
    plain = torch.optim.SGD(model.parameters(), 0.1)
    trainer = lightning.Trainer(accelerator="cpu", max_epochs=1, barebones=True)
    with pytest.raises(paramo.InvalidArgument, match="a __len__"):
        with remote.distribute(model, plain, cluster, name=name) as run:
            trainer.fit(Module(model, run), Unsized())
    assert run.steps == 0


@placements
@pytest.mark.filterwarnings("ignore:pass the GradScaler")
def test_accelerate_learns_that_a_step_has_overflowed(compare):
    def train(model, optimizer):
        accelerator, skipped = accelerate.Accelerator(cpu=True), []
        accelerator.scaler = torch.amp.GradScaler("cpu")
        optimizer = accelerator.prepare(optimizer)
        for index, ids in enumerate(IDS.split(8)):
            optimizer.zero_grad()
            accelerator.backward(loss_of(model, ids) * 1e38 ** (index == 1))
            optimizer.step()
            skipped.append(optimizer.step_was_skipped)
        return skipped

    assert compare(train) == [False, True, False]


@placements
@pytest.mark.parametrize("loop", ["prefetch", "iterator", "batches"])
def test_prefetch_keeps_the_steps_of_accelerate(compare, loop):
    def batches(run, loader):
        if not hasattr(run, "prefetch"):
            return loader
        ahead = run.prefetch(iter(loader) if loop == "iterator" else loader)
        return run.batches(ahead) if loop == "batches" else ahead

    def train(model, run):
        accelerator = accelerate.Accelerator(
            cpu=True, gradient_accumulation_steps=3
        )
        optimizer, loader = accelerator.prepare(run, DataLoader(IDS, 2))
        steps = []
        for _ in range(2):
            for index, ids in enumerate(batches(run, loader)):
                with accelerator.accumulate(model):
                    accelerator.backward(loss_of(model, ids))
                    optimizer.step()
                    optimizer.zero_grad()
                steps += [index] * accelerator.sync_gradients
        return steps

    assert compare(train) == [2, 5, 8, 10] * 2
