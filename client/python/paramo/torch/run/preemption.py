"""Delays SIGTERM until the main thread's runs are between two steps."""

from __future__ import annotations

import atexit
import contextlib
import os
import re
import signal
import threading
import time
from collections.abc import Iterator
from typing import Any

from paramo.torch import open_runs
from paramo.torch.messages import invalid
from paramo.torch.run import forks, interrupts

# Kubernetes and torchrun kill a process 30 s after SIGTERM by default.
GRACE_SECONDS = 20.0
# A worker trains on for so long, in case its peers get the signal too.
AGREEMENT_SECONDS = 1.0
EXIT_STATUS = 128 + signal.SIGTERM

REQUESTED = 1
DUE = 2

_NOTICE = (
    b"paramo: SIGTERM takes effect after this step is saved. To handle it at "
    b"once, call signal.signal(signal.SIGTERM, ...) after the first step.\n"
)


class _Handler(forks.Handler):
    """Defers the signal until the training loop is between two steps."""

    def __init__(self) -> None:
        self.pid = os.getpid()
        self.requested_at: float | None = None
        self.is_exiting = self.has_saved = False
        self._grace = _grace_seconds()
        self._timer: interrupts.Alarm | None = None
        self.previous = signal.signal(signal.SIGTERM, self)

    def __call__(self, number: int, frame: Any) -> None:
        if os.getpid() != self.pid or not watched():
            self.forward(frame)
        elif self._timer and self._timer.has_rung:
            if interrupts.is_protected():
                self._set_timer(AGREEMENT_SECONDS)
            else:
                self.finish(frame)
        elif self.requested_at is None:
            self.requested_at = time.monotonic()
            self._set_timer(self._grace)
            _ignore_loader_deaths()
            # The signal may have interrupted a write to sys.stderr.
            with contextlib.suppress(OSError):
                os.write(2, _NOTICE)

    def finish(self, frame: Any) -> None:
        """Calls the program's handler, or else exits."""
        self.clear()
        try:
            if not callable(self.previous):
                raise SystemExit(EXIT_STATUS)
            self.previous(signal.SIGTERM, frame)
        except SystemExit:
            self.is_exiting = True
            atexit.register(self.leave)  # for a run outside a `with` block
            raise

    def leave(self) -> None:
        error = SystemExit("SIGTERM")
        error.code = EXIT_STATUS  # a text alone would count as a failure
        for run in reversed(watched()):
            run.end(open_runs.Reason.ERROR, error)

    @property
    def exits(self) -> bool:
        return not callable(self.previous)

    def clear(self) -> None:
        self.requested_at = None
        timer = self._timer
        self._timer = None
        if timer is not None:
            timer.cancel()

    def remove(self) -> None:
        installed: object = signal.getsignal(signal.SIGTERM)
        if installed is self:
            signal.signal(signal.SIGTERM, self.previous)

    def forward(self, frame: Any) -> None:
        """Acts as if this handler had never been installed."""
        if callable(self.previous):
            self.previous(signal.SIGTERM, frame)
        else:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
            signal.raise_signal(signal.SIGTERM)

    def _set_timer(self, seconds: float) -> None:
        self._timer = interrupts.Alarm(seconds, signal.SIGTERM)
        self._timer.start()


_handler: _Handler | None = None


def watched() -> list[Any]:
    """Returns the runs that SIGTERM saves, in the order of their steps."""
    runs = open_runs.trained_by(threading.main_thread())
    return [run for run in runs if run.state.policy.handles_sigterm]


def install() -> None:
    """Installs the handler, once. It does nothing on other threads."""
    global _handler
    is_missing = _handler is None or _handler.pid != os.getpid()
    if is_missing and interrupts.is_main_thread():
        if signal.getsignal(signal.SIGTERM) not in (signal.SIG_IGN, None):
            _handler = _Handler()


def uninstall_if_unused() -> None:
    """Lets a pending signal take effect once the last run has ended."""
    global _handler
    handler = _handler
    if handler and interrupts.is_main_thread() and not watched():
        _handler = None
        is_pending = handler.requested_at is not None
        handler.clear()
        handler.remove()
        if is_pending and not handler.is_exiting and handler.pid == os.getpid():
            handler.forward(None)


def level() -> int:
    """Returns 0, REQUESTED, or DUE once the peers have had time to agree."""
    if _handler is None or (since := _handler.requested_at) is None:
        return 0
    return DUE if time.monotonic() - since >= AGREEMENT_SECONDS else REQUESTED


def is_exiting() -> bool:
    return _handler is not None and _handler.is_exiting


def has_saved() -> bool:
    """Returns whether the process exits between two steps, after a save."""
    return _handler is not None and _handler.has_saved


@contextlib.contextmanager
def exiting() -> Iterator[list[Any]]:
    """Yields the runs to save. It then ends them and raises SystemExit, or
    else calls the program's own handler."""
    if (handler := _handler) is None:
        yield []
        return
    if not handler.exits:
        handler.clear()  # a slow save must not call that handler early
    yield watched()
    if handler.exits:
        handler.is_exiting = handler.has_saved = True
        handler.leave()
    handler.finish(None)


def _grace_seconds() -> float:
    """Returns how long the process may take to reach the end of a step."""
    text = os.getenv("PARAMO_GRACE_SECONDS") or str(GRACE_SECONDS)
    if not re.fullmatch(r"\d{1,9}(\.\d*)?", text):
        raise invalid(f"PARAMO_GRACE_SECONDS is {text!r}", "set it to seconds")
    return float(text)


def _ignore_loader_deaths() -> None:
    """Keeps PyTorch from raising an error for them in the middle of a step."""
    module = getattr(signal.getsignal(signal.SIGCHLD), "__module__", "")
    if module.startswith("torch."):
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
