"""Tells a restart from a new run by the label that the program gives."""

from __future__ import annotations

import os
import secrets
import time
from collections.abc import Callable
from typing import Any

from paramo._core import fault_point
from paramo.errors import FailedPrecondition
from paramo.internal import Link
from paramo.torch.messages import invalid, say, warn
from paramo.torch.model import runs
from paramo.torch.model.store import ModelStore, Phase
from paramo.torch.run.heartbeat import RunHeartbeat
from paramo.torch.run.plan import trained_model

LABEL_CHARACTERS_MAX = 200
FIRST = "first"  # stands for the name of a model's first optimizer
# The leader's mark takes a read and a commit, which is as long as three reads.
_MARK_READS_MAX = 5


class RunFinished(SystemExit):
    """The run of this label has finished before, so the program exits with 0.

    Catch it to go on with further runs. The module has not been loaded.
    """


def label_of(run: Any) -> str | None:
    """Checks `run=`, whose default is $PARAMO_RUN."""
    if run is None and not (run := os.getenv("PARAMO_RUN")):
        return None
    is_text = isinstance(run, str) and run.isprintable() and run.strip()
    if not is_text or len(run) > LABEL_CHARACTERS_MAX:
        raise invalid(
            f"run is {run!r:.80}",
            f"pass a string of 1 to {LABEL_CHARACTERS_MAX} printable "
            'characters, such as "2026-12-29"',
        )
    return str(run)


