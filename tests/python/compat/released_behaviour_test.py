"""PyTorch programs of releases 0.3.0 and 0.4.0, where the two differed."""

import abc
import copy
import inspect
import pickle
import signal
import typing

import pytest

import paramo

torch = pytest.importorskip("torch")

from paramo.torch import (  # noqa: E402
    DifferenceWarning,
    DistributedOptimizer,
    Embedding,
    HybridOptimizer,
    ReplicatedOptimizer,
    distribute,
    replicate,
)

KEY = torch.tensor([1])


@pytest.fixture
def client(address):
    with paramo.connect(address) as client:
        yield client


def linear():
    model = torch.nn.Linear(1, 1, bias=False)
    torch.nn.init.zeros_(model.weight)
    return model, sgd(model)


def sgd(model):
    return torch.optim.SGD(model.parameters(), lr=1)


def step(model, optimizer):
    """Subtracts the learning rate from the weight of `linear`."""
    optimizer.zero_grad()
    model(torch.ones(1)).sum().backward()
    optimizer.step()


def test_replicate_is_the_class_of_its_result(client, name):
    def train(run: replicate | None) -> list[replicate]:
        step(model, run)

    model, plain = linear()
    with replicate(
        model=model, optimizer=plain, cluster=client, name=name
    ) as run:
        assert type(run) is replicate is ReplicatedOptimizer
        train(run)
        with pytest.raises(paramo.InvalidArgument, match="cannot be pickled"):
            pickle.dumps(run)
    assert model.weight == -1
    assert issubclass(HybridOptimizer, replicate)
    assert typing.get_type_hints(train)["return"] == list[ReplicatedOptimizer]
    assert pickle.loads(pickle.dumps(replicate)) is replicate
    parameters = list(inspect.signature(replicate).parameters)
    assert parameters[:4] == ["model", "optimizer", "cluster", "workers"]


class Recording(replicate, abc.ABC):
    """Has its own arguments, and private names that 0.3.0 left to it."""

    def __init__(self, log, model, **options):
        plain = sgd(model)
        self.decay = torch.optim.lr_scheduler.StepLR(plain, 1, 0.5)
        super().__init__(model, plain, scheduler=self.decay, **options)
        self._model, self._stop, self.log = model, False, log

    def batches(self, loader):
        return super().batches(list(loader))

    def step(self, closure=None):
        super().step(closure)
        self.decay.step()
        self._save()

    def _save(self):
        self.log.append(self._model.weight.item())


def test_a_subclass_of_replicate_trains(client, name):
    model, log = linear()[0], []
    with Recording(log, model, cluster=client, name=name) as run:
        assert isinstance(run, replicate)
        for _ in run.batches(range(3)):
            step(model, run)
        run.checkpoint()
    assert log == [-1, -1.5, -1.75]


def test_a_subclass_of_the_distributed_optimizer_keeps_its_model(client, name):
    class Keeping(DistributedOptimizer):
        def __init__(self, model):
            super().__init__(sgd(model), client, name=name, model=model)
            self._model = model

    model = linear()[0]
    with Keeping(model) as run:
        step(model, run)
    assert model.weight == -1


def test_replicate_returns_an_optimizer_that_accelerate_prepared(client, name):
    accelerate = pytest.importorskip("accelerate")
    model, prepared = accelerate.Accelerator(cpu=True).prepare(*linear())
    with replicate(model, optimizer=prepared, cluster=client, name=name) as run:
        assert run is prepared
        assert isinstance(run.optimizer, replicate)
        step(model, run)
        assert run.steps == 1


@pytest.mark.parametrize(
    "clone", [copy.deepcopy, lambda x: pickle.loads(pickle.dumps(x))]
)
def test_a_scheduler_of_an_open_run_can_be_copied(client, name, clone):
    model, plain = linear()
    scheduler = torch.optim.lr_scheduler.StepLR(plain, 1, 0.5)
    with replicate(model, plain, client, name=name, scheduler=scheduler) as run:
        step(model, run)
        scheduler.step()
        other = clone(scheduler)
        assert scheduler.optimizer is run
        assert scheduler.optimizer.param_groups is plain.param_groups
    assert scheduler.optimizer is plain
    for each in other, clone(scheduler):
        assert type(each.optimizer) is torch.optim.SGD
        assert each.optimizer.param_groups[0]["lr"] == 0.5
        assert each.last_epoch == 1


def test_a_second_model_is_told_how_to_share_an_unnamed_table(address):
    def train(model_name, **options):
        with paramo.connect(address) as cluster:
            model = Embedding(
                None, 1, cluster=cluster, init=paramo.Zeros(), **options
            )
            with distribute(model, sgd(model), cluster, name=model_name) as run:
                model(KEY).sum().backward()
                run.step()
                return model(KEY).item()

    assert train("first") == -1
    with pytest.warns(DifferenceWarning, match='name="embedding" to share'):
        assert train("second") == -1
    assert train("third", name="embedding", existing="resume") == -2


def pretrained(freeze):
    weight = torch.full((3, 1), 7.0)
    return torch.nn.Embedding.from_pretrained(weight, freeze=freeze)


def admitting(model, client, name, options):
    return distribute(
        model, sgd(model), client, name=name, tables="*", table_options=options
    )


def test_frozen_rows_are_uploaded_despite_admission(client, name):
    model = torch.nn.ModuleList([pretrained(freeze=True), linear()[0]])
    with admitting(model, client, name, {"admit_after": 3}):
        assert model[0](KEY).item() == 7


@pytest.mark.parametrize(
    "more", [{}, {"init": paramo.Zeros(), "expire_after": 3600}], ids=str
)
def test_rows_that_admission_discards_give_a_warning(client, name, more):
    model = pretrained(freeze=False)
    with pytest.warns(DifferenceWarning, match="with admit_after"):
        run = admitting(model, client, name, {"admit_after": 3} | more)
    with run:
        assert model(KEY).item() != 7
        model.load_state_dict({"weight": torch.full((3, 1), 7.0)})
        assert model(KEY).item() == 7


def test_options_by_name_confirm_that_admission_discards_rows(client, name):
    model = pretrained(freeze=False)
    options = {"admit_after": 3, "init": paramo.Zeros(), "expire_after": 3600}
    with admitting(model, client, name, {"*": options}):
        assert model(KEY).item() == 0


def test_sigterm_says_that_it_waits_and_how_to_handle_it_at_once(
    client, name, capfd
):
    model, plain = linear()
    calls = []
    before = signal.signal(signal.SIGTERM, lambda *_: calls.append("earlier"))
    try:
        with distribute(model, plain, client, name=name) as run:
            step(model, run)
            signal.raise_signal(signal.SIGTERM)
            assert "signal.signal(signal.SIGTERM" in capfd.readouterr().err
            step(model, run)
            assert calls == ["earlier"]

            signal.signal(signal.SIGTERM, lambda *_: calls.append("later"))
            step(model, run)
            signal.raise_signal(signal.SIGTERM)
            assert calls == ["earlier", "later"]
    finally:
        signal.signal(signal.SIGTERM, before)
