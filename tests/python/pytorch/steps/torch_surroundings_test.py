"""Threads, forks and unusual numbers around a loop change nothing in it."""

import copy
import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
from support.waiting import TIMEOUT

import paramo

torch = pytest.importorskip("torch", reason="torch is not installed")
remote = pytest.importorskip("paramo.torch")
from paramo.torch.data.counting import ExampleCounter  # noqa: E402
from paramo.torch.run.interrupts import DeferredInterrupt  # noqa: E402
from paramo.torch.step import reads  # noqa: E402

nn, close = torch.nn, torch.testing.assert_close

BATCHES = list(
    torch.randint(16, (12, 4, 3), generator=torch.Generator().manual_seed(0))
)
# Python 3.12 warns of a fork in a process with threads.
forks = pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")


class Sequence(nn.Module):
    def __init__(self):
        super().__init__()
        self.films, self.places = nn.Embedding(16, 2), nn.Embedding(3, 2)

    def forward(self, ids):
        return (self.films(ids) + self.places(torch.arange(3))).square().mean()


@pytest.fixture
def client(address):
    with paramo.connect(address) as client:
        yield client


def sgd(model):
    return torch.optim.SGD(model.parameters(), 0.3)


def train(forward, optimizer, batches, pause=lambda: None):
    for ids in batches:
        pause()
        optimizer.zero_grad()
        loss = forward(ids)
        pause()
        loss.backward()
        optimizer.step()


def trained_plainly(model):
    plain = copy.deepcopy(model)
    train(plain, sgd(plain), BATCHES)
    return dict(plain.state_dict())


@pytest.fixture
def misses(monkeypatch):
    """Lists the lookups that pull their own rows."""
    found, pull = [], reads._pull
    monkeypatch.setattr(reads, "_pull", lambda x: (found.extend(x), pull(x))[1])
    return found


def prefetch(model, optimizer):
    def keys(ids):
        return {model.films: ids, model.places: torch.arange(3)}

    return optimizer.prefetch(BATCHES, keys=keys)


@pytest.mark.parametrize("loops", [1, 2])
def test_runs_on_two_threads_read_their_own_rows(client, name, misses, loops):
    barrier = threading.Barrier(2, timeout=TIMEOUT)

    def trial(number):
        model = Sequence()
        expected = trained_plainly(model)
        with remote.distribute(
            model, sgd(model), client, name=f"{name}-{number}"
        ) as optimizer:
            barrier.wait()
            loader = prefetch(model, optimizer) if number < loops else BATCHES
            train(model, optimizer, loader, barrier.wait)
            return dict(model.state_dict()), expected

    with ThreadPoolExecutor(2) as pool:
        for trained, expected in pool.map(trial, range(2)):
            close(trained, expected)
    # Each loop pulls the two lookups of its first batch.
    assert len(misses) == 4 if loops == 2 else len(misses) >= 2 * len(BATCHES)


def test_a_helper_thread_gets_the_loops_rows_and_may_write(
    client, name, misses
):
    model = Sequence()
    plain = copy.deepcopy(model)

    def forward(module, ids):
        if ids is BATCHES[4]:
            module.films.weight.data.mul_(2)
        return module(ids)

    train(lambda ids: forward(plain, ids), sgd(plain), BATCHES)
    with (
        remote.distribute(model, sgd(model), client, name=name) as optimizer,
        ThreadPoolExecutor(1) as pool,
    ):
        train(
            lambda ids: pool.submit(forward, model, ids).result(),
            optimizer,
            prefetch(model, optimizer),
        )
        close(dict(model.state_dict()), dict(plain.state_dict()))
    assert len(misses) == 4  # in the first batch, and after the write


def status_of_child(act):
    if not (pid := os.fork()):
        try:
            os._exit(act())
        finally:
            os._exit(9)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


def signal_state():
    handlers = map(signal.getsignal, (signal.SIGTERM, signal.SIGINT))
    return *handlers, signal.pthread_sigmask(signal.SIG_BLOCK, ())


@forks
@pytest.mark.parametrize("handler", [signal.SIG_DFL, lambda *_: None])
def test_a_forked_child_has_the_programs_handlers(client, name, handler):
    outer = signal.signal(signal.SIGTERM, handler)
    try:
        before = signal_state()
        model = Sequence()
        with remote.distribute(
            model, sgd(model), client, name=name
        ) as optimizer:
            train(model, optimizer, BATCHES[:1])
            with DeferredInterrupt():  # as for a loader that starts in a step
                during = signal_state()
                assert status_of_child(lambda: signal_state() != before) == 0
                assert signal_state() == during != before
    finally:
        signal.signal(signal.SIGTERM, outer)


@forks
def test_a_signal_right_after_a_fork_ends_the_child(client, name):
    model = Sequence()
    with remote.distribute(model, sgd(model), client, name=name) as optimizer:
        train(model, optimizer, BATCHES[:1])
        reader, writer = os.pipe()
        if not (pid := os.fork()):
            os.close(writer)
            os._exit(len(os.read(reader, 1)))
        os.kill(pid, signal.SIGTERM)
        os.close(reader), os.close(writer)
        assert (
            os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == -signal.SIGTERM
        )


@pytest.mark.filterwarnings("ignore:The PyTorch API of nested")
def test_any_batch_can_be_counted():
    class Unreadable(dict):
        def values(self):
            raise NotImplementedError

    counter = ExampleCounter(torch.utils.data.DataLoader(range(10), 4))
    nested = torch.nested.nested_tensor([torch.ones(1), torch.ones(3)])
    assert [counter.count(x) for x in (nested, [nested], Unreadable())] == [
        2,
        2,
        4,
    ]


@pytest.mark.parametrize(
    "options", [{"sync": paramo.BSP()}, {"dense": "allreduce"}]
)
def test_examples_may_be_any_number(client, name, options):
    model = Sequence()
    expected = trained_plainly(model)
    counts = (
        32.0,
        torch.tensor(32.0),
        np.float32(32),
        torch.tensor([32]),
        0.4,
        31.6,
    )
    with remote.distribute(
        model, sgd(model), client, name=name, **options
    ) as ours:
        for ids, examples in zip(BATCHES, 2 * counts, strict=True):
            ours.zero_grad()
            model(ids).backward()
            for wrong in float("nan"), -1, "32", ids:
                with pytest.raises(paramo.InvalidArgument, match="examples is"):
                    ours.step(examples=wrong)
            ours.step(examples=examples)
        close(dict(model.state_dict()), expected)
