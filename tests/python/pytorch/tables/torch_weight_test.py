"""Operators on a table's weight and gradient match PyTorch, or raise."""

import copy
import io
from concurrent.futures import ThreadPoolExecutor

import pytest

import paramo

torch = pytest.importorskip("torch", reason="torch is not installed")
remote = pytest.importorskip("paramo.torch")
nn, optim, close = torch.nn, torch.optim, torch.testing.assert_close

IDS = torch.tensor([[0, 1], [1, 3]])
START = torch.linspace(-1, 2, 10).view(5, 2)
HUGE = 10**9


@pytest.fixture(scope="module")
def client(address):
    with paramo.connect(address) as client:
        yield client


def saved(value):
    stream = io.BytesIO()
    torch.save(value, stream)
    return torch.load(io.BytesIO(stream.getvalue()), weights_only=True)


def swap_rows(x):
    x[[0, 4]] = x[[4, 0]]


READS = {
    "clone": lambda x: x.detach().clone(),
    "norms": lambda x: x.data.norm(dim=1),
    "norm": lambda x: x.view(-1).norm() + x.norm(float("inf")) + x.norm(1),
    "mean": lambda x: x.mean() + x.sum() + (x + 1).sum() + x.std(),
    "extremes": lambda x: x.abs().min() + (x - 9).max() + x.isfinite().all(),
    "scores": lambda x: torch.ones(3, 2) @ x.T,
    "index": lambda x: x[[4, -4, 4]] + x[3] + x[1:4, :1] + x[IDS[0], 1],
    "mask": lambda x: x[x > 0],
    "select": lambda x: (
        x.index_select(0, IDS[1]) * x.index_select(1, IDS[0])[:2]
    ),
    "embedding": lambda x: nn.functional.embedding(IDS, x),
    "reshape": lambda x: x.T.reshape(-1)[2:7].to(torch.float64),
    "cat": lambda x: torch.cat([x, *x.split(2)]),
    "numpy": lambda x: torch.tensor(x.detach().cpu().numpy()),
    "list": lambda x: torch.tensor([x.tolist(), [r.tolist() for r in x]]),
    "like": lambda x: torch.ones_like(x).lerp_(x, 0.25) + x.new_ones(2),
    "vector": lambda x: nn.utils.parameters_to_vector([x]),
    "save": saved,
    "copy": copy.deepcopy,
}
WRITES = {
    "clamp": lambda x: x.data.clamp_(-0.1, 0.1),
    "add": lambda x: x.add_(0.5),
    "row": lambda x: x[1].zero_(),
    "column": lambda x: x.detach().T[1].add_(torch.arange(5)),
    "set": lambda x: x.__setitem__(slice(2, None, 2), 1),
    "swap": swap_rows,
    "data": lambda x: setattr(x, "data", x.data.flip(0)),
    "normalize": lambda x: x.div_(x.norm(dim=1, keepdim=True) + 1),
    "out": lambda x: torch.mul(START, 3, out=x.data),
    "foreach": lambda x: torch._foreach_mul_([x, torch.ones(1)], 2),
    "normal": nn.init.xavier_normal_,
}


def wrap(module, plain, client, name):
    return remote.distribute(module, plain, client, name=f"{name}-model")


def compare(client, name, run, created=True):
    """Runs `run(module, optimizer)` on a local weight and on a table.

    Without `created`, that happens before `distribute` creates the table.
    """
    results = []
    for kind, options in (
        (nn, {}),
        (remote, {"cluster": client, "name": name}),
    ):
        module = kind.Embedding.from_pretrained(START.clone(), False, **options)
        optimizer = optim.SGD(module.parameters(), 0.5)
        if kind is remote and created:
            optimizer = wrap(module, optimizer, client, name)
        if created:
            module(IDS).square().sum().backward()
            optimizer.step()
            module(IDS + 1).sum().backward()
        torch.manual_seed(0)
        result = run(module, optimizer)
        results.append(result if result is None else result.clone())
        if kind is remote and not created:
            optimizer = wrap(module, optimizer, client, name)
        optimizer.step()
        optimizer.zero_grad()
        module(IDS).square().sum().backward()
        results.append(state(module, optimizer))
    optimizer.close()
    close(results[2:], results[:2])


def state(module, optimizer):
    optimizer.step()
    return module.state_dict()


