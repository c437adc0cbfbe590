"""A cluster whose timeouts, leases and graces are all at their defaults."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.storage_cluster import StorageCluster
from support.waiting import wait_until

import paramo


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[StorageCluster]:
    root = tmp_path_factory.mktemp("defaults")
    with StorageCluster(root, failure_timeout=None) as nodes:
        nodes.start()
        yield nodes


# A worker of release 0.7.0 always states a lease, by default of 3 s.
@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [(None, None, 6), (60, None, 60), (None, 3, 3)],
)
def test_workers_agree_on_the_lease_of_their_job(
    nodes: StorageCluster,
    name: str,
    first: float | None,
    second: float | None,
    expected: float,
) -> None:
    with (
        paramo.connect(nodes.address) as one,
        paramo.connect(nodes.address) as other,
        one.job(name, workers=2, lease=first) as early,
        other.job(name, workers=2, lease=second) as late,
    ):
        assert (early.rank, late.rank) == (0, 1)
        assert one._core.job_lease(name) == expected


def test_a_member_without_a_lease_joins_one_that_states_it(
    nodes: StorageCluster, name: str
) -> None:
    def join(lease: float | None) -> int:
        with (
            paramo.connect(nodes.address) as cluster,
            cluster.group(name, 2, lease=lease) as group,
        ):
            group.barrier()
            return group.rank

    with ThreadPoolExecutor() as pool:
        assert sorted(pool.map(join, [None, 5])) == [0, 1]


def test_a_server_waits_for_a_late_coordinator(nodes: StorageCluster) -> None:
    nodes.kill()
    nodes.launch("server-1")
    wait_until(lambda: "waiting for the coord" in nodes.output("server-1"))
    assert "ends the wait" not in nodes.output("server-1")
    nodes.start()
    nodes.settle()
