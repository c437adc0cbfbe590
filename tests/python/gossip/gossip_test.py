"""paramo.Gossip: the mixing matrices, membership, TLS and PyTorch."""

import copy
import subprocess
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
from gossip_support import Peers, finish, mix, on_all
from numpy.testing import assert_allclose
from support.waiting import wait_until

import paramo
from paramo.local import binary

topologies = pytest.mark.parametrize("topology", ["ring", "exponential"])
modes = pytest.mark.parametrize("asynchronous", [False, True])


@pytest.fixture
def group():
    with Peers() as peers:
        yield peers


def random_models(size, elements=5):
    return np.random.default_rng(size).standard_normal((size, elements), "f4")


def spread(models):
    return np.linalg.norm(models - models.mean(0))


@topologies
@pytest.mark.parametrize("size", [1, 2, 3, 7])
def test_every_round_preserves_the_mean(group, topology, size):
    models = random_models(size)
    mean = models.mean(0)
    peers = group.form(models, topology=topology)
    for _ in range(60):
        mix(peers)
        assert_allclose(models.mean(0), mean, atol=1e-6)
    assert spread(models) < 1e-5


def test_ring_of_8_contracts_by_its_second_eigenvalue(group):
    models = random_models(8)
    peers = group.form(models, topology="ring")
    mix(peers, 10)  # the faster modes vanish
    for _ in range(5):
        before = spread(models)
        mix(peers)
        # (1 + 2 cos(2 pi / 8)) / 3
        assert spread(models) / before == pytest.approx(0.8047, abs=5e-5)


def test_exponential_graph_of_8_is_exact_after_3_rounds(group):
    models = np.tile(np.eye(8, dtype="f4"), 100_000)
    peers = group.form(models)
    mix(peers, 2)
    assert set(models[:, :8].flat) == {0, 1 / 4}
    on_all(peers, lambda peer: (peer.mix(), peer.close()))
    assert (models == 1 / 8).all()
    # One model per round; the count stops before `close` sends what is queued.
    assert peers[0].state.bytes_sent // models[0].nbytes in (2, 3)


def test_departed_peer_stays_in_the_rounds_that_it_completed(group):
    models = np.eye(5, dtype="f4")
    peers = group.form(models)
    peers.sort(key=lambda peer: peer.address)
    with ThreadPoolExecutor() as pool:
        source = pool.submit(peers[3].mix)  # the first round has distance 2
        peers[0].mix()
        peers[0].close()
        mix([peers[1], peers[2], peers[4]])
        source.result()
    assert set(models.flat) == {0, 0.5} and (models.sum(0) == 1).all()


def test_large_group_forms_from_a_chain_of_seeds(group):
    models = np.eye(16, dtype="f4")
    peers = group.form(models)
    mix(peers, 4)
    assert (models == 1 / 16).all()


@topologies
def test_push_sum_converges_to_the_mean_in_any_order(group, topology):
    models = random_models(5)
    mean = models.mean(0)
    peers = group.form(models, topology=topology, asynchronous=True)
    random = np.random.default_rng(1)

    def converged():  # one thread: a call that waited would never return
        for index in random.choice(5, 300, p=[0.6, 0.2, 0.1, 0.05, 0.05]):
            peers[index].mix()
        return np.abs(models - mean).max() < 1e-5

    wait_until(converged)


@modes
def test_finish_gives_all_peers_the_same_mean(group, asynchronous):
    models = random_models(6)
    mean = models.mean(0)
    peers = group.form(models, topology="ring", asynchronous=asynchronous)
    on_all(peers, lambda peer: (peer.mix(), peer.finish(), peer.close()))
    assert_allclose(models[0], mean, atol=1e-6)
    assert (models == models[0]).all()


@topologies
def test_peers_may_take_different_numbers_of_steps(group, topology):
    models = random_models(5)
    peers = group.form(models, topology=topology)
    on_all(
        peers, lambda peer: (mix([peer], 9 * peer.state.rank), peer.finish())
    )
    assert (models == models[0]).all()


@modes
def test_joiner_continues_from_a_running_peer(group, asynchronous):
    models = np.array([[4.0], [4.0], [99.0]])
    first, second = group.form(models[:2], asynchronous=asynchronous)
    mix([first, second], 7)
    first.close()
    wait_until(lambda: second.state.peers == [second.address])
    assert second.state.unreachable == []
    alias = second.address.replace("127.0.0.1", "localhost")
    joiner = group.add(models[2], 5, alias, asynchronous=asynchronous)
    joiner.join()
    assert (models[2, 0], joiner.state.step) == (4, 7)
    models[2] = 8
    mix([second, joiner])
    finish([second, joiner])
    assert 4 < models[1, 0] == models[2, 0] < 8


def test_stalled_peer_is_left_out_until_it_continues(group, capfd):
    models = np.array([[0.0], [2.0]])
    stalled = group.add(models[1], 1)
    stalled.join()
    active = group.add(models[0], 2, stalled.address, timeout=3)
    active.join()
    mix([active], 1000)
    assert "no progress for 3s" in capfd.readouterr().err
    stalled.mix()
    wait_until(lambda: len(active.state.peers) == 2)
    models[0] = 0
    on_all([active, stalled], lambda peer: (mix([peer], 5), peer.close()))
    assert models.tolist() == [[1], [1]]


