"""A server or the coordinator is killed at each point of a snapshot."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from support.fault_points import point_names
from support.snapshots import contents, train
from support.storage_cluster import StorageCluster
from support.waiting import TIMEOUT, wait_until

import paramo

POINTS = [name for name in point_names() if ".snapshot." in name]


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with StorageCluster(tmp_path_factory.mktemp("cluster"), shards=2) as nodes:
        yield nodes


@pytest.mark.parametrize("point", POINTS)
def test_it_is_complete_or_absent_and_the_request_succeeds(
    nodes, tmp_path, point
):
    store = paramo.SnapshotStore(tmp_path / "store")
    victim = "server-1" if point.startswith("server.") else "coordinator"
    with ThreadPoolExecutor() as pool:
        nodes.start()
        with paramo.connect(
            nodes.address, timeout=TIMEOUT, deadline=TIMEOUT
        ) as client:
            table = client.table("t", dim=8, rule=paramo.Adagrad(lr=0.1))
            saved = {}

            def change(name, first):
                train(table, range(first, first + 100))
                table.delete([first - 1])
                saved[name] = contents(table)

            change("before", 1)
            client.snapshot("before", store)
            change("hit", 50)
            with nodes.faults.hold(point) as hold:
                request = pool.submit(client.snapshot, "hit", store)
                wait_until(lambda: hold.held or request.done())
                assert hold.held == [nodes.processes[victim].pid]
                listed = {info.name for info in store.list()}
                nodes.kill(victim)
            assert ("hit" in listed) == point.endswith(".committed")
            for name in listed:
                store.verify(name)
            nodes.start()
            request.result()

            # This one is an increment of whichever attempt has succeeded.
            change("after", 100)
            client.snapshot("after", store)
            assert {info.name for info in store.list()} == set(saved)
            for name, expected in saved.items():
                client.restore(name, store, prefix=f"{name}.", tables=["t"])
                assert contents(client.table(f"{name}.t")) == expected, name
            for table in client.tables():
                client.drop(table["name"])
