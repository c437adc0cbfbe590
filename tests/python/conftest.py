"""One local cluster for the tests of a file, and a table of its own for each."""

import gc
import itertools
import os
import shutil
import signal
import sys
import tempfile
import threading
from multiprocessing.util import Finalize

# Set before NumPy or PyTorch is loaded. Their threads spin while they wait for
# each other, which wastes most of the time when tests share the processors.
os.environ.setdefault("OMP_NUM_THREADS", "1")
# A shell's background job ignores SIGINT. A child would inherit that, and lose
# the signal until it has its own handler.
signal.signal(signal.SIGINT, signal.default_int_handler)

import pytest
from support.fashion import copy_fashion
from support.fault_points import FaultPoints
from support.isolation import isolated
from support.local_cluster import PatientCluster
from support.processes import Processes

import paramo

_numbers = itertools.count()
_ONE_SERVER = {"collectives", "compat", "data", "devices", "docs", "federated",
               "gossip", "pytorch", "serving", "training"}
_ON_DISK = {"deploy", "storage"}
_MEMORY_FOLDER, _MEMORY_BYTES_MIN = "/dev/shm", 8 << 30


def _areas(items):
    folders = {item.path.parent for item in items}
    return {"pytorch" if folder.parent.name == "pytorch" else folder.name
            for folder in folders}


@pytest.hookimpl(hookwrapper=True)
def pytest_collection():
    """Hides imported modules from the garbage collector, and from the SDK's
    search for live objects. PyTorch makes both slow."""
    gc.disable()
    yield
    gc.freeze()
    gc.enable()


def pytest_collection_finish(session):
    """Keeps temporary files in memory, unless files are the tests' subject.

    Journaling and syncing them takes a seventh of the processor time.
    """
    unmarked = [x for x in session.items
                if not x.get_closest_marker("in_memory")]
    if "TMPDIR" in os.environ or _areas(unmarked) & _ON_DISK:
        return
    if not os.access(_MEMORY_FOLDER, os.W_OK):
        return
    memory = os.statvfs(_MEMORY_FOLDER)
    if (memory.f_bavail * memory.f_frsize >= _MEMORY_BYTES_MIN
            and not memory.f_flag & os.ST_NOEXEC):
        folder = tempfile.mkdtemp("-paramo-test", dir=_MEMORY_FOLDER)
        os.environ["TMPDIR"] = tempfile.tempdir = folder
        # This runs after the exit handlers of pytest and multiprocessing, which
        # expect their folders, and not in a fork.
        Finalize(None, shutil.rmtree, (folder, True), exitpriority=-1000)
        _skip_preallocation()


def _skip_preallocation():
    """Makes child processes load tests/kit/sparse_files_preload.cc."""
    build = os.path.dirname(os.environ.get("PARAMO_BIN", ""))
    library = f"{build}/tests/libsparse_files.so"
    # LD_PRELOAD cannot express a path with one of its separators.
    if os.path.exists(library) and not set(library) & set(" :"):
        os.environ.setdefault("LD_PRELOAD", library)


@pytest.fixture(autouse=True)
def isolation(request):
    with isolated(request.node.name):
        yield


@pytest.fixture(autouse=True)
def no_stream_races():
    """Fails a test in which the PyTorch test device has found a race."""
    yield
    if device := sys.modules.get("counting_device"):
        device.check_races()


@pytest.fixture
def processes():
    """Starts processes that end with the test."""
    with Processes() as processes:
        yield processes


@pytest.fixture(scope="session")
def local_faults():
    """The fault points of `local`."""
    with FaultPoints() as faults:
        yield faults


@pytest.fixture(scope="session")
def local(request, local_faults):
    """Has two servers for the areas of the cluster itself, and for files that
    are marked two_servers. For others, replication would only cost time."""
    items = request.session.items
    if _areas(items) <= _ONE_SERVER and not any(
            item.get_closest_marker("two_servers") for item in items):
        shape = {"servers": 1, "shards": 4}
    else:
        shape = {"servers": 2}
    with PatientCluster(**shape, faults=local_faults) as local:
        yield local


@pytest.fixture(autouse=True)
def long_leases(request, local_faults):
    """Makes the leases in `local` last for the first minute of a test.

    A test whose subject is their expiry has the mark leases_expire.
    """
    if request.node.get_closest_marker("leases_expire"):
        yield
        return
    with local_faults.hold("coordinator.lease.expiry") as expiry:
        timer = threading.Timer(60, expiry.release)
        timer.start()
        yield
        timer.cancel()
        timer.join()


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
    return copy_fashion(tmp_path_factory.mktemp("fashion"), 20_000, 10_000)
