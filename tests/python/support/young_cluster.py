"""Fixtures for files whose many tests each leave several tables behind.

Each table makes a cluster's later state changes and listings slower, so these
fixtures replace the cluster regularly. A file uses them by adding
`young_clusters, address, cluster = young_cluster.FIXTURES`.
"""

import contextlib

import pytest
from support.local_cluster import PatientCluster

import paramo

TESTS_PER_CLUSTER = 10


def _addresses(faults):
    while True:
        with PatientCluster(servers=1, shards=4, faults=faults) as local:
            yield from [local.address] * TESTS_PER_CLUSTER


@pytest.fixture(scope="module")
def young_clusters(local_faults):
    with contextlib.closing(_addresses(local_faults)) as addresses:
        yield addresses


@pytest.fixture
def address(young_clusters):
    return next(young_clusters)


@pytest.fixture
def cluster(address):
    with paramo.connect(address) as cluster:
        yield cluster


FIXTURES = young_clusters, address, cluster
