"""Fixtures for the tests of dense="external". It is a pytest plugin."""

import functools

import pytest
from paramo.internal import Link
from support.rank_pool import RankPool
from support.waiting import wait_until


@pytest.fixture(scope="session")
def ranks(tmp_path_factory):
    # A checkpoint would import the last two in each rank.
    modules = "external_model", "fsspec", "torch.utils.serialization"
    pool = RankPool(tmp_path_factory.mktemp("ranks"), *modules)
    yield pool
    pool.close()


@pytest.fixture
def kill_and_restart(local_faults, cluster, name):
    """Calls a function twice, and its last rank must die in the first call.

    Leases expire only in between, so the test needs the mark leases_expire.
    """

    def run(pool, before, after, *call, **options):
        with local_faults.hold("coordinator.lease.expiry"):
            results = pool.start(before, *call, kills=True, **options)
            wait_until(lambda: pool.has_ended(before - 1))
        ends = results()
        assert ends[-1].kind == "killed", "".join(x.trace for x in ends)
        sessions = functools.partial(Link(cluster).sessions, f"{name}-job")
        wait_until(lambda: not any(x.is_live for x in sessions()))
        with local_faults.hold("coordinator.lease.expiry"):
            return pool.run(after, *call, kills=False, **options)

    return run
