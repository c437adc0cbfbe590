"""Calls that reach a server while it is starting wait for it."""

import contextlib
import fcntl
import signal
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np
import pytest
from support.storage_cluster import StorageCluster
from support.waiting import TIMEOUT, wait_until

import paramo

ROWS = 100


@contextlib.contextmanager
def blocking_open(path: Path) -> Iterator[None]:
    """Makes other processes wait when they open `path`."""
    with open(path, "rb") as file:
        fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)  # ignored by default
        try:
            fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        except OSError:
            pytest.skip("the file system has no leases")
        yield


def is_starting(table: paramo.Table) -> bool:
    try:
        table.pull([0], deadline=0.5)
    except paramo.ParamoError as error:
        return "the server is starting" in str(error)
    return False


def test_calls_wait_for_a_starting_server(tmp_path: Path) -> None:
    store = paramo.SnapshotStore(tmp_path / "store")
    with contextlib.ExitStack() as stack:
        pool = stack.enter_context(ThreadPoolExecutor(4))
        nodes = stack.enter_context(StorageCluster(tmp_path / "cluster"))
        nodes.start()
        client = stack.enter_context(
            paramo.connect(nodes.address, timeout=TIMEOUT, deadline=TIMEOUT))
        table = client.table("items", dim=1)
        keys = np.arange(ROWS)
        table.assign(keys, keys.astype(np.float32)[:, None])
        client.snapshot("before", store)
        nodes.kill("server-1")

        cutting = threading.Event()
        with blocking_open(nodes.root / "server-1" / "rows" / "CURRENT"):
            nodes.launch("server-1")
            wait_until(lambda: is_starting(table))
            snapshot = pool.submit(client.snapshot, "during", store,
                                   tables="items",
                                   progress=lambda _: cutting.set())
            restore = pool.submit(client.restore, "before", store,
                                  prefix="copy.")
            best = pool.submit(table.topk, np.ones((1, 1), np.float32), 1)
            scanned = pool.submit(
                lambda: sum(len(batch.keys) for batch in table.scan()))
            wait_until(lambda: cutting.is_set() or snapshot.done())
            # The calls meet the server while this pull is being refused.
            is_starting(table)

        assert snapshot.result().rows == ROWS
        assert best.result().keys.tolist() == [[ROWS - 1]]
        assert scanned.result() == ROWS
        restore.result()
        assert client.table("copy.items").pull([7]).tolist() == [[7]]
