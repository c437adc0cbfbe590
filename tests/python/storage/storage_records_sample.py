"""Sample record stores and row limits, which release 0.4.0 added.

Committed archives depend on everything defined here.
"""

import numpy as np
from numpy.testing import assert_array_equal
from support.waiting import TIMEOUT, wait_until

import paramo

NAMES = {"notes", "limited", "altered"}
LARGE = bytes(range(251)) * 80  # takes several rows
STORED = {"kept": LARGE, "replaced": LARGE[1:], "deleted": b"1", "empty": b""}
LOGGED = {"replaced": b"short", "deleted": None, "größe/1": LARGE[2:]}
ROWS_MAX = 64


def write_stored(cluster):
    cluster.start()
    with paramo.connect(cluster.address, timeout=TIMEOUT) as client:
        paramo.Records(client, "notes").commit(STORED)
        rule = paramo.SGD(lr=1)
        _count(client.table("limited", 1, rule=rule, max_rows=ROWS_MAX), [1, 2])
        _count(client.table("altered", 1, rule=rule), [1])
    cluster.stop()


def write_logged(client):
    paramo.Records(client, "notes").commit(LOGGED)
    _count(client.alter("altered", admit_after=2), [2])


def check(client):
    """Checks the contents, and that commits and limits still work."""
    notes = paramo.Records(client, "notes")
    found = notes.get(notes.list())
    expected = {k: v for k, v in (STORED | LOGGED).items() if v is not None}
    assert {name: x.value for name, x in found.items()} == expected
    assert notes.commit({"kept": b"lost"}, expect={"kept": 0}) is None
    assert notes.commit({"new": LARGE}, expect={"kept": found["kept"].version})
    assert notes.get(found) == found
    assert notes.get(["new"])["new"].value == LARGE

    # Key 1 has a row, key 2 awaits its second push, and key 3 is new.
    altered = client.table("altered")
    _count(altered, [1, 2, 3])
    assert_array_equal(altered.pull([1, 2, 3])[:, 0], [2, 1, 0])

    limited = client.table("limited")
    assert_array_equal(limited.pull([1, 2])[:, 0], [1, 1])
    _count(limited, range(3, 4 * ROWS_MAX))
    wait_until(lambda: sum(len(x.keys) for x in limited.scan()) <= ROWS_MAX)


def _count(table, keys):
    table.push(list(keys), np.full((len(keys), 1), -1, np.float32))