@pytest.mark.parametrize("grad", [False, True], ids=["weight", "grad"])
@pytest.mark.parametrize("mode", [torch.no_grad, torch.inference_mode])
def test_reads_match_pytorch(client, name, mode, grad):
    def run(module, _):
        x = module.weight.grad if grad else module.weight
        with mode():
            return torch.cat([read(x).flatten() for read in READS.values()])

    compare(client, name, run)


@pytest.mark.parametrize("target", ["weight", "grad", "initial weight"])
@pytest.mark.parametrize("write", WRITES)
def test_writes_match_pytorch(client, name, write, target):
    def run(module, _):
        with torch.no_grad():
            weight = module.weight
            WRITES[write](weight.grad if target == "grad" else weight)

    compare(client, name, run, created=target != "initial weight")


def decay(weight):
    weight.grad.add_(weight.detach(), alpha=0.1)


def add_saved_gradient(module):
    earlier = module.weight.grad.clone()
    module.zero_grad()
    module(IDS[0]).sum().backward()
    module.weight.grad += earlier
    module.weight.grad = module.weight.grad - 3 * earlier


@pytest.mark.parametrize(
    "use",
    [
        lambda m: m.weight.square().sum().backward(),
        lambda m: (m(IDS) @ m.weight.T).logsumexp(2).sum().backward(),
        lambda m: m.weight[IDS].sum().backward(),
        lambda m: decay(m.weight),
        lambda m: setattr(m.weight, "grad", START.clone()),
        lambda m: nn.utils.clip_grad_value_(m.parameters(), 0.5),
        lambda m: nn.utils.clip_grad_norm_(m.parameters(), 0.5),
        lambda m: m.zero_grad(set_to_none=False),
        lambda m: m.double().float().to("cpu").weight.grad.mul_(2),
        lambda m: m(IDS).sum().backward(inputs=[m.weight]),
        lambda m: torch.autograd.grad(m(IDS).sum() + m(IDS[1]).sum(), m.weight)[
            0
        ],
        lambda m: m.weight.register_hook(torch.neg) and None,
        lambda m: m.weight.register_post_accumulate_grad_hook(decay) and None,
        add_saved_gradient,
    ],
)
def test_gradients_match_pytorch(client, name, use):
    compare(client, name, lambda module, _: use(module))


def swap_data(module):
    weight = module.weight
    kept, row = weight.data, weight.detach()[1]
    weight.data = START.flip(0)
    seen = [module(IDS[0]).detach().clone(), kept.clone(), row.clone()[None]]
    kept.mul_(2)
    weight.data = kept
    row.add_(1)  # it is a view of the weight again
    weight.data = weight.data.clamp_(max=2)
    return torch.cat([*seen, kept])


def swap_the_gradients_data(module):
    grad = module.weight.grad
    kept = grad.data
    grad.data = START.clone()
    seen = [module.weight.grad.clone(), kept.clone()]
    module.weight.grad.data = kept
    return torch.cat([*seen, grad])


def keep_the_gradient(module):
    kept = module.weight.grad
    assert module.weight.grad is kept
    module(IDS[0] + 3).sum().backward()
    seen = [kept + torch.zeros(5, 2)]
    module.zero_grad(set_to_none=False)
    module(IDS[1]).sum().backward()
    kept.mul_(3)
    seen.append(module.weight.grad.clone())
    module.zero_grad()
    module(IDS[0]).sum().backward()
    return torch.cat([*seen, kept])


def accumulate_in_a_buffer(module):
    buffer = torch.zeros(12)
    module.weight.grad = buffer[2:].view(5, 2)
    module(IDS).sum().backward()
    buffer[-1] = 4
    module(IDS[0]).sum().backward()
    return buffer.mul_(0.5)


@pytest.mark.parametrize("created", [False, True])
def test_replacing_data_leaves_earlier_views_alone(client, name, created):
    compare(client, name, lambda module, _: swap_data(module), created)


@pytest.mark.parametrize(
    "use", [swap_the_gradients_data, keep_the_gradient, accumulate_in_a_buffer]
)
def test_a_kept_gradient_matches_pytorch(client, name, use):
    compare(client, name, lambda module, _: use(module))


def test_a_kept_gradient_outlives_a_step(client, name):
    def run(module, optimizer):
        kept = module.weight.grad
        optimizer.step()
        module(IDS).sum().backward()
        return kept.div_(2)

    compare(client, name, run)


