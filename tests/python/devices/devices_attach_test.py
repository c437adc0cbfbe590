"""The copies of an attached model on a device."""

import copy

import pytest

torch = pytest.importorskip("torch")

from support.attached_shop import ITEMS, distribute  # noqa: E402
from batch_kinds import each_kind  # noqa: E402, F401
from counting_device import DEVICE, counting, needs_counts  # noqa: E402
from paramo.torch import attach  # noqa: E402
from torch import nn  # noqa: E402


class Fields(nn.Module):
    def __init__(self, count):
        super().__init__()
        self.bags = nn.ModuleList(nn.EmbeddingBag(20, 2) for _ in range(count))
        self.top = nn.Linear(2 * count, 1)

    def forward(self, ids):
        return self.top(torch.cat([bag(ids) for bag in self.bags], 1))


@needs_counts
@pytest.mark.parametrize("tables", [1, 6])
def test_a_pass_copies_once_each_way(cluster, name, tables, request, kind):
    """The kernels need only the rows. PyTorch's operators also need a plan from
    the host, for which the ids go there."""
    plain = Fields(tables)
    distribute(copy.deepcopy(plain), cluster, name).close()
    attached = attach(served := Fields(tables).to(DEVICE), name, cluster)
    ids = ITEMS.to(DEVICE)
    with counting() as counts:
        output = served(ids)
    has_kernels = request.node.callspec.params["kind"] == "cuda"
    copies = counts.downloads, counts.uploads
    assert copies == ((0, 1) if has_kernels else (1, 2))
    torch.testing.assert_close(output.cpu(), plain(ITEMS))
    with counting() as counts:
        attached.refresh()
    assert (counts.downloads, counts.uploads) == (0, 1)


@needs_counts
@pytest.mark.parametrize("moves_later", [False, True])
def test_a_switch_waits_for_its_requests_and_not_for_the_device(
    cluster, name, moves_later, monkeypatch
):
    """A wait for the device would break the capture of a CUDA graph."""
    model, served = nn.Linear(1, 1), nn.Linear(1, 1)
    with distribute(model, cluster, name) as optimizer:
        served.to("cpu" if moves_later else DEVICE)
        attached, before = attach(served, name, cluster), model.bias.item()
        served.to(DEVICE)(torch.ones(1, device=DEVICE))
        model(torch.ones(1)).backward()
        optimizer.step()
    own, after, seen, whole = served.bias, model.bias.item(), [], []
    monkeypatch.setattr(torch.counting, "synchronize", whole.append)
    monkeypatch.setattr(
        torch.counting.Event,
        "synchronize",
        lambda _: seen.append((served.bias.item(), own.item())),
    )
    attached.refresh()
    assert before != after == own.item()
    assert whole == [DEVICE] * moves_later
    # After staging, and before and after the module's own tensors change.
    expected = [(before, before), (after, before), (after, after)]
    assert seen[:3] == ([] if moves_later else expected)
