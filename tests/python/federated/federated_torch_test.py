"""PyTorch modules as federated models."""

import copy
from concurrent.futures import ThreadPoolExecutor

import numpy as np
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


class Mixed(torch.nn.Module):
    """Has every kind of tensor. All but the parameters depend on `seed`."""

    def __init__(self, seed):
        super().__init__()
        random = torch.Generator().manual_seed(seed)
        self.w = torch.nn.Parameter(torch.zeros(2))
        self.norm = torch.nn.BatchNorm1d(2, momentum=1, affine=False)
        self.frozen = torch.nn.Parameter(
            torch.rand(3, generator=random, dtype=torch.float64), False)
        for key, value in {
                "table": torch.rand(3, generator=random, dtype=torch.float64),
                "mask": torch.tensor([seed, -torch.inf]),
                "ids": torch.tensor([2**62 + seed + 1, -3]),
                "keep": torch.tensor([seed == 0, True, False])}.items():
            self.register_buffer(key, value)

    def step(self):
        self.w.data += 0.25
        for _ in range(20):  # more batches than secure.range
            self.norm(torch.tensor([[1, 5], [3, 5]], dtype=self.w.dtype))


def run_sites(federation, models):
    with ThreadPoolExecutor(len(models)) as pool:
        list(pool.map(lambda i: federation.join(models[i], i).run(
            models[i].step), range(len(models))))
    return federation.wait()


def assert_same(model, expected, keys):
    for key in keys:
        ours = model.state_dict()[key]
        assert torch.equal(ours, expected.state_dict()[key].to(ours.dtype)), key


CONSTANTS = ["frozen", "table", "mask", "ids", "keep"]


@pytest.mark.parametrize("settings", [
    {"server": {"rule": "adam"}}, {"server": {"lr": 3}, "secure": True},
    {"reducer": "centred_clipping", "radius": 0.01},
    {"reducer": "multi_krum", "byzantine": 0, "server": {"rule": "yogi"}}])
def test_only_parameters_go_through_the_rule(address, name, settings):
    federation = paramo.Federation(name, address).create(
        Mixed(0), sites=3, rounds=2, **settings)
    models = [Mixed(1), Mixed(2), Mixed(3)]
    assert not run_sites(federation, models).warnings
    federation.load(loaded := Mixed(4))
    assert loaded.norm.running_mean.tolist() == [2, 5]
    assert loaded.norm.running_var.tolist() == [2, 0]
    assert loaded.norm.num_batches_tracked == 40
    assert 0 < loaded.w[0] != 0.5
    assert_same(loaded, Mixed(0), CONSTANTS)
    assert_same(models[0], loaded, loaded.state_dict())


@pytest.mark.parametrize("dtype", ["float16", "bfloat16", "float64"])
def test_other_float_types_train(address, name, dtype):
    owner, site = (Mixed(seed).to(getattr(torch, dtype)) for seed in (0, 1))
    start = copy.deepcopy(owner)
    federation = paramo.Federation(name, address).create(
        owner, sites=1, rounds=2)
    run_sites(federation, [site])
    federation.load(owner)
    assert owner.w.tolist() == [0.5, 0.5]
    assert owner.norm.running_var.tolist() == [2, 0]
    assert_same(owner, start, CONSTANTS)
    assert_same(site, owner, owner.state_dict())


@pytest.mark.parametrize("secure", [False, True])
def test_privacy_clips_and_noises_statistics_with_the_parameters(address, name,
                                                                 secure):
    # The noise of the mean has deviation 1 / 60, and the bounds are 9 times it.
    federation = paramo.Federation(name, address).create(
        Mixed(0), sites=3, rounds=1, secure=secure,
        privacy={"clip": 1, "noise": 0.05, "epsilon": 9999})
    run_sites(federation, [Mixed(1), Mixed(2), Mixed(3)])
    federation.load(model := Mixed(4))
    assert model.w.tolist() == pytest.approx([0.25, 0.25], abs=0.15)
    # The statistics' update (2, 5, 1, -1) gets the norm that is left.
    moved = torch.cat([model.norm.running_mean, model.norm.running_var - 1])
    expected = np.array([2, 5, 1, -1]) * np.sqrt((1 - 2 * 0.25**2) / 31)
    assert 1e-4 < np.abs(moved.numpy() - expected).max() < 0.15
    assert model.norm.num_batches_tracked == 0
    assert_same(model, Mixed(0), CONSTANTS)


