"""Stops a thread's runs between two steps, for SIGTERM or `paramo job stop`.

The runs of a thread stop together, because the exception ends their loop.
"""

from __future__ import annotations

import contextlib
import math
import threading
import time
from collections.abc import Iterator
from typing import Any, Protocol

import torch

from paramo.internal import Link, Membership
from paramo.job import Job
from paramo.torch import open_runs
from paramo.torch.messages import say
from paramo.torch.open_runs import Reason
from paramo.torch.run import preemption
from paramo.torch.run.placement import SavePlacement
from paramo.torch.run.saver import Saver
from paramo.torch.run.state import RunState
from paramo.torch.run.stop_request import Cause, RunStopped
from paramo.torch.step.dry_run import running

# A worker without batches waits this long for the step at which its peers stop.
_IDLE_SECONDS = 1.0
# If a later run misses so many steps, an earlier one may stop the loop.
_STEPS_ALONE_MAX = 100


class Run(Protocol):
    """Lists what a stop needs from a run."""

    state: RunState
    saver: Saver

    @property
    def placement(self) -> SavePlacement: ...

    @property
    def job(self) -> Job | None: ...

    @property
    def is_in_loop(self) -> bool: ...

    def end(
        self, reason: Reason, error: BaseException | None = None
    ) -> None: ...


def after_step(run: Run) -> None:
    """Stops if the step has ended an iteration of a loop without `batches`."""
    runs = _thread_runs()
    request = run.state.stop
    if run not in runs:
        return
    if run.state.policy.handles_sigterm:
        preemption.install()
    for earlier in runs[: runs.index(run)]:
        earlier.state.stop.steps_alone = 0
    request.steps_alone += 1
    is_last = runs[-1] is run or request.steps_alone > _STEPS_ALONE_MAX
    if is_last and _is_plain_loop_stopped(runs):
        request.cause = Cause.JOB_STOP
    elif preemption.level() and _is_plain_loop_preempted(run):
        request.cause = Cause.SIGTERM
    else:
        return
    if request.hooks is None and run.placement.stops_at_forward():
        _stop_at_next_forward(run)
    else:
        stop(request.cause)


def between_steps(run: Run, is_idle: bool) -> None:
    """Stops between two iterations of a loop over `batches`."""
    runs = _thread_runs()
    request = run.state.stop
    now = time.monotonic()
    if is_idle and is_job_stopped():
        request.idle_until = min(request.idle_until, now + _IDLE_SECONDS)
    else:
        request.idle_until = math.inf
    is_voted = any(x.state.stop.is_voted for x in runs)
    if not is_voted and (now > request.idle_until or _have_agreed(runs)):
        stop(Cause.JOB_STOP)
    elif preemption.level() and run in preemption.watched():
        if run.placement.agrees_to_stop(is_idle):
            stop(Cause.SIGTERM)


@contextlib.contextmanager
def stopping_on_error(run: Run) -> Iterator[None]:
    """Treats a loop's error as part of a pending SIGTERM, because a signal to
    the process group also kills a DataLoader's workers."""
    try:
        yield
    except Exception:
        if preemption.level() and run in preemption.watched():
            stop(Cause.SIGTERM)
        raise


def stop(cause: Cause) -> None:
    """Saves the runs, and then raises SystemExit or `RunStopped`.

    It returns only if the program's own handler for SIGTERM does.
    """
    if cause is Cause.SIGTERM:
        with preemption.exiting() as runs:
            _save(runs)
        return
    runs = _thread_runs()
    error = RunStopped()
    _save_stopped_job(runs)
    if not any(x.state.stop.stays_open for x in runs):
        for run in reversed(runs):
            run.end(Reason.ERROR, error)
    raise error


def is_job_stopped() -> bool:
    """Returns whether `paramo job stop` has reached a run of this thread."""
    return any(x.is_stopped for x in _members(_thread_runs()))


def was_cut_short(run: Run) -> bool:
    """Returns whether `paramo job stop` has ended the run's loop, and saves
    if a loop over the job's leased data has noticed that by itself."""
    state = run.state
    member = state.policy.has_tables and Link(state.cluster).member
    if member and member.leases_data and not state.cluster.closed:
        if member.is_stopped and not state.stop.has_saved:
            open_runs.note_training(run)
            _save_stopped_job(_thread_runs())
    return state.stop.has_saved


def _thread_runs() -> list[Run]:
    return open_runs.trained_by(threading.current_thread())


def _is_plain_loop_stopped(runs: list[Run]) -> bool:
    if any(x.is_in_loop for x in runs):
        return False
    causes = [x.state.stop.cause for x in runs]
    return Cause.JOB_STOP in causes or _have_agreed(runs)


def _is_plain_loop_preempted(run: Run) -> bool:
    is_last = preemption.watched()[-1:] == [run] and not run.is_in_loop
    return is_last and run.placement.agrees_to_stop(is_idle=False)


def _have_agreed(runs: list[Run]) -> bool:
    """Returns whether all workers of a stopped job stop at this step."""
    members = _members(runs)
    # A loop over leased data ends by itself; see `was_cut_short`.
    if any(x.holds_batch for x in members):
        return False
    if any(x.state.stop.is_voted for x in runs):
        return False
    clocks = [x.placement.stop_clock() for x in runs]
    if shared := [x for x in clocks if x is not None]:
        return any(x.stops_at(sum(shared)) for x in members)
    return any(x.is_stopped for x in members)


def _stop_at_next_forward(run: Run) -> None:
    """Waits until the loop has stepped its scheduler and its other objects."""
    request = run.state.stop
    model = run.state.model
    assert model is not None

    def stop_now(*_: Any) -> None:
        if running.recorder:  # it would end the save at its first tensor
            return
        # A rank may evaluate alone, while its peers wait at a barrier. It may
        # also evaluate an average of the weights, which must not be saved.
        if request.cause and (
            torch.is_grad_enabled()
            or not (request.is_voted or run.saver.withholds_changes())
        ):
            open_runs.note_training(run)
            stop(request.cause)

    request.hooks = contextlib.ExitStack()
    register = torch.nn.Module.register_forward_pre_hook  # also if scripted
    for module in model.module.modules():
        # It comes first, because FSDP's hook replaces the parameters.
        hook = register(module, stop_now, prepend=True)
        request.hooks.enter_context(hook)


def _save(runs: list[Run]) -> None:
    for run in runs:
        run.state.stop.remove_hooks()
    for run in runs:
        run.end(Reason.STOP)
        run.state.stop.cause = None


def _save_stopped_job(runs: list[Run]) -> None:
    _save(runs)
    for run in runs:
        run.state.stop.has_saved = True
    for member in _members(runs):
        member.keep_progress()
        if member.is_stopped:
            say(
                f"job {member.job.name!r} was stopped, and the run is "
                "saved. Start it again to continue"
            )


def _members(runs: list[Run]) -> list[Membership]:
    """Returns the runs' memberships, and lists the workers that have no job."""
    jobs = dict.fromkeys(run.job for run in runs)
    return [Membership(job) for job in jobs if job]
