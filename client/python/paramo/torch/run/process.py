"""Ends a thread's earlier run when a notebook starts that run again."""

from __future__ import annotations

import os
import sys
import threading

from torch import Tensor
from torch.optim import Optimizer

from paramo.cluster import Cluster
from paramo.errors import Cancelled
from paramo.internal import Link
from paramo.torch import open_runs
from paramo.torch.messages import invalid
from paramo.torch.table import placeholder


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
) -> None:
    """Makes room for a run, and sets how long it waits for the cluster."""
    make_room(cluster, name, label, optimizer)
    Link(cluster).await_coordinator(timeout)


def make_room(
    cluster: Cluster, name: str | None, label: str | None, optimizer: Optimizer
) -> None:
    """Ends this thread's earlier run of a name, if the next would wait for it.

    The earlier run saves, and stays unfinished.

    Raises:
        InvalidArgument: `optimizer` trains another part of that run's module.
    """
    for run in reversed(open_runs.started_at(place_of(cluster))):
        state = run.state
        has_lost = run.state.cluster.closed
        if (
            state.name == name
            and (state.policy.saves_together or not has_lost)
            and (
                label
                or state.label
                or has_lost
                or run.placement.blocks(cluster)
            )
        ):
            given, held = map(parameters_of, (optimizer, state.optimizer))
            module = set(state.model.module.parameters() if state.model else ())
            if given.isdisjoint(held) and not given.isdisjoint(module):
                raise invalid(
                    f"model {name!r} already has an open optimizer",
                    "give the module's next optimizer another name=. With "
                    "dense layers on the workers, pass it in state= instead",
                )
            error = Cancelled("the process has started the run again")
            run.end(open_runs.Reason.ERROR, error)


def parameters_of(optimizer: Optimizer) -> set[Tensor]:
    groups = placeholder.complete(optimizer).param_groups
    return {p for group in groups for p in group["params"]}
