"""The test device itself, and the copies between the host and a device."""

import copy
import gc
import os
import weakref

import pytest

torch = pytest.importorskip("torch")

from counting_device import DEVICE, Counts, counting, needs_counts  # noqa: E402
from torch import nn  # noqa: E402

from paramo.torch.tensor import transfer  # noqa: E402


def mixed_tensors():
    return [
        torch.tensor([True, False, True]),
        torch.arange(6.0).view(2, 3).T,
        torch.tensor(2**40),
        torch.empty(0, 4),
        torch.arange(5, dtype=torch.bfloat16),
        torch.arange(9)[3::7],
    ]


def test_the_device_trains_as_the_cpu_does():
    torch.manual_seed(0)
    plain = nn.Sequential(
        nn.EmbeddingBag(9, 4), nn.BatchNorm1d(4), nn.ReLU(), nn.Linear(4, 1)
    )
    moved, ids = copy.deepcopy(plain), torch.randint(9, (6, 2))
    for model, device in ((plain, "cpu"), (moved, DEVICE)):
        optimizer = torch.optim.SGD(model.parameters(), 0.1)
        model.to(device)(ids.to(device)).square().mean().backward()
        optimizer.step()
    torch.testing.assert_close(
        copy.deepcopy(moved).cpu().state_dict(), plain.state_dict()
    )


def test_the_device_refuses_host_operands():
    own = torch.ones(2, device=DEVICE)
    with pytest.raises(RuntimeError, match="device"):
        torch.cat([own, torch.ones(2)])
    with pytest.raises(TypeError, match="numpy"):
        own.numpy()


@needs_counts
def test_blocking_copies_and_reads_count_as_waits():
    with counting() as counts:
        own = torch.ones(2).to(DEVICE)
        assert (own * 2).sum().item() == 4
        assert own.cpu().tolist() == [1, 1]
    assert counts == Counts(uploads=1, downloads=1, waits=3)


@needs_counts
def test_views_and_allocations_are_not_operators():
    with counting() as counts:
        torch.empty(4, device=DEVICE).view(2, 2)[0].fill_(1).clone().neg()
    assert counts.operators == 3


@needs_counts
def test_non_blocking_copies_complete_at_the_next_wait():
    host = torch.ones(2, device=DEVICE).to("cpu", non_blocking=True)
    assert host.isnan().all()
    torch.accelerator.synchronize()
    assert host.tolist() == [1, 1]
    transfer.upload(host, DEVICE)
    host.zero_()
    with pytest.raises(RuntimeError, match="changed during its upload"):
        torch.accelerator.synchronize()


def test_tensors_of_mixed_types_and_strides_survive_a_round_trip():
    moved = transfer.upload_all(mixed_tensors(), DEVICE)
    assert {x.device for x in moved} == {DEVICE}
    back = transfer.download_all([*moved, torch.ones(1)])
    torch.testing.assert_close(back, [*mixed_tensors(), torch.ones(1)])


@needs_counts
def test_a_round_trip_makes_two_copies_and_waits_once():
    with counting() as counts:
        transfer.download_all(transfer.upload_all(mixed_tensors(), DEVICE))
    assert counts == Counts(uploads=1, downloads=1, waits=1)


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_leaves_inherited_garbage_alone():
    """To free memory of a side stream, the child would have to call CUDA."""
    gc.disable()
    try:
        cycle = [transfer.upload(torch.ones(2), DEVICE)]
        cycle.append(cycle)
        memory = weakref.ref(cycle[0])
        del cycle
        if not (child := os.fork()):
            gc.collect()
            os._exit(int(memory() is None))
    finally:
        gc.enable()
    assert os.waitpid(child, 0)[1] == 0
    gc.collect()
    assert memory() is None
