"""Ends a thread's earlier run when a notebook starts that run again."""

from __future__ import annotations

import functools
import os
import sys
import threading
from collections.abc import Callable
from contextlib import ExitStack

from torch import Tensor
from torch.optim import Optimizer

from paramo.cluster import Cluster
from paramo.errors import Cancelled, FailedPrecondition
from paramo.internal import Link
from paramo.job import Job
from paramo.torch import open_runs
from paramo.torch.messages import invalid, say
from paramo.torch.model import runs
from paramo.torch.open_runs import Reason
from paramo.torch.registry import is_default_name, registry
from paramo.torch.run.facts import Occasion, Survey
from paramo.torch.run.save_facts import Change
from paramo.torch.run.start_table import Refusal, choose
from paramo.torch.run.state import RunState
from paramo.torch.table.rules import placeholder

_NAME_BYTES_MAX = 128  # of a model's name in the coordinator's history


def place_of(cluster: Cluster) -> object:
    """Returns the key of the runs that this thread starts in that cluster."""
    return os.getpid(), threading.get_ident(), Link(cluster).native.id


def fatal_error() -> BaseException | None:
    """Returns the unhandled exception with which the process is exiting."""
    has_ended = not (threading.main_thread().is_alive() or hasattr(sys, "ps1"))
    return getattr(sys, "last_value", None) if has_ended else None


def prepare(
    cluster: Cluster,
    name: str | None,
    label: str | None,
    optimizer: Optimizer,
    timeout: float,
    existing: str | None,
    abandon: bool,
) -> None:
    """Makes room for a run, and sets how long it waits for the cluster."""
    if name is not None:
        _check_name(cluster, name, optimizer)
    make_room(cluster, name, label, optimizer, existing, abandon)
    Link(cluster).await_coordinator(timeout)


def make_room(
    cluster: Cluster,
    name: str | None,
    label: str | None,
    optimizer: Optimizer,
    existing: str | None = None,
    abandon: bool = False,
) -> None:
    """Saves this thread's earlier run of a name, which stays unfinished.

    That run also ends, unless it may be another worker of the same run: one
    without a label, on another connection, that the next would not wait for.

    Raises:
        InvalidArgument: `optimizer` trains another part of that run's module.
        FailedPrecondition: a resume would undo changes to that module, or the
            start would be refused once that run has ended.
    """
    resets = existing == "reset"
    for run in reversed(open_runs.started_at(place_of(cluster))):
        state = run.state
        has_lost = state.cluster.closed
        is_group = state.policy.saves_together
        if has_lost and not is_group:
            continue
        if state.name != name:
            if open_runs.release_recent(run):  # a sweep must not pile up runs
                run.saver.yield_to_next_run(is_same_model=False)
            continue
        is_labelled = bool(label or state.label)
        must_end = is_labelled or has_lost or run.placement.blocks(cluster)
        if _trains_other_part(state, optimizer):
            if must_end:
                raise invalid(
                    f"model {name!r} already has an open optimizer",
                    "give the module's next optimizer another name=. With "
                    "dense layers on the workers, pass it in state= instead",
                )
        elif must_end or (state.model and state.cluster is cluster):
            if not (resets or has_lost):
                _check_stored(state, optimizer)
                if run.placement.team.size == len(state.model_runs()) == 1:
                    _check_start(state, label, existing, abandon)
            # A group's job has the clock of its saves, so only a reset ends it.
            is_last = resets and not has_lost and run.placement.team.size == 1
            continues = state.label or (is_group and not is_last)
            reason = Reason.ERROR if continues else Reason.RERUN
            if reason is Reason.RERUN and not must_end:
                _keep_job(cluster)
            run.end(reason, Cancelled("the process has started the run again"))
            run.was_replaced = True
            say(f"this start has ended the open optimizer of {name!r}")
            registry(cluster).reruns.add(state.name)
        elif state.model and not Link(state.cluster).shared:
            open_runs.release_recent(run)
            run.saver.yield_to_next_run(is_same_model=True)


