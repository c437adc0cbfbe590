"""PyTorch modules as federated models."""

import copy
from concurrent.futures import ThreadPoolExecutor

import pytest

import paramo

torch = pytest.importorskip("torch")


def network():
    return torch.nn.Sequential(torch.nn.Linear(3, 4), torch.nn.BatchNorm1d(4),
                               torch.nn.Linear(4, 1))


def train(model, inputs, penalty):
    for _ in range(3):
        model.zero_grad()
        ((model(inputs) - inputs[:, :1]).square().mean() + penalty()).backward()
        for parameter in model.parameters():
            parameter.data -= 0.1 * parameter.grad


def fedprox_round(model, inputs):
    local = copy.deepcopy(model)
    pairs = list(zip(local.parameters(), model.parameters(), strict=True))
    train(local, inputs,
          lambda: sum((a - b.detach()).square().sum() for a, b in pairs))
    return local.state_dict()


def test_fedprox_matches_one_process(address, name):
    torch.manual_seed(0)
    expected, data = network(), torch.randn(2, 8, 3)
    federation = paramo.Federation(name, address).create(
        expected, sites=2, rounds=3)

    def run(index):
        model = network()
        site = federation.join(model, index)
        site.run(lambda: train(model, data[index], lambda: site.proximal(2)))
        return model

    with ThreadPoolExecutor(2) as pool:
        models = [*pool.map(run, range(2)), network()]
    federation.load(models[-1])
    for _ in range(3):
        a, b = (fedprox_round(expected, inputs) for inputs in data)
        expected.load_state_dict({key: (a[key] + b[key]) / 2 for key in a})
    for model in models:
        torch.testing.assert_close(model.eval()(data[0]),
                                   expected.eval()(data[0]))


def test_rounding_to_bfloat16_is_not_an_update(address, name):
    federation = paramo.Federation(name, address).create(
        network(), sites=1, rounds=1)
    before = federation.weights()
    federation.join(network().bfloat16(), "a").run(lambda: None)
    torch.testing.assert_close(federation.weights(), before, rtol=0, atol=0)


def test_batch_norm_statistics_must_be_averaged_or_local(address, name):
    federation = paramo.Federation(name, address)
    settings = {"sites": 1, "rounds": 1, "server": {"rule": "adam"}}
    with pytest.raises(paramo.InvalidArgument, match="could become negative"):
        federation.create(network(), **settings)
    federation.create(network(), local="*running_*", **settings)
    assert len(federation.weights()) == 6


def test_a_tied_tensor_is_local_under_either_name(address, name):
    model = torch.nn.Sequential(torch.nn.Linear(2, 2), torch.nn.Linear(2, 2))
    model[1].weight = model[0].weight
    federation = paramo.Federation(name, address).create(
        model, local="1", sites=1, rounds=1)
    assert list(federation.weights()) == ["0.bias"]
