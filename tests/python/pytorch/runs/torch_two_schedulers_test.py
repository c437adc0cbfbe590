"""Without a job, each optimizer of a model resumes its own schedule."""

import contextlib
import os
import signal

import paramo
import pytest
from support import young_cluster
from support.processes import fork_context
from support.waiting import TIMEOUT

torch = pytest.importorskip("torch")
import paramo.torch as remote  # noqa: E402
from torch import nn  # noqa: E402

young_clusters, address, cluster = young_cluster.FIXTURES
context = fork_context("paramo.torch")

STEPS = 12
pytestmark = pytest.mark.filterwarnings("ignore:Detected call of")


@contextlib.contextmanager
def start(address, name):
    """Yields the model, its two optimizers and their schedulers."""
    model = nn.Sequential(nn.Embedding(STEPS + 1, 2), nn.Linear(2, 1))
    runs, schedulers = [], []
    with paramo.connect(address) as cluster, contextlib.ExitStack() as stack:
        for part, own in zip(model, (name, f"{name}-head"), strict=True):
            plain = torch.optim.SGD(part.parameters(), 0.1)
            scheduler = torch.optim.lr_scheduler.ExponentialLR(plain, 0.9)
            options = {"name": own, "run": "first", "scheduler": scheduler}
            run = remote.distribute(model, plain, cluster, **options)
            runs.append(stack.enter_context(run))
            schedulers.append(scheduler)
        yield model, runs, schedulers


def train_and_die(address, name, period, has_batches):
    with start(address, name) as (model, runs, schedulers):
        loader = torch.utils.data.DataLoader(range(STEPS + 1))
        for ids in runs[1].batches(loader) if has_batches else loader:
            loss = model(ids).sum()  # which waits for the last step
            if ids == STEPS:
                os.kill(os.getpid(), signal.SIGKILL)
            model.zero_grad()
            loss.backward()
            for i in range(1 if ids % period else 2):
                runs[i].step()
                schedulers[i].step()


@pytest.mark.parametrize(
    ("period", "has_batches"), [(1, False), (1, True), (3, False)]
)
def test_both_schedulers_continue_after_a_kill(
    address, name, period, has_batches
):
    arguments = address, name, period, has_batches
    process = context.Process(target=train_and_die, args=arguments)
    process.start()
    process.join(TIMEOUT)
    assert process.exitcode == -signal.SIGKILL
    with start(address, name) as (_, _, schedulers):
        counts = [x.last_epoch for x in schedulers]
        assert counts == [STEPS, STEPS // period]
        rates = [x.get_last_lr()[0] for x in schedulers]
        assert rates == pytest.approx([0.1 * 0.9**x for x in counts])
