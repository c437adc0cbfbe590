"""Gives a forked child the signal handlers that the program had before Paramo.

A Python handler misses a signal that arrives just before a wait for a lock, so
a process of a `multiprocessing.Pool` could survive its pool's SIGTERM. Python
also discards a signal that it catches during a fork. The signals are therefore
blocked until the child has the program's handlers.
"""

from __future__ import annotations

import os
import signal
import threading
from typing import Any

# Programs handle these for a timeout, or for a scheduler's notice.
OTHER_SIGNALS = signal.SIGALRM, signal.SIGUSR1, signal.SIGUSR2
_SIGNALS = signal.SIGTERM, signal.SIGINT, *OTHER_SIGNALS

_forking = threading.local()  # `mask` is the thread's before its fork


class Handler:
    """Is a signal handler that a forked child does not keep.

    Attributes:
        previous: the program's handler.
    """

    previous: Any


def _installed() -> dict[int, Handler]:
    found = {x: signal.getsignal(x) for x in _SIGNALS}
    owners = {k: getattr(x, "__self__", x) for k, x in found.items()}
    return {k: x for k, x in owners.items() if isinstance(x, Handler)}


def _block() -> None:
    if _installed():
        _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)


def _unblock() -> None:
    if (mask := vars(_forking).pop("mask", None)) is not None:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _restore() -> None:
    while found := _installed():  # one may have replaced another
        number, handler = found.popitem()
        signal.signal(number, handler.previous)
    _unblock()


os.register_at_fork(
    before=_block, after_in_parent=_unblock, after_in_child=_restore
)
