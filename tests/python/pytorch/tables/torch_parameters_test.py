"""Each use of parameters() reaches the embedding rows."""

import copy
import io

import pytest

import paramo

torch = pytest.importorskip("torch", reason="torch is not installed")
remote = pytest.importorskip("paramo.torch")
nn, optim, close = torch.nn, torch.optim, torch.testing.assert_close

IDS = torch.tensor([[0, 1], [1, 3]])


@pytest.fixture
def cluster(address):
    with paramo.connect(address) as connection:
        yield connection


def set_all(parameters, trains):
    for parameter in parameters:
        parameter.requires_grad = trains


def listed(model):
    return list(model.parameters())


def by_module(model):
    return [p for x in model.modules() for p in x.parameters(recurse=False)]


@pytest.fixture(params=[
    nn.Module.requires_grad_,
    lambda model, trains: set_all(model.parameters(), trains),
    lambda model, trains: set_all(listed(model), trains),
    lambda model, trains: set_all(by_module(model), trains),
    lambda model, trains: set_all(dict(model.named_parameters()).values(),
                                  trains),
    lambda model, trains: model.apply(
        lambda x: set_all(x.parameters(recurse=False), trains)),
    lambda model, trains: [*(p.requires_grad_(trains)
                             for p in model.parameters())],
], ids=["method", "loop", "list", "by_module", "dict", "apply", "generator"])
def set_trains(request):
    return request.param


def bag_in_a_model(cluster, name):
    bag = remote.EmbeddingBag(None, 2, mode="sum", cluster=cluster, name=name,
                              rule=paramo.SGD(1), init=paramo.Zeros())
    return bag, nn.ModuleList([nn.ModuleList([bag]), nn.Linear(2, 1)])


def backward(bag):
    (bag(IDS) * torch.ones(2, requires_grad=True)).sum().backward()


def first_row(bag):
    return bag(IDS[:1, :1]).tolist()


def test_checkpoints_of_plain_optimizers_keep_their_sizes(cluster, name):
    bag, model = bag_in_a_model(cluster, name)
    inner = optim.SGD(model[1].parameters(), lr=1)
    saved = inner.state_dict()
    with remote.DistributedOptimizer(inner, cluster, name=name) as optimizer:
        inner.load_state_dict(saved)
        with pytest.raises(paramo.InvalidArgument, match="was wrapped"):
            inner.state_dict()
        scaler = torch.amp.GradScaler("cpu")
        scaler.scale(bag(IDS).sum()).backward()
        scaler.step(optimizer)
    assert first_row(bag) == [[-1, -1]]


def test_a_list_with_hashed_keys_is_not_flattened_or_saved(cluster, name):
    _, model = bag_in_a_model(cluster, name)
    with pytest.raises(paramo.InvalidArgument, match="placeholder"):
        nn.utils.parameters_to_vector(model.parameters())
    with pytest.raises(paramo.InvalidArgument, match="placeholder"):
        torch.save(listed(model), io.BytesIO())


def test_a_sent_gradient_stays_readable_and_counts_once(cluster, name):
    bag, model = bag_in_a_model(cluster, name)
    with remote.DistributedOptimizer(optim.SGD(model[1].parameters()), cluster,
                                     name=name) as optimizer:
        for _ in range(2):
            backward(bag)
            optimizer.step()
            optimizer.step()
            assert next(model.parameters()).grad.sum() == 8
    assert first_row(bag) == [[-2, -2]]


@pytest.mark.parametrize("trains", [False, True])
def test_a_parent_controls_bags_that_an_optimizer_drives(cluster, name,
                                                         set_trains, trains):
    bag, model = bag_in_a_model(cluster, name)
    with remote.DistributedOptimizer(optim.SGD(model.parameters()), cluster,
                                     name=name) as optimizer:
        bag.requires_grad_(not trains)
        set_trains(model, trains)
        backward(bag)
        optimizer.step()
    assert first_row(bag) == [[-trains] * 2]


@pytest.mark.parametrize("trains", [False, True])
def test_drop_in_matches_pytorch(cluster, name, set_trains, trains):
    theirs = nn.Sequential(nn.Embedding(5, 2), nn.Linear(2, 1))
    ours = nn.Sequential(remote.Embedding(5, 2, cluster=cluster, name=name),
                         copy.deepcopy(theirs[1]))
    theirs.load_state_dict(ours.state_dict())
    for model in (theirs, ours):
        optimizer = optim.SGD(by_module(model), lr=0.1)
        if model is ours:
            optimizer = remote.distribute(model, optimizer, cluster,
                                          name=f"{name}-model")
        model.requires_grad_(not trains)
        set_trains(model, trains)
        model[1].requires_grad_(True)
        model(IDS).sum().backward()
        optimizer.step()
    close(ours.state_dict(), theirs.state_dict())


@pytest.fixture
def table_module(cluster, name):
    module = remote.Embedding(5, 2, cluster=cluster, name=name)
    with remote.distribute(module, optim.SGD(module.parameters()), cluster,
                           name=f"{name}-model"):
        module(IDS).sum().backward()
        yield module


def test_metadata_and_gradients_of_a_weight_do_not_warn(table_module):
    [p] = table_module.to("cpu").float().parameters()
    assert (p.dim(), p.dtype, p.device.type) == (2, torch.float32, "cpu")
    assert (p.shape, p.size(1), p.numel()) == ((5, 2), 2, 10)
    assert repr(p) and p.is_floating_point() and p.grad.isfinite().all()
    norm = nn.utils.clip_grad_norm_(table_module.parameters(), 1)
    close(norm, torch.tensor(12.0).sqrt())
    close(p.grad.data.norm(), torch.tensor(1.0))
