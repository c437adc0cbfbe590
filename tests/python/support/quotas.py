"""Helpers for the tests of quotas."""

import numpy as np
from support.waiting import wait_until

import paramo


def is_refused(table, key):
    """Adds and deletes a row, unless a full quota refuses it."""
    try:
        table.assign([key], np.ones((1, table.dim), np.float32))
    except paramo.ResourceExhausted:
        return True
    table.delete([key])
    return False


def await_refusal(table):
    """Returns once the servers refuse new keys of the table."""
    keys = range(1 << 40, (1 << 40) + 32)  # enough to reach every server
    wait_until(lambda: all(is_refused(table, key) for key in keys), 0.1)