def test_data_that_cannot_be_shared_is_refused(client, name):
    module = remote.Embedding(5, 2, cluster=client, name=name)
    local = nn.Parameter(START.clone())
    with pytest.raises(paramo.InvalidArgument, match="no memory"):
        local.data = module.weight.data
    with pytest.raises(paramo.InvalidArgument, match="of a view"):
        module.weight[0].data = START[0]
    close(local, START)
    module.weight.data = values = START.clone()
    close(module(IDS), START[IDS])
    values[0] = 0
    with pytest.raises(paramo.InvalidArgument, match="holds a copy"):
        module(IDS)


@pytest.mark.parametrize("mode", [torch.enable_grad, torch.no_grad])
def test_a_deferred_output_becomes_a_parameters_data(client, name, mode):
    module = nn.Embedding.from_pretrained(START.clone(), False)
    prompt = nn.Parameter(torch.zeros(2, 2))
    optimizer = optim.SGD(module.parameters())
    with remote.distribute(module, optimizer, client, name=name), mode():
        output = module(IDS[1])
        prompt.data = output
        close(prompt.detach().clone(), START[IDS[1]])


def test_averaging_the_weights_matches_pytorch(client, name):
    def run(module, optimizer):
        averaged = optim.swa_utils.AveragedModel(module)
        for _ in range(3):
            optimizer.step()
            averaged.update_parameters(module)
        return averaged(IDS).detach()

    compare(client, name, run)


def test_a_huge_table_is_used_by_rows_or_refuses(client, name):
    module = remote.Embedding(HUGE, 8, cluster=client, name=name)
    weight, last = module.weight, torch.tensor([HUGE - 1])
    nn.init.uniform_(weight, -0.01, 0.01)
    plain = optim.Adagrad(module.parameters(), 1)
    optimizer = wrap(module, plain, client, name)
    module(last).sum().backward()
    assert weight.shape == weight.grad.shape == (HUGE, 8)
    assert weight.grad[-1].eq(1).all() and weight.grad.mean() == 1 / HUGE
    close(nn.utils.clip_grad_norm_([weight], 1), torch.tensor(8.0).sqrt())
    optimizer.step()
    assert saved(optimizer.state_dict())["state"][0]["keys"].equal(last)
    with torch.no_grad():
        weight[5:7] = 3
        assert module(torch.tensor([4, 5])).max(1)[0].gt(1).tolist() == [0, 1]
        assert weight[last].add(1).abs().max() <= 0.0101
        with pytest.raises(IndexError, match=f"index {HUGE} is out"):
            weight[last + 1]
        for use in (torch.sum, torch.Tensor.neg_, list, saved):
            with pytest.raises(paramo.InvalidArgument, match="module.topk"):
                use(weight)
        with pytest.raises(paramo.InvalidArgument, match="gradient at once"):
            weight.grad.std()
    with pytest.raises(paramo.InvalidArgument, match="call the module"):
        nn.functional.embedding(last, weight)
    optimizer.close()


@pytest.mark.parametrize("dense", ["servers", "allreduce"])
def test_the_indexed_rows_of_a_huge_table_train(address, name, dense):
    def loss(module):
        weight = module.weight
        picked = weight[IDS] * weight[[-1, 1]] + weight[IDS[0], 1:]
        shared = nn.functional.embedding(IDS, weight, 3, sparse=True)
        return (picked + shared * module(IDS + 1)).square().mean()

    def train(module, optimizer):
        for _ in range(3):
            optimizer.zero_grad()
            for _ in range(2):
                loss(module).backward()
            nn.utils.clip_grad_norm_(module.parameters(), 1)
            optimizer.step()
        return module.weight.detach()[keys].clone()

    keys = torch.tensor([0, 1, 2, 3, 4, -1])
    with remote.building():
        module = nn.Embedding(HUGE, 2)
    adagrad = optim.Adagrad(module.parameters(), 0.1)
    with (
        paramo.connect(address) as client,
        remote.distribute(
            module, adagrad, client, name=name, dense=dense
        ) as ours,
    ):
        first = module.weight.detach()[keys].clone()
        trained = train(module, ours)
        with pytest.raises(IndexError):
            module.weight[torch.tensor([HUGE])]
        for view in 5, slice(1, 4):
            with pytest.raises(paramo.InvalidArgument, match="list or tensor"):
                module.weight[view].sum().backward()
    plain = nn.Embedding.from_pretrained(first, freeze=False)
    close(trained, train(plain, optim.Adagrad(plain.parameters(), 0.1)))