def hand_over_job(
    cluster: Cluster, fits: Callable[[Job], bool], cleanup: ExitStack
) -> None:
    """Gives a starting run the job that `make_room` has kept, or leaves it."""
    shared = registry(cluster)
    job = shared.kept_job
    shared.kept_job = None
    if job and fits(job):
        cleanup.push(functools.partial(shared.leave_job, job))
    elif job:
        shared.leave_job(job, None, None, None)


def is_rerun(cluster: Cluster, name: str) -> bool:
    """Returns whether `make_room` has ended the last run of this name."""
    return name in registry(cluster).reruns


def note_start(cluster: Cluster, name: str) -> None:
    registry(cluster).reruns.discard(name)


def _check_name(cluster: Cluster, name: str, optimizer: Optimizer) -> None:
    """Refuses a name that would not be that of a model of its own. A further
    optimizer of a module differs from the first in its parameters."""
    is_text = isinstance(name, str) and name.isprintable()
    if not (is_text and 0 < len(name.encode()) <= _NAME_BYTES_MAX):
        raise invalid(
            f"name is {name!r:.80}",
            f"pass printable text of 1 to {_NAME_BYTES_MAX} bytes",
        )
    for run in () if is_default_name(cluster, name) else registry(cluster).runs:
        state = run.state
        if state.model is None or state.name == name:
            continue
        given, held = map(parameters_of, (optimizer, state.optimizer))
        is_inside = given <= set(state.model.module.parameters())
        if is_inside and (given <= held or held <= given):
            raise invalid(
                f"the open optimizer {state.name!r} has the same parameters, "
                f"so {name!r} would train model {state.model.name!r}",
                "first call close() on that optimizer. To give that model a "
                "further optimizer, leave out name=",
            )


def _check_start(
    state: RunState, label: str | None, existing: str | None, abandon: bool
) -> None:
    """Asks the table of starts while a model's only run is still open, so that
    a refusal leaves that run as it is."""
    if not (state.model and state.progress.steps):
        return
    store = state.model.store
    listed = runs.read(store, since=label) if label else []
    if any(x["name"] == label for x in listed):
        return
    last = next((x for x in listed[-1:] if x["name"] == state.label), {})
    facts = state.decision.plan.facts._replace(
        label=label,
        existing=existing,
        abandons=abandon,
        is_rerun=True,
        occasion=Occasion.NEW if label else Occasion.UNKNOWN,
        last_run=state.label,
        is_last_open=bool(last.get("optimizers")),
        is_listed=False,
        survey=Survey(bool(store.manifest()), store.phase()),
        is_trained=True,
        has_peers=False,
    )
    if isinstance(outcome := choose(facts), Refusal):
        raise outcome.error(facts)


def _keep_job(cluster: Cluster) -> None:
    """A worker that left and joined again could find its peers still in the
    job, and would then take them for workers that train on."""
    shared = registry(cluster)
    member = Link(cluster).shared
    if member and member.job in shared.job_users and not shared.kept_job:
        shared.job_users[member.job] += 1
        shared.kept_job = member.job


def _check_stored(state: RunState, optimizer: Optimizer) -> None:
    """Refuses to resume a module whose open run has not stored its changes."""
    model = state.model
    last_step = state.last_step
    if not (model and model.dense != "external" and last_step.steps):
        return
    if parameters_of(optimizer).isdisjoint(model.module.parameters()):
        return
    with last_step.storable():
        changes = last_step.describe(last_step.bases())
    if changes.differ and changes.kind > Change.USUAL:
        raise FailedPrecondition(
            f"the module's {', '.join(changes.written)} changed after the last "
            "step of its open optimizer, and a resume would undo that",
            action=f"start a run of {state.name}",
            hint="first call close() on that optimizer, which stores the "
            'change, or pass existing="reset"',
        )


def _trains_other_part(state: RunState, optimizer: Optimizer) -> bool:
    given, held = map(parameters_of, (optimizer, state.optimizer))
    module = set(state.model.module.parameters() if state.model else ())
    return given.isdisjoint(held) and not given.isdisjoint(module)


def parameters_of(optimizer: Optimizer) -> set[Tensor]:
    groups = placeholder.complete(optimizer).param_groups
    return {p for group in groups for p in group["params"]}
