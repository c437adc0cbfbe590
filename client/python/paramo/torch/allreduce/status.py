"""Whether a run with dense layers on the workers is finished."""

from __future__ import annotations

import time

from paramo.cluster import Cluster
from paramo.default_cluster import default_cluster
from paramo.errors import FailedPrecondition, NotFound, ParamoError
from paramo.torch.model import runs
from paramo.torch.model.store import NEEDS_LABEL, RUNS, ModelStore, Phase

_POLL_SECONDS = 1.0


def continue_run(name: str, cluster: Cluster | None = None) -> None:
    """Lets the next workers resume a run.

    The run may be finished, and the workers may have another `workers=` or
    `lease=`. Call it once, while no worker runs.

    Raises:
        NotFound: there is no such run.
        FailedPrecondition: it has no save, or its job has live workers.
    """
    store = _store_of(cluster or default_cluster(), name)
    phase = store.phase()
    if phase and not (store.has_replica() or store.versions()):
        raise FailedPrecondition(
            f"run {name!r} has no save to continue from",
            action=f"continue run {name}",
            hint=f"call paramo.torch.reset_run({name!r}), and load your own "
            "checkpoint in the workers",
        )
    runs.delete_job(store)
    runs.update(store, lambda x: x and x[-1].update(finished=False))
    store.note_end("continued")
    if phase:
        was_finished = phase in (Phase.FINISHED, Phase.CONTINUED)
        phase = Phase.CONTINUED if was_finished else Phase.UNFINISHED
        store.write(run={"phase": phase.value, NEEDS_LABEL: None})


def reset_run(name: str, cluster: Cluster | None = None) -> None:
    """Makes the next workers discard a run's saves and tables, and start anew.

    Call it once, while no worker runs.

    Raises:
        NotFound: there is no such run.
        FailedPrecondition: its job has live workers.
    """
    store = _store_of(cluster or default_cluster(), name)
    runs.delete_job(store)
    store.write({RUNS: None}, run={"phase": Phase.RESET.value})


def _store_of(cluster: Cluster, name: str) -> ModelStore:
    store = ModelStore(cluster, name)
    if store.phase() is None and store.manifest() is None:
        raise NotFound(
            f"the cluster has no run {name!r}",
            action=f"open run {name}",
            hint="pass the `name` of the optimizer that Paramo returned",
        )
    return store


class RunStatus:
    """Tells a worker that its run is finished."""

    def __init__(self, store: ModelStore) -> None:
        self._store = store
        self.name = store.name
        self._polled_at = time.monotonic()

    def is_finished(self, has_waited: bool = True) -> bool:
        """Reads the record anew if the caller has waited for peers."""
        self._polled_at = time.monotonic()
        if has_waited:
            self._store.records.forget()
        return self._store.phase() is Phase.FINISHED

    def check(self, has_waited: bool = True) -> None:
        if self.is_finished(has_waited):
            raise self.refusal()

    def is_set(self) -> bool:
        """Cancels the wait of a spare worker when the run finishes."""
        if time.monotonic() < self._polled_at + _POLL_SECONDS:
            return False
        try:
            return self.is_finished()
        except ParamoError:  # the wait reports an outage itself
            return False

    def refusal(self) -> FailedPrecondition:
        name = self._store.name
        return FailedPrecondition(
            f"run {name!r} is finished",
            action=f"join run {name}",
            hint='pass a new run=, with existing="resume" or existing="reset". '
            "Or, before starting the workers, call "
            f"paramo.torch.continue_run({name!r}) to train it further, "
            f"or paramo.torch.reset_run({name!r}) to start anew",
        )
