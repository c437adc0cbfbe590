"""Calls code of the program that may hang, without blocking the loop."""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any


def in_background(name: str, task: Callable[[], Any]) -> Future[Any]:
    """Unlike the thread of an executor, this one does not delay the exit."""
    call: Future[Any] = Future()

    def run() -> None:
        try:
            call.set_result(task())
        except BaseException as error:
            call.set_exception(error)

    threading.Thread(target=run, name=name, daemon=True).start()
    return call
