"""Every call takes arrays in any layout, and 16-bit floats."""

import numpy as np
import pytest
from numpy.testing import assert_array_equal

import paramo

KEYS = np.array([3, 1, 2])
ROWS = np.arange(12, dtype=np.float32).reshape(3, 4) / 4  # exact in 16 bits


def unaligned(array):
    memory = bytearray(1) + array.tobytes()
    return np.ndarray(array.shape, array.dtype, memory, offset=1)


def strided(array):
    return np.stack([array, array], -1)[..., 0]


def read_only(array):
    return np.frombuffer(array.tobytes(), array.dtype).reshape(array.shape)


def byte_order(order):
    return lambda array: array.astype(array.dtype.newbyteorder(order))


def narrow(array):
    return array.astype(f"{array.dtype.kind}2")


def tensor(array):
    return pytest.importorskip("torch").from_numpy(array)


def bfloat16(array):
    made = tensor(strided(array))
    return made.bfloat16() if made.is_floating_point() else made.int()


FORMS = {
    "unaligned": unaligned,
    "strided": strided,
    "reversed": lambda array: array[::-1].copy()[::-1],
    "read-only": read_only,
    "little-endian": byte_order("<"),
    "big-endian": byte_order(">"),
    "16-bit": narrow,
    "unaligned tensor": lambda array: tensor(unaligned(array)),
    "strided tensor": lambda array: tensor(strided(array)),
    "16-bit tensor": lambda array: tensor(narrow(array)),
    "bfloat16 tensor": bfloat16,
}


@pytest.mark.parametrize("kind", FORMS)
def test_every_call_takes_the_array(cluster, table, name, kind):
    form = FORMS[kind]
    keys, rows = form(KEYS), form(ROWS)
    cluster.announce({table: keys})
    table.push(keys, rows)
    table.push_async(keys, rows).result()
    table.push(keys[:0], rows[:0])
    assert_array_equal(table.pull(keys), -2 * ROWS)
    best = table.topk(rows, 1, allow=keys, exclude=keys[:1])
    assert_array_equal(best.scores, ROWS @ (-2 * ROWS[1:2].T))
    table.delete(keys)
    assert not list(table.scan())

    moving = cluster.table(f"{name}-state", dim=4, rule=paramo.Adagrad())
    moving.assign(keys, rows, {"square_sum": rows, "step": keys})
    _, values, state = moving.read(keys)
    assert_array_equal([values, state["square_sum"]], [ROWS, ROWS])
    assert_array_equal(state["step"], KEYS)

    dense = cluster.dense(f"{name}-dense", {"w": rows}, rule=paramo.SGD(2))
    dense.push({"w": rows})
    assert_array_equal(dense.pull()["w"], -ROWS)
    dense.assign({"w": rows})

    for pull in (
        ()
        if kind == "read-only"
        else (
            lambda out: moving.pull(keys, out),
            lambda out: moving.pull_async(keys, out).result(),
            lambda out: dense.pull({"w": out})["w"],
        )
    ):
        out = form(np.zeros_like(ROWS))
        assert pull(out) is out
        assert out.tolist() == ROWS.tolist()


def test_large_arrays_are_converted_too(cluster, name):
    table = cluster.table(name, dim=64, rule=paramo.SGD(lr=1))
    keys = strided(np.arange(8192))
    grads = np.arange(2**19, dtype=np.float32).reshape(64, -1).T
    table.push(keys, grads)
    assert_array_equal(table.pull(keys, np.empty_like(grads)), -grads)
