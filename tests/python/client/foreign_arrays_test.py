"""Arrays and names of JAX and Keras.

The test environment has neither. Small classes fail as their arrays do, and the
soak test runs the guide with the real packages.
"""

import subprocess
import sys

import numpy as np
import paramo
import pytest
from numpy.testing import assert_array_equal
from support.manual_blocks import blocks, read


class Bfloat16:
    def __array__(self, dtype=None, copy=None):
        return np.ones((2, 4), np.float16)

    def __dlpack_device__(self):
        return 1, 0

    def __dlpack__(self, **options):
        raise RuntimeError("Unsupported dtype in DLTensor")


class OnTwoDevices(Bfloat16):
    def __dlpack_device__(self):
        raise BufferError("only supported for unsharded arrays")


class Tracer:
    def __dlpack__(self, **options):
        raise TypeError("called on a traced array")


class IndexedSlices:
    pass


@pytest.mark.parametrize("kind", [Bfloat16, OnTwoDevices])
def test_an_array_that_dlpack_cannot_share_is_read_but_not_written(table, kind):
    table.push([1, 2], kind())
    assert_array_equal(table.pull([1, 2]), -np.ones((2, 4)))
    with pytest.raises(paramo.InvalidArgument, match="NumPy array as out"):
        table.pull([1, 2], out=kind())


class Immutable:
    """Exports its memory through DLPack, which does not protect the memory."""

    def __init__(self):
        self.values = np.ones((2, 4), np.float32)

    def __dlpack_device__(self):
        return 1, 0

    def __dlpack__(self, **options):
        return self.values.__dlpack__(**options)


class GivesReadOnlyView(Immutable):
    def __array__(self, dtype=None, copy=None):
        return np.broadcast_to(self.values, self.values.shape)


class GivesCopy(Immutable):
    def __array__(self, dtype=None, copy=None):
        return self.values.copy()


class UndeclaredOnGpu(Immutable):
    def __dlpack_device__(self):
        return 2, 0


class ReadOnlyOnGpu(UndeclaredOnGpu):
    @property
    def __cuda_array_interface__(self):
        return {"data": (self.values.ctypes.data, True)}


@pytest.mark.parametrize(
    "kind", [GivesReadOnlyView, GivesCopy, UndeclaredOnGpu, ReadOnlyOnGpu]
)
def test_an_immutable_array_is_refused_as_out(cluster, table, name, kind):
    out = kind()
    dense = cluster.dense(f"{name}-d", {"w": np.zeros((2, 4), np.float32)})
    for call in (
        lambda: table.pull([1, 2], out=out),
        lambda: table.pull_async([1, 2], out=out).result(),
        lambda: dense.pull({"w": out}),
    ):
        message = "read-only|cannot be written"
        with pytest.raises(paramo.InvalidArgument, match=message):
            call()
    assert_array_equal(out.values, np.ones((2, 4)))


@pytest.mark.parametrize(
    "value, hint",
    [
        (Tracer(), "outside of jax.jit"),
        (IndexedSlices(), "tf.convert_to_tensor"),
        ({"kernel": [1.0]}, "flatten"),
    ],
)
def test_what_is_no_array_gets_its_own_hint(cluster, table, name, value, hint):
    for call in (
        lambda: table.pull(value),
        lambda: table.pull([1], out=value),
        lambda: table.push([1], value),
        lambda: cluster.dense(name, {"layer": value}),
    ):
        with pytest.raises(paramo.InvalidArgument, match=hint):
            call()


@pytest.mark.parametrize("bits", [32, 64])
def test_the_hint_for_negative_keys_keeps_each_key(table, bits):
    keys = np.array([-1, 2, -3, 4], f"int{bits}")
    with pytest.raises(paramo.InvalidArgument) as error:
        table.pull(keys)
    advised = eval(error.value.hint.partition("pass ")[2])
    assert advised.tolist() == [2**bits - 1, 2, 2**bits - 3, 4]


def test_dense_takes_the_names_and_scalars_of_frameworks(cluster, name):
    first = {"Dense_0/kernel": [1, 2], "scale:0": 3.0}
    dense = cluster.dense(name, first, rule=paramo.SGD(lr=1))
    dense.push({"Dense_0/kernel": [1, 1], "scale:0": np.float32(1)})
    pulled = {key: value.tolist() for key, value in dense.pull().items()}
    assert pulled == {"Dense_0/kernel": [0, 1], "scale:0": [2]}
    assert f"{name}.dense_0.kernel" in [x["name"] for x in cluster.tables()]
    with pytest.raises(paramo.InvalidArgument, match="has no gradient"):
        dense.push({"scale:0": None})


def test_dense_refuses_two_keys_with_one_stored_name(cluster, name):
    with pytest.raises(paramo.InvalidArgument, match=r"a\.w.*twice"):
        cluster.dense(name, {"A/w": [1], "a.w": [2]})


@pytest.mark.soak
def test_the_guide_trains_with_jax_and_keras(address, tmp_path, monkeypatch):
    monkeypatch.setenv("PARAMO_ADDRESS", address)
    python = tmp_path / "bin/python"
    subprocess.check_call([sys.executable, "-m", "venv", tmp_path])
    install = ["-m", "pip", "install", "--no-compile", "jax", "tensorflow-cpu"]
    subprocess.check_call([python, *install])
    found = blocks(read("docs/train/jax_keras.md"))
    for program, shown in zip(found[::2], found[1::2], strict=True):
        output = subprocess.check_output([python, "-c", program.code])
        assert output.decode() == shown.code
