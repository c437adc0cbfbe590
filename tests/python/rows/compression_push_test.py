"""Top-k and sign pushes. With SGD(lr=1) from zeros, a tensor is minus the sum
of what the servers accepted."""

import io
import os
import random
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
from support.storage_cluster import FAILOVER, StorageCluster
from support.waiting import wait_until

import paramo

BLOCK = 4096
SIZE = 9 * BLOCK + 13  # the last block has fewer values than top-k keeps
METHODS = ["topk:0.01", "sign"]
both_methods = pytest.mark.parametrize("method", METHODS)


def tensor(cluster, name, method):
    return cluster.dense(
        name, {"w": np.zeros(SIZE)}, rule=paramo.SGD(lr=1), compress=method
    )


def one_per_method(cluster):
    return [tensor(cluster, f"t{i}", x) for i, x in enumerate(METHODS)]


def gradients(count, seed=1):
    return np.random.default_rng(seed).standard_normal((count, SIZE), "f4")


def assert_conserved(dense, grads):
    np.testing.assert_allclose(
        dense.residuals()["w"] - dense.pull()["w"], grads.sum(0), atol=2e-4
    )


@both_methods
def test_one_push_matches_the_definition(cluster, name, method):
    dense, (grad,) = tensor(cluster, name, method), gradients(1)
    dense.push({"w": grad}, lr_scale=0.5)
    for block in np.split(grad, range(BLOCK, SIZE, BLOCK)):
        if method == "sign":
            block[:] = np.sign(block) * abs(block).mean()
        else:
            block[np.argsort(-abs(block))[41:]] = 0
    np.testing.assert_allclose(dense.pull()["w"], -0.5 * grad, rtol=2**-8)


@pytest.mark.parametrize("method", ["topk:1e-9", "topk:1", "sign"])
def test_concurrent_pushes_conserve_the_sum(cluster, name, method):
    dense, grads = tensor(cluster, name, method), gradients(20)
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda grad: dense.push({"w": grad}), grads))
    assert_conserved(dense, grads)


@both_methods
def test_a_dropped_contribution_returns_to_the_residual(address, name, method):
    grads = gradients(3)
    options = {"sync": paramo.BSP(1), "workers": 2, "timeout": 60}
    with paramo.connect(address) as fast, paramo.connect(address) as slow:
        dense, watched = tensor(slow, name, method), tensor(fast, name, None)
        with (
            fast.job(name, **options) as early,
            slow.job(name, **options) as late,
        ):
            assert early.rank != late.rank  # both have joined
            assert dense.push({"w": grads[2]}).accumulated  # but ends too late
            early.clock()
            watched.pull()  # round 0 has closed
            assert dense.push({"w": grads[0]}).dropped
            late.clock()
            assert not dense.pull()["w"].any()
            assert not dense.push({"w": grads[1]}).dropped
            late.clock()
            assert_conserved(dense, grads)


def test_steps_without_examples_or_an_end_conserve_the_sum(cluster, name):
    dense, grads = tensor(cluster, name, "sign"), gradients(4)
    with cluster.job(name) as job:
        for examples in (0, 1):
            dense.push({"w": grads[examples]})
            job.clock(examples)
        dense.push({"w": grads[2]})  # leaving ends this step
    assert_conserved(dense, grads[:3])
    with pytest.raises(KeyError), cluster.job(f"{name}-failing"):
        dense.push({"w": grads[3]})
        raise KeyError
    assert_conserved(dense, grads)


@both_methods
def test_refused_blocks_leave_the_residual_unchanged(cluster, name, method):
    dense, grads = tensor(cluster, name, method), gradients(2)
    dense.push({"w": grads[0]})
    grads[1, :: 2 * BLOCK] = np.inf
    with pytest.raises(paramo.InvalidArgument, match="NaN or an infinity"):
        dense.push({"w": grads[1]})
    refused = dense.read()[1]["w"]["count"] < 3  # the first value counts too
    grads[1, refused.repeat(BLOCK)[:SIZE]] = 0
    assert_conserved(dense, grads)