@pytest.mark.parametrize(
    "count, use, message",
    [
        (None, lambda p: p.square().sum().backward(), "placeholder"),
        (None, nn.init.normal_, "placeholder"),
        (2, lambda p: p.grad[0].zero_(), "one row per used key"),
        (2, lambda p: p.data.mul_(2), "omits the keys outside"),
    ],
)
def test_an_inexact_use_is_refused(client, name, count, use, message):
    module = remote.Embedding(count, 2, cluster=client, name=name)
    with wrap(module, optim.SGD(module.parameters()), client, name):
        module(IDS).sum().backward()
        assert module.weight.grad.flatten().abs().sum() == 8
        with pytest.raises(paramo.InvalidArgument, match=message):
            use(module.weight)


def test_a_use_that_cannot_be_exact_warns(client, name):
    module = remote.Embedding(None, 2, cluster=client, name=name)
    with wrap(module, optim.SGD(module.parameters()), client, name):
        module(IDS).sum().backward()
        with pytest.warns(remote.DifferenceWarning, match="row per used key"):
            module.weight.grad.mean()


def test_a_gradient_that_cannot_reach_hashed_rows_is_refused(client, name):
    module = remote.Embedding(None, 2, cluster=client, name=name)
    with wrap(module, optim.SGD(module.parameters()), client, name):
        with pytest.raises(paramo.InvalidArgument, match="row per used key"):
            module.weight.grad = torch.ones(1, 1)
        module.weight.register_hook(torch.zeros_like)
        with pytest.raises(paramo.InvalidArgument, match="embedding's output"):
            module(IDS).sum().backward()


def test_each_read_of_the_weight_sees_the_writes_of_others(client, name):
    module = remote.Embedding(5, 2, cluster=client, name=name)
    plain = optim.SGD(module.parameters())
    with wrap(module, plain, client, name), torch.no_grad():
        kept = module.weight.detach().clone()
        client.table(name).assign(range(5), START.numpy())
        close(torch.eye(2) @ module.weight.T, START.T)
        assert not kept.equal(START)


def test_a_deferred_output_is_multiplied_with_the_weight(client, name):
    results = []
    for converts in (False, True):
        module = nn.Embedding.from_pretrained(START.clone(), False)
        optimizer = optim.SGD(module.parameters(), 1)
        if converts:
            optimizer = remote.distribute(module, optimizer, client, name=name)
        (module(IDS) @ module.weight.T).logsumexp(2).sum().backward()
        results.append(state(module, optimizer))
    optimizer.close()
    close(*results)


@pytest.mark.filterwarnings("ignore")  # of graph breaks
def test_a_compiled_step_matches_pytorch(client, name):
    def run(module, optimizer):
        module(IDS).square().sum().backward()
        nn.utils.clip_grad_norm_(module.parameters(), 0.1)
        optimizer.step()

    compiled = torch.compile(run, backend="eager")

    def compile_for_a_table(module, optimizer):
        is_table = isinstance(module, remote.Embedding)
        (compiled if is_table else run)(module, optimizer)

    compare(client, name, compile_for_a_table)


def test_topk_matches_pytorch(client, name):
    module = nn.Embedding.from_pretrained(START.clone(), False)
    queries = torch.tensor([[1.0, 2], [-1, 0]])
    optimizer = optim.SGD(module.parameters())
    with remote.distribute(module, optimizer, client, name=name):
        close(module.topk(queries, 3), tuple((queries @ START.T).topk(3)))


def test_a_write_by_every_worker_is_applied_once(address, name):
    def work(_):
        module = nn.Embedding.from_pretrained(START.clone(), False)
        with (
            paramo.connect(address) as client,
            remote.distribute(
                module,
                optim.SGD(module.parameters(), 1),
                client,
                name=name,
                sync=paramo.BSP(),
                workers=2,
            ) as optimizer,
        ):
            for _ in range(3):
                optimizer.zero_grad()
                module(torch.arange(5)).sum().backward()
                optimizer.step()
                module.weight.data.mul_(0.5)
            return module.weight.detach().clone()

    with ThreadPoolExecutor() as pool:
        for result in pool.map(work, range(2)):
            close(result, START / 8 - 7 / 8)
