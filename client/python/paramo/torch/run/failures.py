"""Tells the coordinator's history how a run has ended, where leaving the job
or the listing does not say so."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from paramo.errors import ParamoError
from paramo.internal import Link
from paramo.job import _describe_error, _is_failure
from paramo.torch.run import attempts
from paramo.torch.run.ending import OUTAGES
from paramo.torch.run.label import RunFinished
from paramo.torch.run.state import RunState


@contextlib.contextmanager
def leaving(state: RunState, error: BaseException | None) -> Iterator[None]:
    """Surrounds the code in which a worker leaves its job or its listing."""
    attempts.note_error(state, error)
    has_failed = _is_failure(error)
    if has_failed and not isinstance(error, OUTAGES):
        _store_failure(state, _describe_error(error))
    job = state.listing.find_entered() if has_failed else None
    if job:  # it gets the run's name only at the first step
        state.timing.use(job)
    try:
        yield
    finally:
        if has_failed and not job:
            _report_end(state, _describe_error(error))
        elif isinstance(error, RunFinished):  # `paramo wait job` may be waiting
            _report_end(state, error="")


def report_abandoned(state: RunState, error: BaseException | None) -> None:
    """Lets a run fail whose connection closes with an error, before the run."""
    if error is None or not _is_failure(error):
        attempts.note_error(state, error)
        return
    with leaving(state, error):
        if state.policy.has_tables and (member := Link(state.cluster).member):
            member.abandon(error)
        state.listing.close(error)


def _store_failure(state: RunState, error: str) -> None:
    """Keeps `paramo model publish` from taking what this worker has trained."""
    if state.model and state.pipeline.steps.count and not state.cluster.closed:
        with contextlib.suppress(ParamoError):  # the program gets its own error
            state.model.store.note_failure(error)


def _report_end(state: RunState, error: str) -> None:
    if state.cluster.closed:
        return
    with contextlib.suppress(ParamoError):  # the program must get its own error
        native = Link(state.cluster).native
        native.report_end(state.listing.name, error, *state.timing.name)
