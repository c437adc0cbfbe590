"""One local cluster for the tests of a file, and a table of its own for each."""

import gc
import gzip
import itertools
import os
import struct

# Set before NumPy or PyTorch is loaded. Their threads spin while they wait for
# each other, which wastes most of the time when tests share the processors.
os.environ.setdefault("OMP_NUM_THREADS", "1")

import pytest

import paramo

_numbers = itertools.count()


@pytest.hookimpl(hookwrapper=True)
def pytest_collection():
    """Hides imported modules from the garbage collector, and from the SDK's
    search for live objects. PyTorch makes both slow."""
    gc.disable()
    yield
    gc.freeze()
    gc.enable()


@pytest.fixture(scope="session")
def local():
    with paramo.LocalCluster(servers=2) as local:
        yield local


@pytest.fixture(scope="session")
def address(local):
    return local.address


@pytest.fixture(scope="session")
def cluster(address):
    with paramo.connect(address) as cluster:
        yield cluster


@pytest.fixture
def name():
    return f"t{next(_numbers)}"


@pytest.fixture
def table(cluster, name):
    """Rows of 4 floats from zeros; a push of gradient g makes them -g."""
    return cluster.table(name, dim=4, rule=paramo.SGD(lr=1))


@pytest.fixture(scope="session")
def small_fashion(tmp_path_factory):
    """A directory with a third of Fashion-MNIST, for `paramo demo --data`.

    An epoch is still long enough for the demo to kill a process in mid-run.
    """
    root = tmp_path_factory.mktemp("fashion")
    for part, count in (("train", 20_000), ("t10k", 10_000)):
        for name, header, size in ((f"{part}-images-idx3-ubyte", 16, 28 * 28),
                                   (f"{part}-labels-idx1-ubyte", 8, 1)):
            with gzip.open(f"/usr/share/datasets/fashion-mnist/{name}.gz") as f:
                data = bytearray(f.read(header + count * size))
            struct.pack_into(">I", data, 4, count)
            (root / name).write_bytes(data)
    return root
