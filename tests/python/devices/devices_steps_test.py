"""Whole steps on a device: their results, and the work that they cause."""

import threading
import tracemalloc

import pytest

torch = pytest.importorskip("torch")

from counting_device import DEVICE, counting, needs_counts  # noqa: E402
from support import random_loops, second_order  # noqa: E402
from support.replicas import WAIT, in_threads  # noqa: E402
from torch import nn  # noqa: E402

import paramo  # noqa: E402
import paramo.torch as remote  # noqa: E402

LOOPS = "plain", "clip", "clip values", "own clip", "scaler", "accumulate"
# After the steps 1, 2, 4 and so on, a run compares each of its tensors.
WARM_UP = ("scaler", "plain") * 9


@pytest.mark.parametrize("seed", range(1000, 1004))
def test_random_loops_match_pytorch(cluster, seed):
    random_loops.compare(cluster, seed, 4, DEVICE)


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(1004, 1040))
def test_many_random_loops_match_pytorch(cluster, seed):
    random_loops.compare(cluster, seed, 10, DEVICE)


@pytest.mark.parametrize("dense", ["servers", "allreduce", "external"])
def test_second_order_steps_match_or_are_refused(cluster, name, dense):
    second_order.compare(cluster, name, dense, DEVICE)


class Net(nn.Module):
    """Its own operators do not depend on its size."""

    def __init__(self, size):
        super().__init__()
        self.bags = nn.ModuleList(nn.EmbeddingBag(9, 2) for _ in range(size))
        self.gains = nn.ParameterList(torch.ones(2) for _ in range(size))

    def forward(self, ids):
        pooled = torch.cat([bag(ids) for bag in self.bags], 1)
        return (pooled * torch.cat(list(self.gains))).square().sum()


def take_step(loop, model, optimizer, scaler, has_peers):
    ids = torch.arange(8).view(4, 2).to(DEVICE)
    optimizer.zero_grad()
    if loop == "accumulate":  # PyTorch would add each dense gradient alone
        model.gains.requires_grad_(False)
        model(ids).backward()
        model.gains.requires_grad_()
    (scaler.scale(model(ids)) if loop == "scaler" else model(ids)).backward()
    if has_peers and loop in ("clip", "clip values", "scaler"):
        optimizer.average_gradients()
    if loop == "clip":
        nn.utils.clip_grad_norm_(model.parameters(), 0.1)
    elif loop == "clip values":
        nn.utils.clip_grad_value_(model.parameters(), 0.1)
    elif loop == "own clip":
        optimizer.clip_grad_norm_(0.1)
    if loop == "scaler":
        scaler.step(optimizer)
        scaler.update()
    else:
        optimizer.step()


def count_steps(address, name, dense, workers, size):
    """Returns the work of all workers in one step of each loop, without the
    operator with which each call of a table copies its ids."""
    together = threading.Barrier(workers, timeout=WAIT)
    options = {"dense": dense, "workers": workers, "tables": ["bags"]}
    if dense == "servers":
        options["sync"] = paramo.BSP()
    if dense != "external":
        options["checkpoint_steps"] = None

    def work(cluster, _):
        model, found = Net(size).to(DEVICE), {}
        scaler = torch.amp.GradScaler(DEVICE.type)
        decaying = {"params": model.gains, "weight_decay": 0.1}
        plain = torch.optim.Adam(
            [{"params": model.bags.parameters()}, decaying]
        )
        with remote.distribute(
            model, plain, cluster, name=name, scaler=scaler, **options
        ) as optimizer:
            for loop in (*WARM_UP, *LOOPS):
                together.wait()
                with counting() as counts:
                    together.wait()
                    take_step(loop, model, optimizer, scaler, workers > 1)
                    together.wait()
                together.wait()
                calls = workers * size * (1 + (loop == "accumulate"))
                found[loop] = counts, counts.operators - calls
        return found

    return in_threads(address, workers, work)[0]


@needs_counts
@pytest.mark.parametrize(
    ("dense", "workers"),
    [("servers", 1), ("servers", 2), ("allreduce", 2), ("external", 1)],
)
def test_work_grows_with_neither_tables_nor_parameters(
    address, name, dense, workers
):
    few, many = (
        count_steps(address, f"{name}-{size}", dense, workers, size)
        for size in (2, 5)
    )
    assert few == many
    if dense == "external":  # one wait is the test's own upload of the ids
        waits = [many[x][0].waits - 1 for x in ("plain", "clip", "own clip")]
        assert waits == [2, 3, 3]


def test_a_group_without_ids_has_gradients_without_rows(cluster, name):
    model = nn.ModuleList(nn.Embedding(9, x) for x in (4, 1)).to(DEVICE)
    plain = torch.optim.SGD(model.parameters(), 0.1)
    with remote.distribute(model, plain, cluster, name=name) as optimizer:
        for count in 3, 0:
            optimizer.zero_grad()
            rows, gains = (x(torch.arange(count).to(DEVICE)) for x in model)
            (rows * gains).sum().backward()
            optimizer.step()
        assert [x.weight.grad.norm().item() for x in model] == [0, 0]


def test_pulled_rows_are_staged_only_in_pinned_memory(cluster, name):
    """Python traces NumPy's arrays, but neither pinned memory nor a pull's."""
    model = nn.Embedding(512, 512, sparse=True).to(DEVICE)
    plain, ids = torch.optim.SGD(model.parameters(), 1), torch.arange(512)
    expected = model.weight.detach().cpu()
    with remote.distribute(model, plain, cluster, name=name):
        model(ids.to(DEVICE)).cpu()
        tracemalloc.start()
        try:
            found = model(ids.to(DEVICE)).cpu()
            peak = tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()
    assert found.equal(expected) and peak < expected.nbytes / 2