def test_privacy_noise_leaves_variances_positive(address, name):
    model = torch.nn.BatchNorm1d(200)
    model.pretrained = torch.nn.BatchNorm1d(2).requires_grad_(False)
    federation = paramo.Federation(name, address).create(
        model, sites=1, rounds=1, privacy={"clip": 1, "noise": 3, "epsilon": 9})
    federation.join(model, "a").run(lambda: model.bias.data.add_(1))
    assert model.running_var.min() == 3 < model.running_var.max()
    assert model.pretrained.running_var.tolist() == [1, 1]


@pytest.mark.parametrize("dtype", ["float16", "bfloat16", "float32"])
def test_untouched_buffers_keep_their_values(address, name, dtype):
    values = {"prior_log_var": -3, "running_var": -3,
              "mask": torch.finfo(torch.float32).min}
    model = torch.nn.Linear(1, 1)
    for key, value in values.items():
        model.register_buffer(key, torch.tensor([float(value)]))
    federation = paramo.Federation(name, address).create(
        model, sites=1, rounds=1)
    model.to(getattr(torch, dtype))
    federation.join(model, "a").run(lambda: model.bias.data.add_(1))
    assert not federation.wait().warnings
    assert {key: federation.weights()[key] for key in values} == values


@pytest.mark.parametrize("kinds", [None, {"0.running_var": "variance"}])
def test_another_layer_gets_privacy_noise_only_if_declared(address, name,
                                                           kinds):
    model = [torch.nn.Linear(1, 1)]
    model[0].register_buffer("running_var", torch.ones(200))
    federation = paramo.Federation(name, address).create(
        model, sites=1, rounds=1, kinds=kinds,
        privacy={"clip": 1, "noise": 3, "epsilon": 9})
    federation.join(model, "a").run(lambda: model[0].bias.data.add_(1))
    assert model[0].running_var.min() == (3 if kinds else 1)


@pytest.mark.parametrize("kinds", [None, {"ids": "statistic"}])
def test_changed_constants_are_reported_and_discarded(address, name, capfd,
                                                      kinds):
    def train():
        model.step()
        model.frozen.data += 1
        model.ids = model.ids + 1

    model = Mixed(0)
    federation = paramo.Federation(name, address).create(
        model, sites=1, rounds=2, kinds=kinds)
    federation.join(model, "a").run(train)
    assert federation.weights()["ids"][0] == 2**62 + (3 if kinds else 1)
    assert_same(model, Mixed(0), ["frozen"])
    assert capfd.readouterr().err.count("is a constant") == (1 if kinds else 2)


def test_another_model_is_refused_by_name(address, name):
    federation = paramo.Federation(name, address).create(
        Mixed(0), sites=1, rounds=1)
    other = Mixed(0)
    other.ids = torch.arange(5)
    del other.mask
    for use in federation.load, lambda model: federation.join(model, "a"):
        with pytest.raises(paramo.InvalidArgument, match=r"'ids' is integer\[5]"
                           r" here and integer\[2] .*'mask' is missing here"):
            use(other)
    assert federation.describe().sites == 0


def test_an_owner_may_pass_a_model_that_is_frozen_as_a_whole(address, name):
    federation = paramo.Federation(name, address).create(
        Mixed(0).requires_grad_(False), sites=1, rounds=1)
    run_sites(federation, [Mixed(1)])
    assert federation.weights()["w"].tolist() == [0.25, 0.25]


def test_an_owner_may_pass_an_iterator(address, name):
    federation = paramo.Federation(name, address).create(
        torch.nn.Linear(1, 1).parameters(), sites=1, rounds=1)
    assert list(federation.weights()) == ["0", "1"]


def test_loading_without_the_sites_statistics_warns(address, name, capfd):
    paramo.Federation(name, address).create(
        network(), local="*running_*", sites=1, rounds=1).load(network())
    assert "update_bn" in capfd.readouterr().err


def test_a_federation_of_0_2_0_resumes(address, name):
    model = torch.nn.BatchNorm1d(1, momentum=1)
    federation = paramo.Federation(name, address)
    federation._core.create(
        "{sites: 1, rounds: 1}",
        "bias 1\nrunning_mean 1\nrunning_var 1\nweight 1\n",
        np.float32([7, 0, 1, 1]), [], 0, "", {})
    federation.create(model, sites=1, rounds=2)
    federation.join(model, "a").run(lambda: model(torch.tensor([[1.], [3.]])))
    assert federation.wait().rounds == 2
    assert federation.weights() == {"bias": [7], "running_mean": [2],
                                    "running_var": [2], "weight": [1]}


def test_a_tied_tensor_is_local_under_either_name(address, name):
    model = torch.nn.Sequential(torch.nn.Linear(2, 2), torch.nn.Linear(2, 2))
    model[1].weight = model[0].weight
    federation = paramo.Federation(name, address).create(
        model, local="1", sites=1, rounds=1)
    assert list(federation.weights()) == ["0.bias"]
