"""Tells a restart from a new run, for a program that gives no label.

The evidence is the launcher's mark, and the record `attempt`. That record lists
the sessions of the workers that train, and says how their attempt has ended.
"""

from __future__ import annotations

import contextlib
import json
import time
from collections.abc import Collection
from typing import Any

from paramo.cluster import Cluster
from paramo.errors import FailedPrecondition, NotFound, ParamoError
from paramo.internal import Link
from paramo.job import _is_failure
from paramo.torch.messages import notice_after
from paramo.torch.model.store import ATTEMPT, ModelStore
from paramo.torch.run import launch, process
from paramo.torch.run.ending import OUTAGES
from paramo.torch.run.facts import Kind, Occasion
from paramo.torch.run.state import RunState
from paramo.torch.team import Team

_CLOSE_SECONDS = 1800.0  # for the peers to close their last run too
_PATIENCE_SECONDS = 30.0
_WAITING = "waiting until the other workers of job {!r} have closed their run"

# The models that a thread has started, and whether it has closed the last run.
_has_closed: dict[object, bool] = {}


class Attempt:
    """Reads the records before the worker joins its peers.

    Attributes:
        mark: that of the launcher. Only a thread's first run of a model has
            one, because a restart repeats the program from its beginning.
        has_failed: the last attempt has failed, and no launcher repeats it.
    """

    def __init__(self, state: RunState, store: ModelStore) -> None:
        self._state = state
        self._store = store
        self._link = Link(state.cluster)
        key = process.place_of(state.cluster), store.name
        last = store.run()
        own = None if key in _has_closed else launch.mark()
        self.mark = launch.note_repeat(own, last.get("ended_launch"))
        self._follows_close = _has_closed.get(key, False)
        _has_closed[key] = False
        self._found = _read(store)
        self._earlier = last.get("launch")
        self._may_restart = launch.may_restart(self._earlier, self.mark)
        self.has_failed = self._found.get("end") == "failed"
        self.has_failed &= not self._may_restart

    def end_last_job(self, existing: str | None) -> None:
        """Lets the workers of a new run meet in a new job. Only there do they
        start together, and wait for a reset."""
        member = self._link.member
        if member and member.token:
            return
        job = member.job.name if member else self._state.listing.name
        sessions = self._found.get("sessions") or None
        if sessions and self._follows_close:
            # A worker that resumes may also be meant to join training peers.
            resumes = existing in ("resume", "adapt")
            with notice_after(_PATIENCE_SECONDS, _WAITING.format(job)):
                seconds = None if resumes else _CLOSE_SECONDS
                self._link.await_leases(job, seconds, sessions)
        if existing == "reset" and self.has_failed:
            self._link.await_leases(job, among=sessions)
            with contextlib.suppress(NotFound, FailedPrecondition):
                self._state.cluster.delete_job(job)

    def occasion(self, team: Team, resets: bool) -> Occasion:
        """One restarted rank decides for all that start together, because their
        launchers count restarts separately."""
        if self.mark:
            is_joint = resets or team.is_exclusive or self._link.shared
            marks = team.launch_marks(self.mark) if is_joint else [self.mark]
            if any(launch.restarts(self._earlier, x) for x in marks):
                return Occasion.RELAUNCH
        is_continued = self._found.get("end") == "continued"
        return Occasion.CONTINUED if is_continued else Occasion.UNKNOWN

    def has_peers_in_job(self) -> bool:
        """Returns whether this worker joins others that train. A worker that is
        still starting does not count, because it may be refused too."""
        state = self._state
        if self._follows_close or process.is_rerun(state.cluster, state.name):
            return False
        self._store.records.forget()
        return has_live_peer(state.cluster, _read(self._store).get("sessions"))

    def note_refusal(self) -> None:
        """Keeps the restart of this refused start from passing for one of an
        earlier launch. `torchrun` may give all launches the same id."""
        if self.mark and self._earlier and not self._may_restart:
            if launch.is_same_launch(self._earlier, self.mark):
                self._store.write(run={"launch": None})

    def note_step(self) -> None:
        """Replaces the last attempt's record. Called before the first step."""
        member = None if self._state.label else self._link.shared
        if not (member or any(self._found.values())):
            return

        def renew(stored: bytes | None) -> bytes | None:
            sessions = member.sessions(True)[1] if member else []
            live = {"sessions": sorted(x.id for x in sessions if x.is_live)}
            found = json.loads(stored) if stored else {"sessions": []}
            return None if found == live else json.dumps(live).encode()

        self._store.edit(ATTEMPT, renew)


def has_live_peer(
    cluster: Cluster, trainers: Collection[int] | None = None
) -> bool:
    """Returns whether another worker trains in the connection's job.

    Args:
        trainers: the sessions that count. By default they are those that joined
            the running job before this worker.
    """
    link = Link(cluster)
    if not (member := link.shared):
        return False
    job = member.job

    def finds_peer() -> bool:
        live = {x.rank: x.id for x in link.sessions(job.name) if x.is_live}
        own = live.pop(job.rank, 0)
        if trainers is None:
            return any(x < own for x in live.values())
        return any(x in trainers for x in live.values())

    if not finds_peer():
        return False
    link.await_heartbeats(job.name, time.monotonic())
    return finds_peer()


def note_close(store: ModelStore) -> None:
    _has_closed[process.place_of(store.cluster), store.name] = True


def note_error(state: RunState, error: BaseException | None) -> None:
    """Records that an error or Ctrl-C has ended a worker which has trained. It
    matters only if the run leaves an unfinished job or group."""
    is_own = _is_failure(error) or isinstance(error, KeyboardInterrupt)
    if not is_own or isinstance(error, OUTAGES) or state.cluster.closed:
        return
    kind = state.decision.plan.facts.kind
    is_alone = kind is Kind.SERVERS and not Link(state.cluster).shared
    if state.label or is_alone or kind is Kind.EXTERNAL:
        return
    if state.model and not state.decision.is_open:
        with contextlib.suppress(ParamoError):  # the program gets its own error
            state.model.store.note_end("failed")


def _read(store: ModelStore) -> dict[str, Any]:
    found = store.read([ATTEMPT]).get(ATTEMPT)
    return json.loads(found) if found else {}
