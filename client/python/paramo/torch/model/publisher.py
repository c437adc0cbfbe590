"""Publishes versions from a training loop, which waits only for the cut."""

from __future__ import annotations

import os
import sys
import threading
import time
import warnings
from collections.abc import Callable

from paramo._core import fault_point
from paramo.errors import (
    DeadlineExceeded,
    FailedPrecondition,
    InvalidArgument,
    PermissionDenied,
)
from paramo.futures import Future
from paramo.internal import Link
from paramo.torch.model.store import ModelStore
from paramo.versions import PublishRequest, Version

Publishing = Future[Version | None]

# Unlike an outage, these would recur in every call, so they stop the loop.
_MISTAKES = InvalidArgument, FailedPrecondition, PermissionDenied
_NOTICE_SECONDS = 10.0


class Publisher:
    """Writes one version at a time, on a thread that delays the exit.

    Attributes:
        destination: the store that this process has last named. The cluster
            learns of it only from a publish that succeeds.
    """

    def __init__(self, store: ModelStore) -> None:
        self._store = store
        self._last: _Publication | None = None
        self._outcome: Publishing | None = None  # unless `start` has raised it
        self.destination: str | None = None

    def remember(self, url: str) -> None:
        """Sets `destination`, unless `url` is empty."""
        if url:
            self.destination = url if "://" in url else os.path.abspath(url)

    def start(self, request: PublishRequest, timeout: float) -> Publishing:
        """Returns once the version's contents are fixed, or it has failed.

        It fails if that takes more than `timeout` seconds.
        """
        deadline = time.monotonic() + timeout
        publication = _Publication(self._store, request)
        self._outcome = publication.future
        if not self.wait(deadline):
            publication.waiting_for = "the previous version to be written"
            publication.give_up(timeout)
            return publication.future
        fault_point("run.publish.starting")
        self._last = publication
        publication.thread.start()
        # Once the coordinator responds, the client logs what it waits for.
        if not self._await(
            publication.cut,
            deadline,
            lambda: "" if publication.is_queued else publication.waiting_for,
        ):
            publication.give_up(timeout)
        fault_point("run.publish.started")
        future = publication.future
        if publication.mistake:
            self._outcome = None
            raise publication.mistake
        return future

    def wait(self, deadline: float = float("inf")) -> bool:
        """Returns whether the last version has ended by that monotonic time."""
        return not self._last or self._await(
            self._last.ended, deadline, lambda: "the last version to be written"
        )

    def failure(self) -> BaseException | None:
        """Waits for the last version, and returns why it was not written."""
        self.wait()
        return self._outcome.exception() if self._outcome else None

    def _await(
        self, event: threading.Event, deadline: float, what: Callable[[], str]
    ) -> bool:
        while not event.wait(min(_NOTICE_SECONDS, deadline - time.monotonic())):
            if time.monotonic() >= deadline:
                return False
            if awaited := what():
                name = self._store.name
                notice = f"paramo: model {name!r} is waiting for {awaited}"
                print(notice, file=sys.stderr)
        return True


class _Publication:
    """One version. `cut` is set when its contents are fixed, or it ends."""

    def __init__(self, store: ModelStore, request: PublishRequest) -> None:
        self._store = store
        self._request = request
        self.future: Publishing = Future()
        self.cut = threading.Event()
        self.ended = threading.Event()
        self.waiting_for = "the store or the coordinator to respond"
        self.is_queued = False
        self.mistake: Exception | None = None  # that came before the cut
        self._lock = threading.Lock()  # makes `cut` and giving up exclusive
        self._is_abandoned = self._is_settled = False
        self.thread = threading.Thread(
            target=self._run, name="paramo-publish", daemon=False
        )

    def give_up(self, timeout: float) -> None:
        """Cancels it unless it has its cut, since the loop goes on."""
        with self._lock:
            if self.cut.is_set() or self._is_settled:
                return
            self._is_abandoned = True
        error = DeadlineExceeded(
            f"waited {timeout:g} s for {self.waiting_for}",
            action=f"publish model {self._store.name}",
            hint="publish again later, or pass a larger timeout=",
        )
        self.future.set_exception(error)
        self._warn(error)

    def _before_cut(self, waiting_for: str | None) -> bool:
        with self._lock:
            self.is_queued = True
            self.waiting_for = waiting_for or self.waiting_for
            if waiting_for is None and not self._is_abandoned:
                self.cut.set()
            return not self._is_abandoned

    def _run(self) -> None:
        try:
            native = Link(self._store.cluster).native
            name = self._store.name
            version = self._request.run(native, name, self._before_cut)
        except Exception as error:
            if self._may_settle():
                self.future.set_exception(error)
                if self.cut.is_set() or not isinstance(error, _MISTAKES):
                    self._warn(error)
                else:
                    self.mistake = error
        else:
            if self._may_settle():
                self.future.set_result(version)
        finally:
            self.cut.set()
            self.ended.set()

    def _may_settle(self) -> bool:
        with self._lock:
            self._is_settled = not self._is_abandoned
            return self._is_settled

    def _warn(self, error: Exception) -> None:
        message = f"publishing {self._store.name!r} failed: {error}"
        warnings.warn(message, RuntimeWarning, stacklevel=1)


def left_to_peer() -> Publishing:
    """Returns the result for a worker whose peer publishes the step."""
    future: Publishing = Future()
    future.set_result(None)
    return future
