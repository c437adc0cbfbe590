"""Lists the modules and runs that share a connection."""

from __future__ import annotations

import contextlib
import re
import weakref
from collections.abc import Iterator
from typing import Any

from paramo.cluster import Cluster
from paramo.internal import Link
from paramo.job import Job
from paramo.torch import open_runs
from paramo.torch.job_sharing import JobSharing


class WeakList:
    """Keeps its members in the order of `add`, and does not keep them alive."""

    def __init__(self) -> None:
        self._refs: list[weakref.ref[Any]] = []

    def __iter__(self) -> Iterator[Any]:
        return iter([x for ref in self._refs if (x := ref()) is not None])

    def add(self, member: Any) -> None:
        self._refs = [x for x in self._refs if x()] + [weakref.ref(member)]

    def remove(self, member: Any) -> None:
        """Undoes one call of `add`."""
        self._refs.remove(weakref.ref(member))


class Registry:
    """Holds each layer's objects of one connection.

    Attributes:
        pipelines, models: those of the open runs that have tables.
        pushes: adds the data position to every step, once a run takes batches.
        team: that of a hybrid run, whose workers meet through their group.
        reruns: the runs that `make_room` has ended, until their next start.
        kept_job: the job of such a run, which counts as one more user.
        converted: the model that `distribute` is building an optimizer for.
        lone_assigners: the number of workers that took an empty step without
            their training peers, until this one next meets them or steps.
    """

    def __init__(self) -> None:
        self.names: set[str] = set()
        self.reruns: set[str] = set()
        self.kept_job: Job | None = None
        self.pipelines = WeakList()
        self.models = WeakList()
        self.job_users = weakref.WeakKeyDictionary[Job, int]()
        self.job_sharing = JobSharing()
        self.pushes: Any = None
        self.team: Any = None
        self.converted: Any = None
        self.lone_assigners = 0

    @property
    def runs(self) -> list[Any]:
        """Returns the connection's open runs, oldest first."""
        return open_runs.on_connection(self)

    @property
    def savers(self) -> list[Any]:
        """Returns those of the open runs that have tables."""
        return [x.saver for x in self.runs if x.state.policy.has_tables]

    def unused_name(self, stem: str) -> str:
        """Reserves a default name. Workers that construct their objects in
        the same order get the same names."""
        name = stem
        number = 1
        while name in self.names:
            number += 1
            name = f"{stem}-{number}"
        self.names.add(name)
        return name

    def leave_job(self, job: Job, *error: Any) -> None:
        """Takes the arguments of `__exit__`. The last user leaves the job."""
        self.job_users[job] -= 1
        if not self.job_users[job]:
            job.__exit__(*error)

    def before_close(self) -> None:
        """Saves the open runs, at the latest when the process exits."""
        for run in self.runs:
            run.end(open_runs.Reason.DISCONNECT)
        for run in self.runs:
            run.report_abandoned()

    @contextlib.contextmanager
    def around_snapshot(self) -> Iterator[None]:
        with contextlib.ExitStack() as stack:
            for saver in self.savers:
                stack.enter_context(saver.around_snapshot())
            yield


_registries = weakref.WeakKeyDictionary[Cluster, Registry]()


def default_model_name(cluster: Cluster) -> str:
    """Reserves the name together with the certificate's prefix."""
    return registry(cluster).unused_name(Link(cluster).within_prefix("dense"))


def is_default_name(cluster: Cluster, name: str) -> bool:
    stem = Link(cluster).within_prefix("dense")
    return bool(re.fullmatch(rf"{re.escape(stem)}(-\d+)?", name))


def registry(cluster: Cluster) -> Registry:
    if (shared := _registries.get(cluster)) is None:
        shared = _registries.setdefault(cluster, Registry())
        Link(cluster).on_save(shared.around_snapshot, shared.before_close)
    return shared
