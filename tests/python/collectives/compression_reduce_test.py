"""PowerSGD and 16-bit all-reduce on a ring of three ranks."""

from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest

import paramo

RANKS = 3
SHAPE = (90, 5, 21)


def normal(*shape):
    return np.random.default_rng(shape).standard_normal(shape, "f4")


def average(cluster, name, method, grads):
    """Reduces [steps, RANKS, ...]; returns means, states and bytes per step."""
    grads = grads.copy()

    def run(rank):
        with cluster.group(name, RANKS, rank=rank, lease=60) as group:
            reducer = paramo.CompressedAllReduce(
                group, method, [grads.shape[2:]]
            )
            for step, grad in enumerate(grads[:, rank]):
                reducer.average([grad], step)
            return reducer.state(len(grads)), group.bytes_sent / len(grads)

    with ThreadPoolExecutor(RANKS) as pool:
        states, sent = zip(*pool.map(run, range(RANKS)), strict=True)
    for rank in range(1, RANKS):
        np.testing.assert_array_equal(grads[:, rank], grads[:, 0])
    return grads[:, 0], np.array(states), max(sent)


@pytest.mark.parametrize(("method", "error"), [("f16", 3e-3), ("bf16", 2e-2)])
def test_16_bit_types_halve_the_bytes(cluster, name, method, error):
    grads = normal(1, RANKS, 400_001)  # two chunks per segment
    means, _, sent = average(cluster, name, method, grads)
    np.testing.assert_allclose(means, grads.mean(1), atol=error)
    assert sent == pytest.approx(means.nbytes * 4 / 3 / 2, rel=0.01)


def test_results_plus_residuals_equal_the_finite_gradients(cluster, name):
    grads = normal(30, RANKS, *SHAPE)
    grads[7, 1, 0] = np.inf
    means, states, sent = average(cluster, name, "powersgd:2", grads)
    assert not np.isfinite(means[7]).all()
    grads[7] = means[7] = 0
    residual = states.sum(0)[: means[0].size].reshape(SHAPE)
    np.testing.assert_allclose(
        means.sum(0) + residual, grads.mean(1).sum(0), atol=1e-4
    )
    assert sent < means[0].nbytes / 10


@pytest.mark.parametrize("scale", [1e-25, 1, 1e25])
def test_a_low_rank_gradient_is_exact_after_a_zero_one(cluster, name, scale):
    grads = normal(60, 2) @ normal(2, RANKS, 2, 70) * np.float32(scale)
    grads[0] = 0
    means, _, _ = average(cluster, name, "powersgd:4", grads)
    np.testing.assert_allclose(means, grads.mean(1), atol=1e-4 * scale)


def test_vectors_are_exact(cluster, name):
    grads = normal(1, RANKS, 99)
    means, _, _ = average(cluster, name, "powersgd:1", grads)
    np.testing.assert_allclose(means, grads.mean(1), atol=1e-6)


def test_a_loaded_state_continues_with_the_same_bits(cluster, name):
    with cluster.group(name, 1) as group:
        first = paramo.CompressedAllReduce(group, "powersgd:1", [SHAPE])
        second = paramo.CompressedAllReduce(group, "powersgd:1", [SHAPE])
        first.average([normal(*SHAPE)], 0)
        second.load_state(first.state(1), 1)
        first.average([expected := normal(*SHAPE)], 1)
        second.average([actual := normal(*SHAPE)], 1)
    np.testing.assert_array_equal(actual, expected)


def test_invalid_arguments_are_refused(cluster, name):
    with cluster.group(name, 1) as group:
        for method, shape, text in [
            ("sign", SHAPE, "cannot sum"),
            ("powersgd:0", SHAPE, "a rank from 1"),
            ("powersgd:1", (2**31,) * 3, "elements"),
        ]:
            with pytest.raises(paramo.InvalidArgument, match=text):
                paramo.CompressedAllReduce(group, method, [shape])
        reducer = paramo.CompressedAllReduce(group, "powersgd:1", [SHAPE])
        with pytest.raises(paramo.InvalidArgument, match="float32"):
            reducer.average([np.ones(SHAPE)], 0)
        with pytest.raises(paramo.InvalidArgument, match="finite values"):
            reducer.load_state([1], 0)


def test_f16_overflows_to_infinity(cluster, name):
    # A rank sends a third of its gradient, and a sum is rounded at each rank.
    grads = np.tile(np.float32([65000, 66000, -3e5, np.inf]), (1, RANKS, 1))
    [means], _, _ = average(cluster, name, "f16", grads)
    assert means[0] == pytest.approx(65000, rel=2e-3)
    assert means[1:].tolist() == [np.inf, -np.inf, np.inf]


@pytest.mark.parametrize("steps", [[0, 1, 2, 0, 1, 2], [0] * 6])
def test_powersgd_loses_nothing_when_the_step_repeats(cluster, name, steps):
    grads = normal(6, *SHAPE)
    means = grads.copy()
    with cluster.group(name, 1, lease=60) as group:
        reducer = paramo.CompressedAllReduce(group, "powersgd:1", [SHAPE])
        for mean, step in zip(means, steps, strict=True):
            reducer.average([mean.copy()], step)
            group.reform(step)  # the step is redone, and counts once
            reducer.average([mean], step)
    residual = reducer.state(3)[: grads[0].size].reshape(SHAPE)
    np.testing.assert_allclose(means.sum(0) + residual, grads.sum(0), atol=1e-4)


def test_16_bit_gradients_are_averaged_in_place(cluster, name):
    torch = pytest.importorskip("torch")

    def run(rank):
        grads = [torch.full([2], rank).bfloat16(), np.full(1, rank, "f2")]
        with cluster.group(name, 2, lease=60) as group:
            reducer = paramo.CompressedAllReduce(group, "none", [(2,), (1,)])
            reducer.average(grads, 0)
        return [grad.tolist() for grad in grads]

    with ThreadPoolExecutor(2) as pool:
        assert list(pool.map(run, range(2))) == [[[0.5, 0.5], [0.5]]] * 2