@modes
def test_clipping_bounds_a_malicious_peer(group, asynchronous):
    models = np.zeros((4, 3), "f4")
    peers = group.form(models, clip=0.1, asynchronous=asynchronous)
    for _ in range(10):
        models[0] = 3e38
        before = models[1:].copy()
        mix(peers)
        moved = np.linalg.norm(models[1:] - before, axis=1)
        assert moved.max() <= (0.2 if asynchronous else 0.05) + 1e-6
    finish(peers)
    assert 0 < np.abs(models[1:]).max() < 2
    assert all(peer.state.clipped > 0 for peer in peers)


def test_mutual_tls_admits_only_trainers_of_the_same_ca(group, tmp_path):
    for name in ("ours", "theirs"):
        subprocess.run(
            [binary("paramo"), "certs", "init", tmp_path / name], check=True
        )
    models = random_models(2, 500_000)
    mean = models.mean(0)
    peers = group.form(models, tls_dir=tmp_path / "ours/trainer")

    def refused(tls_dir):
        stranger = group.add(
            0 * mean, 1, peers[0].address, tls_dir=tls_dir, timeout=1
        )
        with pytest.raises(paramo.DeadlineExceeded, match="1 of 2"):
            stranger.join()

    on_all(["", tmp_path / "theirs/trainer", tmp_path / "ours/reader"], refused)
    mix(peers)
    assert_allclose(models, [mean, mean], atol=1e-6)


@pytest.mark.parametrize(
    "shape, options", [(7, {}), ((2, 3), {}), (6, {"topology": "ring"})]
)
def test_peer_with_other_settings_is_refused(group, shape, options):
    [seed] = group.form(np.zeros((1, 6)))
    other = group.add(np.zeros(shape), 2, seed.address, **options)
    with pytest.raises(
        paramo.FailedPrecondition, match="6 values, exponential"
    ):
        other.join()
    assert seed.state.peers == [seed.address]


@pytest.mark.parametrize(
    "change, reason",
    [
        ({"name": "A b"}, "name must match"),
        ({"arrays": []}, "empty"),
        ({"arrays": [1.0]}, "in place"),
        ({"arrays": np.arange(2)}, "int64"),
        ({"arrays": np.broadcast_to(1.0, 2)}, "read-only"),
        ({"size": 257}, "1 to 256"),
        ({"seeds": ["localhost"]}, "seeds"),
        ({"topology": "star"}, "exponential or ring"),
        ({"clip": 0}, "clip must be"),
        ({"failure_timeout": 0.01}, "100 ms"),
        ({"listen": "0.0.0.0:0"}, "insecure"),
    ],
)
def test_invalid_argument_is_named(change, reason):
    with pytest.raises(paramo.ParamoError, match=reason):
        paramo.Gossip(
            **{"name": "a", "arrays": np.ones(2), "size": 1, **change}
        )


def test_invalid_calls_are_refused(group):
    model = np.array(np.nan)
    peer = group.add(model, 1)
    with pytest.raises(paramo.InvalidArgument, match="not finite"):
        peer.join()
    model[...] = 0
    with pytest.raises(paramo.FailedPrecondition, match="not joined"):
        peer.mix()
    with peer:
        peer.finish()
        with pytest.raises(paramo.FailedPrecondition, match="has finished"):
            peer.mix()
    with pytest.raises(paramo.FailedPrecondition, match="has left"):
        peer.mix()


def test_close_cancels_a_waiting_call(group):
    peer, _ = group.form(random_models(2))
    with ThreadPoolExecutor() as pool:
        call = pool.submit(peer.mix)
        wait_until(lambda: peer.state.step == 1)
        peer.close()
        assert isinstance(call.exception(), paramo.Cancelled)


def test_two_torch_peers_equal_one_process_on_both_batches(group):
    torch = pytest.importorskip("torch")
    from paramo.torch import Gossip

    torch.manual_seed(1)
    data = torch.randn(2, 8, 4)
    models = [torch.nn.Linear(4, 3) for _ in data]
    for model in models:
        model.register_buffer("mask", torch.tensor(-torch.inf))
        model.register_buffer("mean", torch.zeros(1, dtype=torch.bfloat16))

    def sgd(model):
        return torch.optim.SGD(model.parameters(), lr=0.1, momentum=0.9)

    def train(model, optimizer, batch):
        for _ in range(5):
            optimizer.zero_grad()
            model(batch).square().mean().backward()
            optimizer.step()

    optimizers, peers = [sgd(model) for model in models], []
    for model, optimizer in zip(models, optimizers, strict=True):
        peers.append(
            Gossip(
                "test",
                model,
                optimizer,
                2,
                seeds=[peer.address for peer in peers],
            )
        )
        group.callback(peers[-1].close)
    on_all(peers, Gossip.join)
    alone = copy.deepcopy(models[0])
    train(alone, sgd(alone), data)
    models[0].mean += 2
    alone.mean += 1
    on_all([0, 1], lambda i: train(models[i], optimizers[i], data[i]))
    for model in models:
        torch.testing.assert_close(model.state_dict(), alone.state_dict())
    finish(peers)
    optimizers[0].step()
    assert peers[0].state.step == 5
