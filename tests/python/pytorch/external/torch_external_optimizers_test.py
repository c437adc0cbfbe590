"""With dense="external", a second optimizer trains the dense layers."""

import contextlib

import paramo
import pytest
from support.jobs import cli
from support.waiting import wait_until

torch = pytest.importorskip("torch")
import paramo.torch as remote  # noqa: E402
from external_model import (  # noqa: E402
    STEPS,
    Net,
    Stack,
    is_last_rank,
    loss_of,
    stored_weights,
)
from torch.distributed.tensor import DTensor  # noqa: E402

pytest_plugins = ["external_fixtures"]


class Average:
    """A moving average, whose tensors are sharded as the parameters are."""

    def __init__(self, parameters):
        self._parameters = parameters
        self.values = [torch.zeros_like(x) for x in parameters]

    def update(self):
        for value, parameter in zip(self.values, self._parameters, strict=True):
            value.lerp_(parameter.detach(), 0.5)

    def state_dict(self):
        return {"values": self.values}

    def load_state_dict(self, state):
        self.values = state["values"]


class Others:
    """The dense layers' optimizer, and their average."""

    def __init__(self):
        self.objects = []

    def make(self, model):
        """Returns the tables' optimizer, and no scheduler."""
        named = dict(model.named_parameters())
        table = named.pop("items.weight")
        dense = list(named.values())
        self.adam = torch.optim.AdamW(dense, 0.05, eps=1e-3)
        self.average = Average(dense)
        self.objects += [self.adam, self.average]
        return torch.optim.Adagrad([table], 0.1, eps=1e-3), None

    def step(self):
        self.adam.step()
        self.adam.zero_grad()
        self.average.update()

    def averages(self):
        return [
            x.full_tensor() if isinstance(x, DTensor) else x
            for x in self.average.values
        ]


def one_process(is_tied=True):
    """Returns the weights and the averages."""
    model, others = Net(is_tied), Others()
    plain, _ = others.make(model)
    for ids in STEPS:
        plain.zero_grad()
        loss_of(model(ids=ids)).backward()
        plain.step()
        others.step()
    return dict(model.state_dict()), others.averages()


def train(kind, address, name, stops_at=None, has_state=True, loops=False):
    """Returns the averages, or else the steps of both optimizers at a stop."""
    others = Others()
    state = others.objects if has_state else ()
    with (
        contextlib.suppress(remote.RunStopped),
        Stack(kind, address, name, others.make, run="a", state=state) as run,
    ):
        optimizer, job = run.optimizer, run.optimizer._paramo_run.job
        batches = map(run.own, STEPS[optimizer.steps :])
        for ids in optimizer.batches(run.loader()) if loops else batches:
            run.step(ids)
            others.step()
            if optimizer.steps == stops_at and is_last_rank():
                cli(address, "job", "stop", job.name)
                wait_until(lambda: job.phase == "stopped")
            if is_last_rank() and kind == "ddp":  # one rank evaluates alone
                with torch.no_grad():
                    run.model(ids=ids)
            torch.distributed.barrier()
        return others.averages()
    moments = next(iter(others.adam.state.values()))
    return optimizer.steps, int(moments["step"])


@pytest.mark.parametrize("kind", ["ddp", "fsdp", "pp-tied"])
def test_a_stop_keeps_the_objects_of_every_rank(ranks, address, name, kind):
    call = {"kind": kind, "address": address, "name": name}
    call["loops"] = kind == "pp-tied"
    assert ranks.run(2, train, **call, stops_at=3) == [(4, 4)] * 2
    first, last = ranks.run(2, train, **call)
    weights, averages = one_process()
    torch.testing.assert_close(stored_weights(address, name), weights)
    torch.testing.assert_close(first + last * call["loops"], averages)


def resume_without_state(address, name):
    with pytest.raises(paramo.InvalidArgument, match="keep_tables") as refusal:
        train("fsdp", address, name, has_state=False)
    return refusal.value.message


def test_a_restart_names_the_moments_that_were_not_saved(ranks, address, name):
    stopped = ranks.run(2, train, "fsdp", address, name, 3, has_state=False)
    assert stopped == [(4, 4)] * 2
    for message in ranks.run(2, resume_without_state, address, name):
        assert "the program's other optimizers would start anew" in message


def train_part(address, name, folder, steps):
    others = Others()
    options = {"state": others.objects, "existing": "resume"}
    with Stack("fsdp", address, name, others.make, **options) as run:
        if folder.exists():
            run.load(folder)
        for ids in STEPS[run.optimizer.steps : steps]:
            run.step(run.own(ids))
            others.step()
        if not folder.exists():
            torch.distributed.barrier()
            run.save(folder)
        return others.averages()


def test_a_checkpoint_has_all_shards_of_the_objects(
    ranks, address, name, tmp_path
):
    call = train_part, address, name, tmp_path / "saved"
    ranks.run(2, *call, steps=3)
    [resumed] = ranks.run(1, *call, steps=len(STEPS))
    weights, averages = one_process()
    torch.testing.assert_close(stored_weights(address, name), weights)
    torch.testing.assert_close(resumed, averages)


def load_in_another_placement(address, name, dense):
    def start(cluster, dense):
        model = torch.nn.Sequential(
            torch.nn.Embedding(4, 4), torch.nn.Linear(4, 1)
        )
        plain = torch.optim.Adagrad(model.parameters())
        return model, remote.distribute(
            model, plain, cluster, name=name + dense, dense=dense
        )

    with paramo.connect(address) as cluster:
        model, optimizer = start(cluster, "external")
        with optimizer:
            model(torch.arange(4)).sum().backward()
            optimizer.step()
            saved = optimizer.state_dict()
        _, optimizer = start(cluster, dense)
        with optimizer, pytest.raises(paramo.InvalidArgument) as error:
            optimizer.load_state_dict(saved)
        return str(error.value)


@pytest.mark.parametrize("dense", ["servers", "allreduce"])
def test_another_placement_refuses_the_optimizers_state(
    ranks, address, name, dense
):
    [message] = ranks.run(1, load_in_another_placement, address, name, dense)
    assert 'were saved with dense="external"' in message
