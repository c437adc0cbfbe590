"""Tells whether a run of a model is alive.

The record `alive` names the last run that started. The coordinator knows the
workers of its job. A run without a job rewrites the record at an interval.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import socket
import threading
import time
import weakref
from collections.abc import Callable
from typing import Any

from paramo.errors import FailedPrecondition, ParamoError
from paramo.internal import Link, Session
from paramo.records import Records
from paramo.torch.model.store import ALIVE, ModelStore
from paramo.torch.names import table_name

BEAT_SECONDS = 1.0
SILENCE_SECONDS = 5.0
_PEER_SECONDS = 1800.0  # for the peers of this process to close their run too
_POLL_SECONDS = 0.1
_JOIN_SECONDS = 2.0
# A claim by rank 0 takes at most as many round trips as this many reads.
_CLAIM_READS_MAX = 7
_OWN_NAME = (
    "give each experiment its own name=. To train one model together, pass "
    "workers="
)

_attended: set[tuple[str, str | None]] = set()  # scopes and labels, if finished


class RunHeartbeat:
    """Claims a model for a run, and shows that the run is alive. `label` is
    None for a run without one."""

    def __init__(self, store: ModelStore, label: str | None) -> None:
        self._store = store
        self._label = label
        self._link = Link(store.cluster)
        self._records = store.records
        self._job = table_name(f"{store.name}-job")
        self._lock = threading.Lock()
        self._stopped = threading.Event()
        self._version = 0  # of the last heartbeat
        self._ended: int | None = None  # the version of a run that is over
        self._scope_at_start = ""
        self._thread: threading.Thread | None = None
        self._apart: Records | None = None  # on the heartbeats' connection
        self._leads: Callable[[], int] = lambda: 0

    def claim(
        self, check: Callable[[], None], prepare: Callable[[], None]
    ) -> None:
        """Makes this run the model's, unless `check` raises once the last run
        has ended. If the model has a job, one of the workers calls `prepare`.

        The launcher's other ranks give rank 0 time to do so, because a commit
        that loses to another takes three times as long as one that wins.

        Raises:
            FailedPrecondition: another run is alive.
        """
        hint = "wait until it has ended, or stop its workers"
        reads = _CLAIM_READS_MAX * (os.getenv("RANK", "0") != "0")
        while (version := self._await_end(hint)) is not None:
            check()
            if reads:
                reads -= 1
                self._records.forget()
            elif not self._link.has_job(self._job) or self._was_restored():
                self._commit(version, job=self._job)
            elif own := self._commit(version, is_preparing=True):
                prepare()
                self._commit(own, job=self._job)

    def check_claim(self) -> None:
        found = self._read()[0]
        if self._label not in (found.get("run"), found.get("released")):
            raise self._refusal(found, "its workers", "start one run at a time")

    def release(self) -> None:
        found, version = self._read()
        if self._is_own(found):
            self._commit(version, run=None, released=self._label)

    def check_unused(self) -> None:
        """Raises FailedPrecondition if another process trains the model."""
        found, version = self._read()
        if found.get("process") != _process() and version != self._ended:
            self._ended = self._await_end(_OWN_NAME)

    def check_lone_worker(self) -> None:
        """Raises FailedPrecondition if another process trains the model alone,
        even with this label. Such a worker has no peers."""
        self._await_silence(lambda workers: workers == 1)

    def claim_alone(self, loaded_at: int | None) -> None:
        """Makes a worker without peers the model's only trainer.

        Args:
            loaded_at: the `version` at which it has read the model, if it has.

        Raises:
            FailedPrecondition: another process trains the model, or has done so
                since `loaded_at`.
        """
        while not self._version:
            found, version = self._await_silence(bool)
            is_other = found.get("process", _process()) != _process()
            is_new = loaded_at not in (None, version)
            if is_other and (is_new or self._has_live_job(found)):
                raise self._refusal(found, found["process"], _OWN_NAME)
            self._version = self._commit(version, workers=1)

    def version(self) -> int:
        """Returns a number that changes while a run without a job is alive."""
        return self._read()[1]

    def is_foreign(self) -> bool:
        """Returns whether no run has started since the model was copied,
        restored or resumed from a version."""
        return not self._read()[0]

    def has_lone_worker(self) -> bool:
        """Returns whether the last run has one worker and no job, and has not
        ended, as after a kill."""
        return self._read()[0].get("workers") == 1

    def record(self) -> dict[str, bytes]:
        """Returns the change that names this run and its job."""
        member = self._link.member
        return {ALIVE: self._encode(job=member.job.name if member else None)}

    def start(self, leads: Callable[[], int]) -> None:
        """Writes heartbeats while `leads` returns the number of workers."""
        self._scope_at_start = self._scope()
        self._leads = leads
        if not self._version:
            self._beat(self._records)
        self._thread = threading.Thread(
            target=_keep_beating,
            args=(weakref.ref(self), self._stopped),
            name="paramo-heartbeat",
            daemon=True,
        )
        self._thread.start()

    def stop(self, has_ended: bool) -> None:
        """Stops the heartbeats. With `has_ended`, the next run need not
        wait."""
        self._stopped.set()
        if self._thread:  # closes its connection, unless the servers are silent
            self._thread.join(_JOIN_SECONDS)
        if has_ended:
            with self._lock, contextlib.suppress(ParamoError):
                version = self._version
                self._version = 0
                if version and self._scope() == self._scope_at_start:
                    self._commit(version)

    def note_finish(self) -> None:
        _attended.add((self._scope(), self._label))

    def beat_apart(self, cleanup: contextlib.ExitStack) -> None:
        """Uses a connection of its own, so that the program's `stats` count
        only the program's requests. `cleanup` closes it."""
        with contextlib.suppress(ParamoError):
            if self._apart is None and self._leads():
                cluster = cleanup.enter_context(self._link.connect_again())
                self._apart = Records(cluster, self._store.table)
            if self._apart:
                self._beat(self._apart)

    def _beat(self, records: Records) -> None:
        with self._lock, contextlib.suppress(ParamoError):
            workers = not self._stopped.is_set() and self._leads()
            if workers and self._scope() == self._scope_at_start:
                found, version = self._read(records)
                if found.get("run") == self._label:
                    changes = {ALIVE: self._encode(workers=workers)}
                    expect = {ALIVE: version}
                    self._version = records.commit(changes, expect) or 0

    def _await_end(self, hint: str) -> int | None:
        """Returns the record's version, or None if it names this run."""
        began = changed_at = time.monotonic()
        found, version = self._read()
        has_beaten = False
        paused = 0.0
        while not self._is_own(found):
            is_silent = time.monotonic() > changed_at + SILENCE_SECONDS
            if "workers" in found or "is_preparing" in found:
                if is_silent:
                    return version
                count = found.get("workers", 1)
                is_alive = has_beaten
                workers = f"{count} worker(s), led by {found['process']}"
            elif live := self._live(job := found.get("job") or self._job):
                # An outage delays both this loop and the leases of the dead.
                is_heard = any(
                    not x.is_silent and x.silent_ms < 1000 * paused
                    for x in live
                )
                is_alive = is_heard and paused > SILENCE_SECONDS
                ranks = sorted(x.rank for x in live)
                workers = f"ranks {ranks} of job {job!r}"
            else:
                return version
            is_peer = (self._scope(), found.get("run")) in _attended
            if is_alive and time.monotonic() >= began + is_peer * _PEER_SECONDS:
                raise self._refusal(found, workers, hint)
            time.sleep(_POLL_SECONDS)
            paused += _POLL_SECONDS
            self._records.forget()
            before = version
            (found, version) = self._read()
            if version != before:
                changed_at = time.monotonic()
                has_beaten = "workers" in found
                paused = 0.0
        return None

    def _await_silence(
        self, counts: Callable[[int], bool]
    ) -> tuple[dict[str, Any], int]:
        """Returns the result of `_read`, unless it hears the heartbeat of
        another process whose number of workers `counts`."""
        deadline = time.monotonic() + SILENCE_SECONDS
        found, version = self._read()
        first = version
        while counts(found.get("workers", 0)) and version != self._ended:
            if found["process"] == _process():
                break
            if version != first:
                raise self._refusal(found, found["process"], _OWN_NAME)
            if time.monotonic() > deadline or _has_exited(found["process"]):
                self._ended = version
                break
            time.sleep(_POLL_SECONDS)
            self._records.forget()
            found, version = self._read()
        return found, version

    def _has_live_job(self, found: dict[str, Any]) -> bool:
        if not ((job := found.get("job")) and self._live(job)):
            return False
        self._link.await_heartbeats(job, time.monotonic())
        return bool(self._live(job))

    def _is_own(self, found: dict[str, Any]) -> bool:
        is_named = bool(self._label) and found.get("run") == self._label
        return is_named and "is_preparing" not in found

    def _was_restored(self) -> bool:
        """Returns whether a restore has brought back this run and its job,
        whose clock counts the steps since the run's last save."""
        found = self._records.get([ALIVE]).get(ALIVE)
        is_own = found is not None and self._is_own(json.loads(found.value))
        return is_own and self._store.run().get("job") == self._job

    def _live(self, job: str) -> list[Session]:
        member = self._link.member
        if member and member.job.name == job:
            return []
        return [x for x in self._link.sessions(job) if x.is_live]

    def _refusal(
        self, found: dict[str, Any], workers: str, hint: str
    ) -> FailedPrecondition:
        run = f"run {found['run']!r}" if found.get("run") else "another run"
        return FailedPrecondition(
            f"{run} is training model {self._store.name!r}, with {workers}",
            action=f"start a run of {self._store.name}",
            hint=hint,
        )

    def _read(
        self, records: Records | None = None
    ) -> tuple[dict[str, Any], int]:
        """Ignores a record that a copy or a restore has brought along."""
        found = (records or self._records).get([ALIVE]).get(ALIVE)
        if found is None:
            return {}, 0
        fields = json.loads(found.value)
        is_here = fields.get("scope") in (self._scope(), self._first_scope())
        return fields if is_here else {}, found.version

    def _commit(self, version: int, **fields: Any) -> int:
        changes = {ALIVE: self._encode(**fields)}
        return self._records.commit(changes, {ALIVE: version}) or 0

    def _encode(self, **fields: Any) -> bytes:
        own = {"scope": self._scope(), "run": self._label}
        return json.dumps(own | {"process": _process()} | fields).encode()

    def _scope(self) -> str:
        if (table := self._store.identity()) is None:
            return self._first_scope()
        return f"{self._link.native.id:x}/{table}"

    def _first_scope(self) -> str:
        """Returns the scope of a claim that creates the table, and so cannot
        know its id."""
        return f"{self._link.native.id:x}/{self._store.table}"


def _process() -> str:
    return f"process {os.getpid()} on {socket.gethostname()}"


def _has_exited(process: str) -> bool:
    """Spares a restart on the same host the wait for a heartbeat."""
    host = re.escape(socket.gethostname())
    local = re.fullmatch(rf"process ([1-9]\d*) on {host}", process)
    try:
        if local:
            os.kill(int(local[1]), 0)  # sends no signal
    except OSError as error:
        return isinstance(error, ProcessLookupError)
    return False


def _keep_beating(
    ref: weakref.ref[RunHeartbeat], stopped: threading.Event
) -> None:
    """Does not keep a run alive that the program has dropped."""
    with contextlib.ExitStack() as cleanup:
        while not stopped.wait(BEAT_SECONDS) and (heartbeat := ref()):
            heartbeat.beat_apart(cleanup)
            del heartbeat
