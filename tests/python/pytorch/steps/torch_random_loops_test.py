"""Random training loops give the results of plain PyTorch."""

import pytest

pytest.importorskip("torch")

from support import random_loops  # noqa: E402


@pytest.mark.parametrize("seed", range(12))
def test_loops_match_pytorch(cluster, seed):
    random_loops.compare(cluster, seed, loops=4)


def test_loops_without_deferred_lookups_are_never_refused(cluster):
    random_loops.compare(cluster, 0, loops=8, defer=False)


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(12, 252))
def test_many_loops_match_pytorch(cluster, seed):
    random_loops.compare(cluster, seed, loops=10)
