"""`torch.compile` of the layers that take the outputs of tables."""

import copy

import pytest

import paramo

torch = pytest.importorskip("torch")
from functorch.compile import make_boxed_func  # noqa: E402
from torch import nn  # noqa: E402
from torch._dynamo.backends.common import aot_autograd  # noqa: E402
from torch._dynamo.testing import CompileCounterWithBackend  # noqa: E402

import paramo.torch  # noqa: E402

pytestmark = pytest.mark.filterwarnings("ignore:.*(deprecated|not a leaf)")
# The compiler would assume that sizes which are equal at first stay equal.
LENGTHS = 5, 7, 2, 11, 6


class Attention(nn.Module):
    def __init__(self):
        super().__init__()
        self.query = nn.Linear(4, 4, bias=False)

    def forward(self, items, times):
        x = (items + times).unsqueeze(1)
        attend = nn.functional.scaled_dot_product_attention
        return attend(self.query(x), x, x, is_causal=True)


class Projection(nn.Linear):
    """Inductor generates one kernel for it, which reads both inputs."""

    def __init__(self):
        super().__init__(4, 4, bias=False)

    def forward(self, items, times):
        return super().forward(items + times)


class Recommender(nn.Module):
    def __init__(self, dense=Attention):
        super().__init__()
        self.items, self.times = nn.Embedding(30, 4), nn.Embedding(30, 4)
        self.dense = dense()

    def forward(self, items, times):
        return self.dense(self.items(items), self.times(times))


@pytest.fixture
def client(address):
    torch.compiler.reset()
    torch.manual_seed(0)
    with paramo.connect(address) as client:
        yield client


def counting_backend():
    """Its graphs take only plain tensors, as generated kernels do."""

    def compile_forward(graph, _):
        def run(*inputs):
            assert set(map(type, inputs)) <= {torch.Tensor, nn.Parameter, int}
            return graph(*inputs)

        return make_boxed_func(run)

    return CompileCounterWithBackend(aot_autograd(fw_compiler=compile_forward))


def sgd(model):
    return torch.optim.SGD(model.parameters(), 0.1)


def batches():
    random = torch.Generator().manual_seed(0)
    return [
        tuple(torch.randint(30, (3, n), generator=random) for _ in range(2))
        for n in LENGTHS
    ]


def train(forward, optimizer, loader):
    for batch in loader:
        optimizer.zero_grad()
        forward(*batch).square().mean().backward()
        optimizer.step()


def trained_plainly(model):
    plain = copy.deepcopy(model)
    train(plain, sgd(plain), batches())
    return plain.state_dict()


def test_inductor_makes_one_graph_for_all_lengths(
    client, name, tmp_path, monkeypatch
):
    monkeypatch.setenv("TORCHINDUCTOR_CACHE_DIR", str(tmp_path))
    from torch._inductor import config

    monkeypatch.setattr(config, "compile_threads", 1)
    # Setting these up takes longer than compiling the kernel.
    monkeypatch.setattr(config, "pattern_matcher", False)
    monkeypatch.setattr(config, "fx_graph_cache", False)
    monkeypatch.setattr(config.cpp, "vec_isa_ok", False)
    if hasattr(config, "cpp_cache_precompile_headers"):
        monkeypatch.setattr(config, "cpp_cache_precompile_headers", False)
    model = Recommender(Projection)
    counter = CompileCounterWithBackend("inductor")
    expected = trained_plainly(model)
    model.dense.compile(backend=counter, fullgraph=True, dynamic=True)
    with paramo.torch.distribute(
        model, sgd(model), client, name=name, dense="allreduce"
    ) as optimizer:
        train(model, optimizer, optimizer.prefetch(batches()))
        torch.testing.assert_close(model.state_dict(), expected)
    assert counter.frame_count == 1
    assert list(tmp_path.rglob("*.so"))


def test_a_whole_model_has_one_graph_and_one_pull(client, name):
    model, counter = Recommender(), counting_backend()
    expected = trained_plainly(model)
    compiled = torch.compile(model, backend=counter, dynamic=True)
    with paramo.torch.distribute(model, sgd(model), client, name=name) as made:
        train(compiled, made, batches()[:1])  # the first step makes more calls
        calls = client.stats["calls"]
        train(compiled, made, batches()[1:])
        assert client.stats["calls"] - calls == 2 * len(LENGTHS[1:])
        torch.testing.assert_close(model.state_dict(), expected)
    assert counter.frame_count == 1
    assert "scaled_dot_product_attention" in counter.graphs[0].code


def test_a_graph_takes_views_and_changes_outputs_in_place(client, name):
    def dense(flat, late, changed):
        changed *= 2
        return flat.sum() * late.sum() * changed, flat

    def through(model, function):
        def forward(items, times):
            flat = model.items(items).view(-1, 4)
            late = model.times(times)[1:].flatten(1)
            result, same = function(flat, late, model.items(times))
            return (result + same.sum()).tanh()

        return forward

    model, counter = Recommender(), counting_backend()
    plain = copy.deepcopy(model)
    train(through(plain, dense), sgd(plain), batches())
    fast = torch.compile(dense, backend=counter, fullgraph=True, dynamic=True)
    # The manual advises defer=False for such a graph on older releases.
    options = {"name": name, "defer": torch.__version__ >= "2.13"}
    with paramo.torch.distribute(model, sgd(model), client, **options) as made:
        train(through(model, fast), made, batches())
        torch.testing.assert_close(model.state_dict(), plain.state_dict())
    assert counter.frame_count == 1


def test_a_failed_pull_raises_its_own_error_from_a_graph(client, name):
    model, counter = nn.Embedding(5, 2), counting_backend()
    sine = torch.compile(lambda x: x.sin(), backend=counter, fullgraph=True)
    with paramo.torch.distribute(model, sgd(model), client, name=name):
        sine(model(torch.arange(3)))
        output = model(torch.arange(3))
        with paramo.connect(client.address) as other:
            other.drop(model._rows.name)
        with pytest.raises(paramo.NotFound):
            sine(output)
    assert counter.frame_count == 1


def test_a_compiled_step_stops_compiling(client, name):
    model, batch = Recommender(Projection), batches()[0]
    plain = copy.deepcopy(model)
    train(plain, sgd(plain), [batch] * 7)
    frames, counts = torch._dynamo.utils.counters["frames"], []
    with paramo.torch.distribute(model, sgd(model), client, name=name) as ours:

        @torch.compile(backend="eager")
        def step():
            ours.zero_grad()
            model(*batch).square().mean().backward()
            ours.step()

        for _ in range(7):
            step()
            counts.append(frames["total"])
        torch.testing.assert_close(dict(model.state_dict()), plain.state_dict())
    assert 0 < counts[4] == counts[6]
