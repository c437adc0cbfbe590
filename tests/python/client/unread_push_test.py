"""Pushes whose futures nobody reads."""

import numpy as np
import pytest

import paramo

GOOD = np.full((1, 2), -1, np.float32)
BAD = GOOD * np.nan


def test_only_unread_failures_are_logged_and_counted(address, name, capsys):
    with paramo.connect(address) as cluster:
        table = cluster.table(name, dim=2)
        assert table.push_async([7], BAD).exception()
        with pytest.raises(paramo.InvalidArgument):
            table.push_async([7], BAD).result()
        for grads in [GOOD, BAD] * 5:
            table.push_async([7], grads)
        cluster.flush()
        assert cluster.stats["unread_push_failures"] == 5

    log = capsys.readouterr().err
    assert log.count("holds a NaN") == 3  # the first, second and fourth
    assert log.count("5 pushes have failed") == 1


def test_a_close_waits_for_queued_pushes(address, cluster, name):
    table = cluster.table(name, dim=2, rule=paramo.SGD(lr=1))
    with paramo.connect(address) as other:
        pushed = other.table(name)
        for _ in range(500):
            pushed.push_async([7], GOOD)

    assert table.pull([7]).tolist() == [[500, 500]]
