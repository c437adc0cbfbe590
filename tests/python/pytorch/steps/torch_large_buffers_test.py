"""A step copies a large buffer only if workers must exchange it."""

import threading
import warnings

import pytest
from support.jobs import run_workers
from support.waiting import TIMEOUT

import paramo

torch = pytest.importorskip("torch", reason="torch is not installed")
remote = pytest.importorskip("paramo.torch")
from paramo.torch import private  # noqa: E402

nn = torch.nn

SLOTS = 2_100_000  # the two buffers then have more than 16 MB
HYBRID = {"dense": "allreduce"}


class Counting(nn.Module):
    def __init__(self):
        super().__init__()
        self.items, self.top = nn.Embedding(8, 2), nn.Linear(2, 1)
        self.register_buffer("counts", torch.zeros(SLOTS, dtype=torch.int32))
        self.register_buffer("sums", torch.zeros(SLOTS))

    def forward(self, ids):
        self.counts[ids] += 1
        self.sums.data[ids] += 0.5
        return self.top(self.items(ids)).square().mean()


class LargeOperators(private.TorchDispatchMode):
    """Lists the operators that read or write a whole buffer."""

    def __init__(self):
        super().__init__()
        self.found = []

    def __torch_dispatch__(self, func, types, args=(), kwargs=None):
        tensors = filter(torch.is_tensor, private.tree_leaves(args))
        is_partial = func.is_view or "index" in str(func)
        if not is_partial and any(x.numel() >= SLOTS for x in tensors):
            self.found.append(func)
        return func(*args, **(kwargs or {}))


def start(client, name, **options):
    plain = torch.optim.SGD((model := Counting()).parameters(), 0.1)
    options |= {"name": name, "checkpoint_steps": None}
    return model, remote.distribute(model, plain, client, **options)


def train(model, optimizer, keys):
    for key in keys:
        optimizer.zero_grad()
        model(torch.tensor([key])).backward()
        optimizer.step()


@pytest.mark.parametrize("options", [{}, {"sync": paramo.BSP()}, HYBRID])
def test_one_worker_only_saves_a_large_buffer(address, name, options):
    with paramo.connect(address) as client:
        model, optimizer = start(client, name, **options)
        with optimizer:
            train(model, optimizer, [0, 1, 1, 2])
            with LargeOperators() as operators:
                train(model, optimizer, [1, 3])
            assert not operators.found
        remote.attach(stored := Counting(), name, client).close()
    assert stored.counts[:5].tolist() == [1, 3, 1, 1, 0]
    assert stored.sums.equal(stored.counts / 2)


def test_an_error_after_a_write_saves_the_large_buffers(address, name):
    with paramo.connect(address) as client:
        model, optimizer = start(client, name)
        with pytest.raises(KeyError), optimizer:
            train(model, optimizer, [0, 1, 1])
            nn.init.zeros_(model.top.weight)  # the save leaves this out
            raise KeyError
        remote.attach(stored := Counting(), name, client).close()
    assert stored.counts[:3].tolist() == [1, 2, 0]
    assert stored.sums.equal(stored.counts / 2)


def test_a_joiner_shares_the_large_buffers_of_a_lone_worker(address, name):
    is_running = threading.Event()

    def work(client, member):
        assert member == 0 or is_running.wait(TIMEOUT)
        model = Counting()
        plain = torch.optim.SGD(model.parameters(), 0.1)
        with remote.replicate(
            model, plain, client, name=name, max_workers=2, lease=60
        ) as optimizer:
            if member == 0:
                train(model, optimizer, [0, 1])
                is_running.set()
            while optimizer.mean(float(member)) != 0.5:
                train(model, optimizer, [2])
            train(model, optimizer, [4 + member] * 3)
        return model

    with pytest.warns(remote.DenseTrafficWarning):
        first, joiner = run_workers(address, 2, work)
    assert first.sums.equal(joiner.sums) and first.counts.equal(joiner.counts)
    assert joiner.sums[[0, 1, 4, 5]].tolist() == [0.5, 0.5, 0.75, 0.75]


@pytest.mark.parametrize("kinds", [None, {"counts": "local", "sums": "local"}])
def test_two_workers_are_told_once_how_to_keep_buffers(address, name, kinds):
    def work(client, rank):
        model, optimizer = start(client, name, workers=2, kinds=kinds, **HYBRID)
        with optimizer:
            train(model, optimizer, [rank] * 4)
        return model.sums[:2].tolist()

    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        sums = run_workers(address, 2, work)
    assert sums == ([[2, 0], [0, 2]] if kinds else [[1, 1]] * 2)
    advice = 'kinds={"counts": "local", "sums": "local"}'
    assert [advice in str(x.message) for x in caught] == [True] * 2 * (
        not kinds
    )
