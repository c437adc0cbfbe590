"""Modules for PyTorch, held against PyTorch's own."""

import pytest

torch = pytest.importorskip("torch", reason="torch is not installed")

import paramo  # noqa: E402
from paramo.torch import DistributedOptimizer, EmbeddingBag  # noqa: E402

pytestmark = pytest.mark.two_servers

BAGS = {"a": (torch.tensor([3, 1, 3, 7]), torch.tensor([0, 2, 3])),
        # As many bags as values, and yet two are empty.
        "b": (torch.tensor([5, 5, 5]), torch.tensor([0, 3, 3]))}


@pytest.fixture
def start(address, name):
    """Returns a function that gives two hashed tables and their optimizer."""

    def build(rule=None, mode="sum", init=None):
        model = torch.nn.ModuleDict({
            key: EmbeddingBag(None, 4, mode=mode, cluster=client,
                              name=f"{name}-{key}", rule=rule or paramo.SGD(1),
                              init=init or paramo.Zeros())
            for key in BAGS})
        plain = torch.optim.SGD(model.parameters())
        return model, paramo.torch.distribute(model, plain, client, name=name)

    with paramo.connect(address) as client:
        yield build


def pool(model):
    return {key: model[key](*bag) for key, bag in BAGS.items()}


@pytest.mark.parametrize("mode", ["sum", "mean"])
@pytest.mark.parametrize("rule", ["SGD", "Adagrad"])
def test_embeddings_train_as_torchs_do(cluster, name, start, mode, rule):
    """Three steps on bags with duplicates, here and in torch."""
    def rows(key):
        return torch.from_numpy(cluster.table(f"{name}-{key}").pull(range(10)))

    model, ours = start(getattr(paramo, rule)(lr=0.1), mode, paramo.Uniform(1))
    plain = torch.nn.ModuleDict({
        key: torch.nn.EmbeddingBag.from_pretrained(rows(key), False, mode=mode)
        for key in BAGS})
    theirs = getattr(torch.optim, rule)(plain.parameters(), lr=0.1)
    weights = torch.linspace(-1, 1, 12).reshape(3, 4)
    for _ in range(3):
        outputs = pool(model), pool(plain)
        torch.testing.assert_close(*outputs)
        for out, optimizer in zip(outputs, (ours, theirs)):
            loss = sum((bag * weights).pow(2).sum() for bag in out.values())
            optimizer.zero_grad()
            loss.backward()
            optimizer.step()
    for key in BAGS:
        torch.testing.assert_close(rows(key), plain[key].weight)


def test_evaluation_pushes_nothing(start):
    model, _ = start()
    client = model["a"].cluster
    before = client.stats["pushes"]
    with torch.no_grad():
        output = pool(model)["a"]
        assert not output.requires_grad and not output.any()
    assert client.stats["pushes"] == before


def test_a_table_that_the_loss_does_not_use_stops_nothing(cluster, name, start):
    model, optimizer = start()
    pool(model)["b"].sum().backward()
    optimizer.step()
    assert (cluster.table(f"{name}-b").pull([5]) == -3).all()
    assert (cluster.table(f"{name}-a").pull([3]) == 0).all()


def test_each_backward_pushes_what_it_reached(cluster, name, start):
    model, optimizer = start()
    out = pool(model)
    out["a"].sum().backward(retain_graph=True)
    (2 * out["b"]).sum().backward()
    optimizer.step()
    assert (cluster.table(f"{name}-a").pull([3]) == -2).all()
    assert (cluster.table(f"{name}-b").pull([5]) == -6).all()


def test_prefetch_gives_every_batch_and_its_rows(cluster, name, start):
    model, optimizer = start()
    loader = [(torch.tensor([[i]]), i) for i in range(7)]
    seen = []
    for ids, i in optimizer.prefetch(loader):
        model["a"](ids).sum().backward()
        optimizer.step()
        optimizer.zero_grad()
        seen.append(i)
    assert seen == list(range(7))
    assert (cluster.table(f"{name}-a").pull(range(7)) == -1).all()


def test_without_a_scaler_an_infinite_gradient_is_an_error(start):
    model, optimizer = start()
    (pool(model)["a"].sum() * torch.inf).backward()
    with pytest.raises(paramo.InvalidArgument, match="infinity"):
        optimizer.step()