class Label:
    """Keeps one optimizer's part of an entry in the model's list of runs.

    Attributes:
        first_step: the model's step when the run began.
        run_id: names the run in the history; 0 if the model has none for it.
        has_stepped: this optimizer had taken a step in the run at `load`.
        published_step: that of the last version that this worker has begun.
    """

    def __init__(
        self,
        text: str,
        store: ModelStore,
        optimizer: str,
        heartbeat: RunHeartbeat,
    ) -> None:
        self.text = text
        self._store = store
        self._heartbeat = heartbeat
        self._optimizer = optimizer
        self.first_step = 0
        self.run_id = 0
        self.has_stepped = False
        self.published_step: int | None = None
        self._started_at = time.monotonic()
        self._is_checked = False

    def admit(self, existing: str | None) -> None:
        """Checks and claims the label, before the worker joins its peers.

        Raises:
            RunFinished: the run has finished.
            FailedPrecondition: another run is alive, or has replaced this one,
                or a new label on a trained model lacks `existing`.
        """
        self.check_open()
        if not existing and self._follows_training():
            raise trained_model(self._store.name, self.text)
        self._heartbeat.claim(self._prepare)
        self._continue_model()
        runs.archive(self._store)
        fault_point("run.start.admitted")

    @property
    def is_first(self) -> bool:
        return self._optimizer == FIRST

    def release(self) -> None:
        """Makes the next start with this label delete the job again."""
        self._heartbeat.release()

    def check_open(self) -> None:
        # A label that is not among the earlier runs does not become one now.
        since = None if self._is_checked else self.text
        listed = runs.read(self._store, since)
        name = self._store.name
        self._is_checked = self._find(listed) is None
        if (entry := self._find(listed)) is None:
            return
        run = self._store.run()
        if (  # the workers have ended it, and were killed before `finish`
            run.get("phase") == Phase.FINISHED.value
            and run.get("label") == self.text
        ):
            entry["finished"] |= _is_complete(entry, run["step"])
            if entry["finished"]:
                self.finish(run["step"], waits_for_peers=False)
        if entry["finished"]:
            say(
                f"run {self.text!r} of model {name!r} has finished, so "
                "nothing is trained. Pass another run= to train again, or "
                "catch paramo.torch.RunFinished to go on"
            )
            raise RunFinished(0)
        if entry is not listed[-1]:
            raise FailedPrecondition(
                f"run {self.text!r} did not finish, and run "
                f"{listed[-1]['name']!r} has since changed model {name!r}",
                action=f"continue run {self.text}",
                hint="the model keeps the training of that run. To train all "
                "its data again, pass another run=. Any new label ends the "
                "last run, so evaluate with paramo.torch.attach",
            )

    def is_new(self) -> bool:
        """Returns whether this optimizer has yet to take a step in the run."""
        self._heartbeat.check_claim()
        return not self._is_marked()

    def begin(self, steps: int) -> None:
        """Lists the run, once `existing=` has been applied."""
        for last in runs.read(self._store)[-1:]:
            # A resumed version has its run as it was at the publish.
            is_over = last["finished"] or "publishing" in last
            if last["name"] != self.text and last["optimizers"] and not is_over:
                say(
                    f"run {last['name']!r} did not finish, and cannot "
                    f"continue after run {self.text!r}"
                )

        def add(listed: list[runs.Entry]) -> None:
            entry: runs.Entry | None = self._find(listed)
            if entry is None:
                entry = {"name": self.text, "first_step": steps}
                entry |= {"finished": False, "optimizers": []}
                entry["id"] = secrets.randbits(63) | 1
                listed.append(entry)
            if self.is_first:
                entry["first_step"] = steps

        fault_point("run.start.renewed")
        runs.update(self._store, add)

    def load(self) -> bool:
        """Returns whether the run is listed."""
        if entry := self._find(runs.read(self._store)):
            self.first_step = entry["first_step"]
            self.run_id = entry.get("id", 0)
            self.has_stepped = self._optimizer in entry["optimizers"]
        return entry is not None

    def note_step(self, is_leader: bool) -> None:
        """Makes every later start a restart. Called before the first push.

        As in `RunHeartbeat.claim`, the others give the leader time to do so.
        """
        for _ in range(0 if is_leader else _MARK_READS_MAX):
            if self._is_marked():
                return
            self._store.records.forget()

        def mark(entry: runs.Entry) -> None:
            names = {*entry["optimizers"], self._optimizer}
            entry["optimizers"] = sorted(names)

        self._edit(mark)

    def await_version(self, steps: int) -> None:
        """Keeps the peers from finishing the run at this step, because only
        this worker learns whether the version gets written."""
        self.published_step = steps
        self._edit(lambda entry: entry.update(publishing=steps, finished=False))

    def finish(
        self, steps: int, waits_for_peers: bool, ends: bool = True
    ) -> None:
        """Marks the run as finished. With `waits_for_peers`, only the job's
        last worker does so, provided that some worker has passed `ends`."""
        member = Link(self._store.cluster).shared if waits_for_peers else None

        def end(entry: runs.Entry) -> None:
            if entry["finished"]:
                return
            if ends:
                entry["last_step"] = max(entry.get("last_step", 0), steps)
            if entry.get("publishing", -1) == self.published_step:
                del entry["publishing"]
            closed = set(entry.pop("closed", ()))
            live = set()
            if member:
                sessions = [x for x in member.sessions(True)[1] if x.is_live]
                closed |= {x.id for x in sessions if x.rank == member.job.rank}
                live = {x.id for x in sessions}
            if live - closed:
                entry["closed"] = sorted(closed & live)
            elif "last_step" in entry:
                entry["finished"] = _is_complete(entry, entry["last_step"])

        fault_point("run.close.finishing")
        if member and member.first_clock:
            # The worker that this one replaces stays live until its lease
            # expires, but will never end the run.
            link = Link(self._store.cluster)
            link.await_heartbeats(member.job.name, self._started_at)
        self._edit(end)
        self._heartbeat.note_finish()

    def warn_of_skipped_runs(self, run: str | None) -> None:
        """Warns if the load goes back behind a later run that has finished."""
        if run == self.text:
            return
        listed = runs.read(self._store, since=run)
        labels = [x["name"] for x in listed]
        later = listed[labels.index(run) + 1 :] if run in labels else []
        kept: list[runs.Entry] = []
        for entry in later:  # a reset has gone back to an earlier step
            kept = [x for x in kept if x["first_step"] < entry["first_step"]]
            kept.append(entry)
        if skipped := [repr(x["name"]) for x in kept if x["finished"]]:
            warn(
                f"the checkpoint is of run {run!r}, so the load discards the "
                f"training of the later run(s) {', '.join(skipped[-5:])}, "
                "which stay listed as finished. To train those again, undo "
                "them with `paramo model resume`"
            )

    def _follows_training(self) -> bool:
        """The plan would refuse too, but only after the claim has deleted the
        job of the last run, which may yet be restarted."""
        listed = runs.read(self._store)
        run = self._store.run()
        if self._find(listed) or run.get("phase") == Phase.RESET.value:
            return False
        last = (x for x in listed[-1:] if x["name"] == run.get("label"))
        return bool(run.get("step")) or any(x["optimizers"] for x in last)

    def _prepare(self) -> None:
        """Runs on one worker, while the others wait for its claim."""
        runs.delete_job(self._store)
        self._continue_model()

    def _continue_model(self) -> None:
        self.check_open()
        if self._store.phase() is Phase.FINISHED:
            self._store.write(run={"phase": Phase.CONTINUED.value})
        self._edit(lambda entry: entry.pop("publishing", None))

    def _edit(self, edit: Callable[[runs.Entry], object]) -> None:
        runs.update(self._store, lambda x: (own := self._find(x)) and edit(own))

    def _is_marked(self) -> bool:
        entry = self._find(runs.read(self._store))
        return bool(entry and self._optimizer in entry["optimizers"])

    def _find(self, listed: list[runs.Entry]) -> runs.Entry | None:
        return next((x for x in listed if x["name"] == self.text), None)


def _is_complete(entry: runs.Entry, steps: int) -> bool:
    """Returns whether the run has trained, and lacks no version of its last
    step. The steps of a loaded checkpoint alone are not training."""
    is_past = steps > max(entry["first_step"], entry.get("publishing", 0))
    return bool(is_past and entry["optimizers"])
