"""Keeps Ctrl-C and SIGTERM's timer from tearing a step or a save."""

from __future__ import annotations

# The functions of `signal` wrap these, and take ten times as long, because they
# try to convert each handler into an enum.
import _signal  # type: ignore[import-not-found]
import contextlib
import signal
import threading
from collections.abc import Iterator
from typing import Any

from paramo.torch.run import forks

# Ctrl-C ends a step that waits for longer, perhaps for a peer.
PATIENCE_SECONDS = 1.0

_protections = 0  # of the main thread, which alone handles signals


def is_main_thread() -> bool:
    return threading.get_ident() == threading.main_thread().ident


def is_protected() -> bool:
    return _protections > 0


@contextlib.contextmanager
def protected() -> Iterator[None]:
    """No timer interrupts the block, so it must not wait for peers."""
    global _protections
    _protections += (is_main := is_main_thread())
    try:
        yield
    finally:
        _protections -= is_main


class Alarm(threading.Timer):
    """Sends a signal to the main thread after `seconds`."""

    def __init__(self, seconds: float, number: int) -> None:
        super().__init__(seconds, self._ring)
        self.daemon = True
        self.has_rung = False
        self._number = number

    def _ring(self) -> None:
        self.has_rung = True
        signal.pthread_kill(threading.main_thread().ident or 0, self._number)


class DeferredInterrupt(forks.Handler):
    """Passes a Ctrl-C on when the block ends. A second one acts at once."""

    def __enter__(self) -> None:
        self._alarm: Alarm | None = None
        self.previous = is_main_thread() and _signal.getsignal(signal.SIGINT)
        self._is_ending = False
        if callable(self.previous):
            _signal.signal(signal.SIGINT, self._handle)

    def __exit__(self, *_: Any) -> None:
        if not callable(self.previous):
            return
        self._is_ending = True
        if alarm := self._alarm:
            alarm.cancel()
            alarm.join()
        _signal.signal(signal.SIGINT, self.previous)
        if self._alarm:
            self._alarm.cancel()
            self.previous(signal.SIGINT, None)

    def _handle(self, number: int, frame: Any) -> None:
        alarm = self._alarm
        if alarm and self._is_ending:
            return
        if alarm is None or (alarm.has_rung and is_protected()):
            self._alarm = Alarm(PATIENCE_SECONDS, number)
            self._alarm.start()
        else:
            alarm.cancel()
            self._alarm = None
            self.previous(number, frame)
