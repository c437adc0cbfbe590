"""Waiting for a condition that has no notification."""

import time

# Seconds. Only a failing test waits this long; see tests/hang_limit.h.
TIMEOUT = 300
_FIRST_PAUSE, _LONGEST_PAUSE = 0.002, 0.05


def wait_until(condition, period=None, *, within=TIMEOUT):
    """Returns the first true result of `condition()`.

    Without a `period` in seconds, the pause between two calls starts short and
    grows, so that a long wait takes little processor time from other tests.
    """
    deadline = time.monotonic() + within
    pause = _FIRST_PAUSE
    while not (result := condition()):
        assert time.monotonic() < deadline, f"still false after {within} s"
        time.sleep(pause if period is None else period)
        pause = min(1.3 * pause, _LONGEST_PAUSE)
    return result
