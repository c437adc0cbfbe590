"""Waiting for a condition that has no notification."""

import time

# Seconds. Only a failing test waits this long; see tests/hang_limit.h.
TIMEOUT = 300
_PERIOD_MIN, _PERIOD_MAX = 0.002, 0.1


def wait_until(condition, within=TIMEOUT):
    """Returns the first true result of `condition()`.

    The pause between two calls grows, and is never shorter than the last call,
    so a condition that runs a program does not take a processor from the test.
    """
    deadline = time.monotonic() + within
    period = _PERIOD_MIN
    while True:
        start = time.monotonic()
        if result := condition():
            return result
        now = time.monotonic()
        assert now < deadline, f"the condition was false for {within} s"
        time.sleep(min(max(period, now - start), _PERIOD_MAX))
        period *= 1.3
