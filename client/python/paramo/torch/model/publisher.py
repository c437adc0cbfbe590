"""Publishes versions from a training loop, which waits only for the cut."""

from __future__ import annotations

import threading
import warnings

from paramo._core import fault_point
from paramo.errors import FailedPrecondition, InvalidArgument, PermissionDenied
from paramo.futures import Future
from paramo.internal import Link
from paramo.torch.model.store import ModelStore
from paramo.versions import PublishRequest, Version

Publishing = Future[Version | None]

# Unlike an outage, these would recur in every call, so they stop the loop.
_MISTAKES = InvalidArgument, FailedPrecondition, PermissionDenied


class Publisher:
    """Writes one version at a time, on a thread that delays the exit."""

    def __init__(self, store: ModelStore) -> None:
        self._cluster, self._name = store.cluster, store.name
        self._thread: threading.Thread | None = None

    def start(self, request: PublishRequest) -> Publishing:
        """Returns once the version's contents are fixed, or it has failed."""
        self.wait()
        fault_point("run.publish.starting")
        future: Publishing = Future()
        cut = threading.Event()
        self._thread = threading.Thread(
            target=self._run,
            args=(request, future, cut),
            name="paramo-publish",
            daemon=False,
        )
        self._thread.start()
        cut.wait()
        fault_point("run.publish.started")
        if future.done() and isinstance(error := future.exception(), _MISTAKES):
            raise error
        return future

    def wait(self) -> None:
        if self._thread:
            self._thread.join()

    def _run(
        self, request: PublishRequest, future: Publishing, cut: threading.Event
    ) -> None:
        try:
            version = request.run(
                Link(self._cluster).native, self._name, cut.set
            )
        except Exception as error:
            future.set_exception(error)
            if cut.is_set() or not isinstance(error, _MISTAKES):
                message = f"publishing {self._name!r} failed: {error}"
                warnings.warn(message, RuntimeWarning, stacklevel=1)
        else:
            future.set_result(version)
        finally:
            cut.set()


def left_to_peer() -> Publishing:
    """Returns the result for a worker whose peer publishes the step."""
    future: Publishing = Future()
    future.set_result(None)
    return future