def test_retries_and_log_replay_conserve_the_sum(tmp_path):
    seed = int(os.environ.get("PARAMO_SEED", random.randrange(2**32)))
    print("PARAMO_SEED", seed)
    grads = gradients(60, seed)
    with StorageCluster(tmp_path, servers=3,
                        failure_timeout=FAILOVER) as servers:
        servers.start()
        with paramo.connect(servers.address) as cluster:
            tensors, pushes = one_per_method(cluster), []
            for index, grad in enumerate(grads):
                if index == seed % 40:
                    servers.kill(servers.servers[seed % 3])
                pushes += [dense.push_async({"w": grad}) for dense in tensors]
            for push in pushes:
                push.result()
            assert cluster.stats["retries"] > 0
            for dense in tensors:
                assert_conserved(dense, grads)
            servers.kill()
            servers.start()
            for dense in tensors:
                assert_conserved(dense, grads)


@both_methods
def test_logs_of_both_replicas_hold_the_compressed_form(tmp_path, method):
    grads = gradients(50)
    with StorageCluster(tmp_path, servers=2) as servers:

        def logged():
            return np.array(
                [
                    servers.metric(name, "paramo_log_bytes")
                    for name in servers.servers
                ]
            )

        servers.start()
        with paramo.connect(servers.address) as cluster:
            dense = tensor(cluster, "t", method)
            for grad in grads:
                dense.push({"w": grad})
            wait_until(lambda: logged().min() > grads.nbytes / 40)
            assert logged().max() < grads.nbytes / 12


def test_an_open_round_survives_a_restart(tmp_path):
    grads = gradients(1)
    with StorageCluster(tmp_path) as servers:
        servers.start()
        with paramo.connect(servers.address) as cluster:
            tensors = one_per_method(cluster)
            with cluster.job("j", lease=60) as job:
                for dense in tensors:
                    assert dense.push({"w": grads[0]}).accumulated
                servers.stop()
                servers.start()
                job.clock()
                for dense in tensors:
                    assert_conserved(dense, grads)


@pytest.mark.parametrize(
    ("method", "text"),
    [
        ("zip", "expected topk:RATIO"),
        ("topk", "a ratio"),
        ("topk:0", "a ratio"),
        ("topk:5", "a ratio"),
        ("topk:nan", "a ratio"),
        ("powersgd:2", "requires an all-reduce"),
    ],
)
def test_an_invalid_method_creates_nothing(cluster, name, method, text):
    with pytest.raises(paramo.InvalidArgument, match=text):
        tensor(cluster, name, method)
    assert f"{name}.w" not in [table["name"] for table in cluster.tables()]


def test_invalid_residuals_are_refused(cluster, name):
    dense = tensor(cluster, name, "sign")
    for bad in ({"w": [1.0]}, {"v": []}, {"w": np.full(SIZE, np.nan, "f4")}):
        with pytest.raises(paramo.InvalidArgument):
            dense.set_residuals(bad)


@both_methods
def test_a_torch_checkpoint_resumes_with_the_same_bits(cluster, name, method):
    torch = pytest.importorskip("torch")
    from paramo.torch import DistributedOptimizer

    def train(run, steps, checkpoint=None):
        torch.manual_seed(1)
        model, inputs = torch.nn.Linear(50, 20), torch.randn(8, 50)
        with DistributedOptimizer(
            torch.optim.Adam(model.parameters()),
            cluster,
            name=f"{name}-{run}",
            compress=method,
        ) as optimizer:
            if checkpoint:
                model.load_state_dict(checkpoint[0])
                optimizer.load_state_dict(checkpoint[1])
            for _ in range(steps):
                optimizer.zero_grad()
                model(inputs).square().mean().backward()
                optimizer.step()
            file = io.BytesIO()
            torch.save([model.state_dict(), optimizer.state_dict()], file)
        return torch.load(io.BytesIO(file.getvalue()), weights_only=True)

    expected, half = train("whole", 6)[0]["weight"], train("half", 3)
    assert train("resumed", 3, half)[0]["weight"].equal(expected)
    del half[1]["residuals"]
    assert not train("without", 3, half)[0]["weight"].equal(expected)
