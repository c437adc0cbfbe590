"""Keeps the runs of different threads out of one job."""

from __future__ import annotations

import threading
import weakref
from typing import Any, NamedTuple

from paramo.errors import FailedPrecondition


class _Claim(NamedTuple):
    thread: threading.Thread
    has_job: bool


class JobSharing:
    """Lists the runs with tables of one connection, from before their starts.

    A connection takes part in one job, whose steps hold all its pushes. Runs
    can share those steps only if one thread orders them.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._claims = weakref.WeakKeyDictionary[Any, _Claim]()

    def admit(self, run: Any, has_job: bool) -> None:
        """Raises FailedPrecondition if another thread's run is in the way."""
        thread = threading.current_thread()
        with self._lock:
            for other, claim in list(self._claims.items()):
                if not (other.is_open and (has_job or claim.has_job)):
                    continue
                is_parallel = claim.thread is not thread
                if is_parallel and claim.thread.is_alive():
                    if not _is_same_model(run.state, other.state):
                        raise _refusal(run.state.name, other.state.name)
            self._claims[run] = _Claim(thread, has_job)


def _is_same_model(own: Any, other: Any) -> bool:
    is_shared = own.model is not None and own.model is other.model
    return is_shared or own.name == other.name


def _refusal(name: str, other: str) -> FailedPrecondition:
    return FailedPrecondition(
        f"another thread trains {other!r} on this connection, and a run with "
        'sync=, dense="allreduce" or dense="external" shares its connection '
        "with no other thread's run",
        action=f"start a run of {name}",
        hint="give each thread its own connection: pass paramo.connect() as "
        "cluster=",
    )
