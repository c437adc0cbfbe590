"""Keeps signals and SIGTERM's timer from tearing a step or a save."""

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
    """Passes a Ctrl-C on when the block ends. A second one acts at once. So do
    the other signals for which the program has a handler, which may raise."""

    _number: int = signal.SIGINT

    def __enter__(self) -> None:
        self._alarm: Alarm | None = None
        self._others: contextlib.ExitStack | None = None
        self.previous = is_main_thread() and _signal.getsignal(self._number)
        self._is_ending = False
        if callable(self.previous):
            _signal.signal(self._number, self._handle)
        if self._number == signal.SIGINT and self.previous is not False:
            handlers = map(_signal.getsignal, forks.OTHER_SIGNALS)
            if True in map(callable, handlers):
                self._defer_others()

    def __exit__(self, *_: Any) -> None:
        try:
            if callable(self.previous):
                self._is_ending = True
                if alarm := self._alarm:
                    alarm.cancel()
                    alarm.join()
                _signal.signal(self._number, self.previous)
                if self._alarm:
                    self._alarm.cancel()
                    self.previous(self._number, None)
        finally:
            if self._others:
                self._others.close()

    def _defer_others(self) -> None:
        self._others = contextlib.ExitStack()
        for number in forks.OTHER_SIGNALS:
            other = DeferredInterrupt()
            other._number = number
            self._others.enter_context(other)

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
