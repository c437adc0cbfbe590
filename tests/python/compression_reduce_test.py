"""PowerSGD and 16-bit all-reduce on a ring of three ranks."""

from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest

import paramo

RANKS = 3
SHAPE = (60, 5, 21)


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
