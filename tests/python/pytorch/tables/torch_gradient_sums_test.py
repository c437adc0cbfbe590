"""Sums of gradients that lie in several places: those of several calls of a
table, and slices of a wider array."""

import re
from pathlib import Path

import pytest

import paramo

torch = pytest.importorskip("torch", reason="torch is not installed")

from torch import nn  # noqa: E402

from paramo.torch import distribute  # noqa: E402

# Each takes [n, 8, dim] and returns [n, 4, dim].
LAYOUTS = {
    "slice": lambda x: x[:, 1:5],
    "every other": lambda x: x[:, ::2],
    "expanded": lambda x: x[:, :1].expand(-1, 4, -1),
    "transposed": lambda x: x[:, :4].swapaxes(0, 1).contiguous().swapaxes(0, 1),
}


def peak_resident_bytes():
    status = Path("/proc/self/status").read_text()
    return int(re.search(r"VmHWM:\s*(\d+)", status)[1]) * 1024


@pytest.fixture
def convert(address, name):
    with paramo.connect(address) as client:

        def start(model):
            plain = torch.optim.SGD(model.parameters(), 0.1)
            return distribute(model, plain, client, name=name)

        yield start


@pytest.mark.parametrize("padding", [None, 2])
@pytest.mark.parametrize(
    ("mode", "is_weighted"), [("sum", False), ("sum", True), ("mean", False)]
)
def test_three_calls_give_the_bits_of_one(convert, mode, is_weighted, padding):
    torch.manual_seed(0)
    model = nn.EmbeddingBag(5, 19, mode=mode, padding_idx=padding)
    # One call has empty and long bags, one has single ids, and one has none.
    lengths = torch.tensor([3, 0, 7, 1, 6, 1, 1, 1])
    bounds = torch.cat([lengths.new_zeros(1), lengths.cumsum(0)])
    ids, weights = torch.randint(5, (20,)), torch.rand(20)
    grads = torch.randn(8, 32)[:, :19]

    def gradient(*ranges):
        model.zero_grad()
        outputs = []
        for first, end in ranges:
            own = slice(bounds[first], bounds[end])
            offsets = bounds[first:end] - bounds[first]
            scales = weights[own] if is_weighted else None
            outputs.append(model(ids[own], offsets, scales))
        torch.autograd.backward(outputs, [grads[a:b] for a, b in ranges])
        return model.weight.grad[:].clone()

    with convert(model):
        whole = gradient((0, 8))
        assert whole.any()
        assert gradient((0, 5), (5, 5), (5, 8)).equal(whole)


@pytest.mark.parametrize("layout", LAYOUTS)
def test_a_strided_gradient_gives_the_bits_of_its_copy(convert, layout):
    torch.manual_seed(0)
    model, ids = nn.Embedding(5, 19, padding_idx=2), torch.randint(5, (7, 4))
    strided, sums = LAYOUTS[layout](torch.randn(7, 8, 19)), []
    with convert(model):
        for grad in (strided, strided.contiguous()):
            model.zero_grad()
            model(ids).backward(grad)
            sums.append(model.weight.grad[:].clone())
    assert sums[0].any() and sums[0].equal(sums[1])


@pytest.mark.parametrize("layout", ["two calls", "slice", "expanded"])
def test_large_gradients_are_not_copied(convert, layout):
    # The allocator takes a block of 64 MiB straight from the kernel.
    shape = 4096, 4, 1024
    if layout == "two calls":
        grads = [torch.ones(shape)] * 2
    else:
        grads = [LAYOUTS[layout](torch.ones(4096, 8, 1024))]
    model, ids = nn.Embedding(4, 1024), torch.arange(4).expand(shape[:2])
    with convert(model):
        model(ids[:1]).backward(grads[0][:1])  # loads what a first pass needs
        model.zero_grad()
        outputs = [model(ids) for _ in grads]
        outputs[0].data_ptr()  # fills all of them
        Path("/proc/self/clear_refs").write_text("5")
        before = peak_resident_bytes()
        torch.autograd.backward(outputs, grads)
        assert peak_resident_bytes() - before < 32 << 20
        assert model.weight.grad[:, 0].tolist() == [4096 * len(grads)] * 4