def test_refuses_what_is_no_key(start):
    model, _ = start()
    with pytest.raises(paramo.InvalidArgument, match="float"):
        model["a"](torch.tensor([[1.0]]))
    with pytest.raises(paramo.InvalidArgument, match="mode"):
        EmbeddingBag(None, 2, mode="median")


def test_tensors_are_arrays(cluster, name):
    table = cluster.table(name, dim=2, rule=paramo.SGD(lr=1))
    table.push(torch.tensor([1]), torch.ones(1, 2))
    out = torch.empty(1, 2)
    assert table.pull(torch.tensor([1]), out=out) is out
    assert out.eq(-1).all()
    assert torch.from_dlpack(table.pull([1])).eq(-1).all()
    with pytest.raises(paramo.InvalidArgument, match="share"):
        table.push([1], torch.ones(1, 2, requires_grad=True))


# ---- Dense ------------------------------------------------------------------


def mlp(seed=1):
    torch.manual_seed(seed)
    return torch.nn.Sequential(torch.nn.Linear(5, 7), torch.nn.Tanh(),
                               torch.nn.Linear(7, 1))


@pytest.mark.parametrize("make", [
    lambda p: torch.optim.SGD(p, lr=0.1),
    lambda p: torch.optim.SGD(p, lr=0.1, momentum=0.9),
    lambda p: torch.optim.SGD(p, lr=0.1, momentum=0.9, nesterov=True),
    lambda p: torch.optim.Adagrad(p, lr=0.1),
    lambda p: torch.optim.Adam(p, lr=0.1),
    lambda p: torch.optim.AdamW(p, lr=0.1, weight_decay=0.1),
])
def test_an_optimizer_steps_as_torchs_does(cluster, name, make):
    local, remote = mlp(), mlp(seed=1)
    theirs = make(local.parameters())
    ours = DistributedOptimizer(make(remote.parameters()), cluster, name=name)
    inputs = torch.linspace(-1, 1, 40).reshape(8, 5)
    for _ in range(5):
        for model, optimizer in ((local, theirs), (remote, ours)):
            optimizer.zero_grad()
            model(inputs).pow(2).mean().backward()
            optimizer.step()
    for one, other in zip(local.parameters(), remote.parameters()):
        torch.testing.assert_close(one, other, rtol=1e-5, atol=1e-6)


def test_workers_begin_at_the_first_ones_values(cluster, name):
    first, second = mlp(seed=1), mlp(seed=2)
    for model in (first, second):
        DistributedOptimizer(torch.optim.SGD(model.parameters(), lr=1), cluster,
                             name=name)
    for one, other in zip(first.parameters(), second.parameters()):
        assert torch.equal(one, other)


@pytest.mark.parametrize("make", [
    lambda p: torch.optim.RMSprop(p, centered=True),
    lambda p: torch.optim.Adadelta(p),
    lambda p: torch.optim.Adam(p, amsgrad=True),
])
def test_refuses_other_optimizers_with_the_list(cluster, name, make):
    with pytest.raises(paramo.InvalidArgument) as error:
        DistributedOptimizer(make(mlp().parameters()), cluster, name=name)
    assert "AdamW" in error.value.hint


def test_the_examples_of_a_step_need_their_keyword(cluster, name):
    plain = torch.optim.SGD(mlp().parameters(), lr=1)
    with DistributedOptimizer(plain, cluster, name=name) as optimizer:
        with pytest.raises(paramo.InvalidArgument, match="examples=n"):
            optimizer.step(32)
        assert optimizer.steps == 0


def test_a_changed_momentum_is_refused(cluster, name):
    model = mlp()
    ours = DistributedOptimizer(torch.optim.SGD(model.parameters(), lr=1),
                                cluster, name=name)
    ours.optimizer.param_groups[0]["momentum"] = 0.5
    with pytest.raises(paramo.InvalidArgument, match="changed") as error:
        ours.step()
    assert "cycle_momentum" in error.value.hint


def test_forked_workers_of_a_data_loader_are_told_what_to_do(address):
    class Rows(torch.utils.data.Dataset):
        def __len__(self):
            return 4

        def __getitem__(self, i):
            with paramo.connect(address) as cluster:
                return cluster.shards

    loader = torch.utils.data.DataLoader(Rows(), num_workers=1)
    with pytest.raises(paramo.FailedPrecondition, match="fork"):
        with paramo.connect(address):
            list(loader)
