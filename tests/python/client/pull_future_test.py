"""A pull's future collects its result however it is first used."""

import asyncio
import concurrent.futures
import queue
import sys
import weakref

import numpy as np
import pytest
from lifetime_test import server_pids
from support.processes import frozen
from support.waiting import TIMEOUT, wait_until

import paramo
from paramo import gpu


@pytest.fixture(scope="module")
def local():
    with paramo.LocalCluster(servers=1, shards=2) as local:
        yield local


@pytest.fixture
def cluster(local):
    with paramo.connect(local.address) as cluster:
        yield cluster


@pytest.fixture
def table(cluster):
    return cluster.table("sevens", dim=1, init=paramo.Constant(7))


async def awaited(future):
    return await future


def by_callback(future):
    results = queue.Queue()
    future.add_done_callback(results.put)
    assert results.get(timeout=60) is future


@pytest.mark.parametrize("flushed", [False, True])
@pytest.mark.parametrize("wait", [
    lambda future: future.result(),
    lambda future: future.result(TIMEOUT),
    lambda future: future.exception(60),
    lambda future: wait_until(future.done),
    lambda future: concurrent.futures.wait([future], 60),
    lambda future: next(concurrent.futures.as_completed([future], 60)),
    lambda future: asyncio.run(awaited(future)),
    by_callback,
])
def test_every_way_to_wait_completes_it(cluster, table, wait, flushed):
    future = table.pull_async([1])
    if flushed:
        cluster.flush()
    wait(future)
    assert future.done() and future.result().tolist() == [[7]]


def test_several_threads_get_the_result(table):
    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        for _ in range(200):
            future = table.pull_async([1])
            waits = [pool.submit(future.result) for _ in range(4)]
            assert [wait.result(TIMEOUT)[0, 0] for wait in waits] == [7] * 4


def test_closing_cancels_awaited_and_unused_futures(local, cluster, table):
    with (concurrent.futures.ThreadPoolExecutor(1) as pool,
          frozen(*server_pids(local))):
        used, unused = table.pull_async([1]), table.pull_async([2])
        waiting = pool.submit(used.result)
        cluster.close()
        assert unused.done()
        for future in (waiting, used, unused):
            assert isinstance(future.exception(60), paramo.Cancelled)


def test_a_dropped_future_keeps_its_array_until_the_response(local, cluster,
                                                             table):
    out = np.zeros((1, 1), np.float32)
    references = sys.getrefcount(out)
    with frozen(*server_pids(local)):
        future = weakref.ref(table.pull_async([1], out))
        assert future() is None and sys.getrefcount(out) > references
    cluster.flush()
    assert out[0, 0] == 7 and sys.getrefcount(out) == references


def test_ctrl_c_while_collecting_keeps_the_result(cluster, table, monkeypatch):
    def interrupt(_):
        monkeypatch.undo()
        raise KeyboardInterrupt

    future = table.pull_async([1])
    cluster.flush()
    monkeypatch.setattr(gpu, "deliver", interrupt)
    with pytest.raises(KeyboardInterrupt):
        future.result()
    assert future.result(TIMEOUT).tolist() == [[7]]
