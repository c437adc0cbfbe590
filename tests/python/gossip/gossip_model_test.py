"""What gossip does to a user's model: its start, its buffers, its training."""

import random

import numpy as np
import pytest
import torch
from gossip_support import Peers, finish, mix, on_all
from support.waiting import wait_until
from torch import nn

import paramo


@pytest.fixture
def group():
    with Peers() as peers:
        yield peers


def take_unit_steps(peers, models, order):
    for index in order:
        models[index] += 1
        peers[index].mix()


@pytest.mark.parametrize("topology", ["ring", "exponential"])
@pytest.mark.parametrize("speeds", [[1] * 8, [20, 5, 1, 1, 0]])
def test_push_sum_counts_every_step_once(group, topology, speeds):
    size = len(speeds)
    models = np.zeros((size, 1), "f4")
    peers = group.form(models, topology=topology, asynchronous=True)
    order = random.Random(size).choices(range(size), speeds, k=200 * size)
    take_unit_steps(peers, models, order)
    finish(peers)
    np.testing.assert_allclose(models, 200, atol=0.05)


def test_a_peer_that_only_sends_keeps_its_steps_and_statistics_bounded(group):
    models = [{"w": np.zeros(1), "running_var": np.ones(1)} for _ in range(8)]
    peers = group.form(models, asynchronous=True)
    for _ in range(20):
        before = models[0]["w"][0]
        models[0]["w"] += 1
        models[0]["running_var"] /= 2
        peers[0].mix()
        assert models[0]["w"][0] - before <= 3.001
    assert models[0]["running_var"] == 2**-20


def test_a_lost_peer_does_not_change_the_learning_rate(group):
    models = np.zeros((3, 1), "f4")
    peers = group.form(models, asynchronous=True)
    mix(peers[:2], 4)  # the idle peer collects weight, and leaves with it
    peers.pop().close()
    for peer in peers:
        wait_until(lambda peer=peer: len(peer.state.peers) == 2)
    # Reaching consensus takes many messages, so each knows the other's view.
    models[0] += 1
    wait_until(lambda: mix(peers, 5) or abs(models[0] - models[1]) < 1e-4)
    before = models[0, 0]
    take_unit_steps(peers, models, [0, 1] * 100)
    finish(peers)
    np.testing.assert_allclose(models[:2], before + 100, atol=0.05)


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("step", [0, 50])
def test_all_start_from_the_highest_step_or_else_the_seed(group, seed, step):
    models = np.float32([[1], [2], [3]])
    hosts = np.roll(["127.0.0.1:0", "127.0.0.2:0", "127.0.0.3:0"], seed)
    peers = []
    for model, host, own in zip(models, hosts, [0, 0, step], strict=True):
        peers.append(group.add(model, 3, [p.address for p in peers[:1]],
                               listen=host, same_start=True, step=own))
    on_all(peers, paramo.Gossip.join)
    assert (models == (3 if step else 1)).all()
    assert {peer.state.step for peer in peers} == {step}


def test_a_start_chosen_by_address_is_reported(group, capfd):
    gone = group.add(np.zeros(1), 1)  # never joins
    first = group.add(np.ones(1), 2, gone.address, same_start=True)
    second = group.add(np.zeros(1), 2, first.address, same_start=True)
    on_all([first, second], paramo.Gossip.join)
    assert "must pass its `step`" in capfd.readouterr().err


def network(seed):
    model = nn.Sequential(nn.Linear(2, 2), nn.BatchNorm1d(2))
    values = torch.rand(8, dtype=torch.float64,
                        generator=torch.Generator().manual_seed(seed))
    model.frozen = nn.Parameter(values.clone(), requires_grad=False)
    model.register_buffer("order", 2**60 + values.argsort())
    model.register_buffer("keep", values > 0.5)
    model.register_buffer("mask", values.float().where(values > 0.5, -np.inf))
    model.register_buffer("table", values.float())
    model.register_buffer("average", torch.zeros(1))
    return model


def assert_same(model, other, names=None):
    for name in names or model.state_dict():
        assert model.state_dict()[name].equal(other.state_dict()[name]), name


@pytest.mark.parametrize("asynchronous", [False, True])
def test_buffers_are_shared_and_constants_stay_exact(group, asynchronous):
    models = [network(seed) for seed in range(4)]
    options = {"topology": "ring", "asynchronous": asynchronous}
    peers = group.form(models[:3], **options)
    for _ in range(5):
        for index, model in enumerate(models[:3]):
            model(torch.eye(2) * index)
            model.average = torch.full([1], float(index))
        mix(peers)
    peers.append(group.add(models[3], 3, peers[0].address, **options))
    peers[3].join()
    assert models[3][1].num_batches_tracked == 5
    models[1][1].num_batches_tracked += 1
    for peer in peers:
        wait_until(lambda peer=peer: len(peer.state.peers) == 4)
    finish(peers)
    assert 0 < models[0].average < 2
    for model in models:
        assert_same(model, models[0])
        assert_same(model, network(0),
                    ["frozen", "order", "keep", "mask", "table"])


def test_a_thawed_layer_is_mixed_unless_it_is_declared_constant(group):
    models = [nn.Linear(1, 1).requires_grad_(False) for _ in range(2)]
    peers = group.form(models, kinds={"bias": "constant"})
    for value, model in enumerate(models):
        model.weight.fill_(value)
        model.bias.fill_(value)
    mix(peers)
    assert [(m.weight.item(), m.bias.item()) for m in models] == [
        (0.5, 0), (0.5, 1)]


def test_a_peer_with_other_names_is_told_the_difference(group):
    common = {f"\u5c64{index}": np.zeros(1) for index in range(600)}
    [seed] = group.form([{"w": np.zeros(2), **common}])
    other = group.add({"v": np.zeros(2), **common}, 2, seed.address)
    with pytest.raises(paramo.FailedPrecondition) as error:
        other.join()
    assert ("'v' is float64[2] parameter here and missing in the group; 'w' is "
            "missing here and float64[2] parameter in the group; it has"
            ) in error.value.message
    assert seed.state.peers == [seed.address]
