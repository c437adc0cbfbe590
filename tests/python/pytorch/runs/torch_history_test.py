"""The figures that a run reports to the coordinator, in every placement."""

import functools

import paramo
import pytest
from support.jobs import run_workers
from support.snapshots import cli
from support.waiting import wait_until

torch = pytest.importorskip("torch")
import paramo.torch as remote  # noqa: E402
from pytorch.fixtures.placed_model import (  # noqa: E402
    BATCHES,
    PLACEMENTS,
    Trainer,
    released,
    shared,
)
from torch.utils.data import DataLoader  # noqa: E402

pytest_plugins = ["pytorch.fixtures.placed_fixtures"]

EXAMPLES = 22  # the last batch of 4 has 2


def train(run, batches, until=None):
    for item in batches:
        run.optimizer.zero_grad()
        for ids in item if isinstance(item[0], list | tuple) else [item]:
            run.model(ids).backward()
        run.optimizer.step(loss=0.5)
        run.scheduler.step()
        if run.optimizer.run_steps == until:
            raise ZeroDivisionError


def history(local, name, *keys):
    def read():
        return cli(local, "history", name)

    wait_until(lambda: read()[-1]["state"] != "running")
    return [tuple(x.get(key) for key in keys) for x in read()]


@released
def test_each_run_has_its_examples_loss_and_metrics(
    start, local, name, tmp_path
):
    sampler = remote.Sampler(EXAMPLES, 4)
    run = start("monday")
    with pytest.raises(ZeroDivisionError), run.optimizer:
        train(run, run.optimizer.batches(sampler), until=2)
    assert history(local, name, "state", "examples") == [("failed", 8)]
    run = start("monday")
    with run.optimizer as optimizer:
        train(run, optimizer.batches(sampler))
        optimizer.report_metrics({"auc": torch.tensor(0.75)})
    with pytest.raises(paramo.InvalidArgument, match="closed"):
        optimizer.report_metrics({"auc": 1})

    run = start("tuesday")
    with run.optimizer as optimizer:
        loader = DataLoader(range(EXAMPLES), batch_size=4)
        if hasattr(optimizer, "prefetch"):
            loader = optimizer.prefetch(loader)
        train(run, optimizer.batches(loader))
        optimizer.publish(tmp_path, metrics={"auc": 0.875})

    run = start("wednesday")
    with run.optimizer:
        run.train(BATCHES)

    keys = "label", "state", "steps", "examples", "loss", "auc"
    assert history(local, name, *keys) == [
        ("monday", "finished", 6, EXAMPLES, 0.5, 0.75),
        ("tuesday", "finished", 6, EXAMPLES, 0.5, 0.875),
        ("wednesday", "finished", 6, None, None, None),
    ]


@pytest.mark.parametrize("placement", ["job"])
def test_accumulated_batches_all_count(start, local, name):
    run = start("monday")
    with run.optimizer as optimizer:
        sampler = remote.Sampler(EXAMPLES, 4)
        train(run, optimizer.batches(sampler, accumulate=4))
    assert history(local, name, "steps", "examples") == [(2, EXAMPLES)]


@shared
def test_two_workers_report_the_steps_of_the_run(placement, local, name):
    def work(client, rank):
        wrap = functools.partial(
            PLACEMENTS[placement],
            cluster=client,
            name=name,
            run="monday",
            workers=2,
        )
        run = Trainer(wrap)
        with run.optimizer as optimizer:
            train(run, optimizer.batches(remote.Sampler(EXAMPLES, 2)))
            return optimizer.run_steps

    steps = max(run_workers(local.address, 2, work))
    assert history(local, name, "steps", "examples") == [(steps, EXAMPLES)]
