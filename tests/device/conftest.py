"""Fixtures for tests that run on the emulator and on real GPUs."""

import ctypes
import os

import pytest

import paramo


@pytest.fixture(scope="session")
def cuda():
    """The CUDA runtime that the modules use. Skips without a GPU."""
    library = "libparamo_cuda.so"
    if "emulator" not in os.environ.get("LD_LIBRARY_PATH", ""):
        library = os.path.join(os.environ["PARAMO_BIN"], library)
        if not os.path.exists(library):
            pytest.skip("built without CUDA")
    runtime = ctypes.CDLL(library)
    count = ctypes.c_int()
    if runtime.cudaGetDeviceCount(ctypes.byref(count)) != 0:
        pytest.skip("no usable GPU")
    runtime.gpus = count.value
    return runtime


@pytest.fixture(scope="session")
def local():
    with paramo.LocalCluster(servers=2) as local:
        yield local
