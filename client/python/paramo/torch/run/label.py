"""Tells a restart from a new run by the label that the program gives."""

from __future__ import annotations

import os
import secrets
import time
from collections.abc import Callable
from typing import Any

from paramo._core import fault_point
from paramo.internal import Link
from paramo.torch.messages import invalid, say
from paramo.torch.model import runs
from paramo.torch.model.store import NEEDS_LABEL, ModelStore, Phase
from paramo.torch.run.facts import Facts, Occasion, Survey
from paramo.torch.run.heartbeat import RunHeartbeat
from paramo.torch.run.start_table import Action, Refusal, choose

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
        facts: Facts,
        store: ModelStore,
        optimizer: str,
        heartbeat: RunHeartbeat,
    ) -> None:
        assert facts.label
        self.text = facts.label
        self._facts = facts
        self._store = store
        self._heartbeat = heartbeat
        self._optimizer = optimizer
        self.first_step = 0
        self.run_id = 0
        self.has_stepped = False
        self.published_step: int | None = None
        self._started_at = time.monotonic()
        self._is_checked = False

    def admit(self) -> None:
        """Checks and claims the label, before the worker joins its peers.

        The start asks the table again once it has surveyed the model. By then,
        the claim has deleted the job of the last run, which may yet restart.

        Raises:
            RunFinished: the run has finished.
            FailedPrecondition: another run is alive, or the table refuses.
        """
        self.check_open()
        if self._follows_training():
            self._obey(Occasion.NEW, survey=Survey(is_stored=True))
        self._heartbeat.claim(self._check_last_run, self._prepare)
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
        self._is_checked = self._find(listed) is None
        if (entry := self._find(listed)) is None:
            return
        if (steps := self._closed_at(entry)) is not None:
            self.finish(steps, waits_for_peers=False)
        if entry["finished"] or steps is not None:
            self._obey(Occasion.FINISHED)
        elif entry is not listed[-1]:
            self._obey(Occasion.REPLACED, last_run=listed[-1]["name"])

    def is_new(self) -> bool:
        """Returns whether this optimizer has yet to take a step in the run."""
        self._heartbeat.check_claim()
        return not self._is_marked()

    def begin(self, steps: int) -> None:
        """Lists the run, once `existing=` has been applied."""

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
        self,
        steps: int,
        waits_for_peers: bool,
        ends: bool = True,
        is_mixed: bool = False,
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
                last_step = entry["last_step"]
                entry["finished"] = _is_complete(entry, last_step, is_mixed)

        fault_point("run.close.finishing")
        if member and member.first_clock:
            # The worker that this one replaces stays live until its lease
            # expires, but will never end the run.
            link = Link(self._store.cluster)
            link.await_heartbeats(member.job.name, self._started_at)
        self._edit(end)
        self._heartbeat.note_finish()

    def _obey(self, occasion: Occasion, **known: Any) -> None:
        """Raises if the table ends the start, given what the worker knows."""
        facts = self._facts._replace(occasion=occasion, **known)
        if isinstance(outcome := choose(facts), Refusal):
            raise outcome.error(facts)
        if outcome is Action.EXIT:
            say(
                f"run {self.text!r} of model {facts.name!r} has finished, so "
                "nothing is trained. Pass another run= to train again, or "
                "catch paramo.torch.RunFinished to go on"
            )
            raise RunFinished(0)

    def _check_last_run(self) -> None:
        """Precedes the claim, once the last run's workers have left."""
        if self._open_last_run():
            self._store.records.forget()  # they may just have finished it
            if last := self._open_last_run():
                self._obey(Occasion.NEW, last_run=last, is_last_open=True)

    def _open_last_run(self) -> str | None:
        """Returns the label of the last run, if this run would cut it short."""
        for last in runs.read(self._store)[-1:]:
            # A resumed version has its run as it was at the publish.
            is_version = "publishing" in last and self._heartbeat.is_foreign()
            is_over = last["finished"] or self._closed_at(last) is not None
            is_other = last["name"] != self.text and last["optimizers"]
            if is_other and not (is_over or is_version):
                return str(last["name"])
        return None

    def _closed_at(self, entry: runs.Entry) -> int | None:
        """Returns the last step of a run whose group has ended it. The workers
        may have been killed before `finish`."""
        run = self._store.run()
        has_ended = run.get("phase") == Phase.FINISHED.value
        is_own = has_ended and run.get("label") == entry["name"]
        is_complete = is_own and _is_complete(entry, run["step"])
        return int(run["step"]) if is_complete else None

    def _follows_training(self) -> bool:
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
            run = {"phase": Phase.CONTINUED.value, NEEDS_LABEL: True}
            self._store.write(run=run)
        self._edit(lambda entry: entry.pop("publishing", None))

    def _edit(self, edit: Callable[[runs.Entry], object]) -> None:
        runs.update(self._store, lambda x: (own := self._find(x)) and edit(own))

    def _is_marked(self) -> bool:
        entry = self._find(runs.read(self._store))
        return bool(entry and self._optimizer in entry["optimizers"])

    def _find(self, listed: list[runs.Entry]) -> runs.Entry | None:
        return next((x for x in listed if x["name"] == self.text), None)


def _is_complete(entry: runs.Entry, steps: int, is_mixed: bool = False) -> bool:
    """Returns whether the run has trained, and lacks no version of its last
    step. The steps of a loaded checkpoint alone are not training.

    Args:
        is_mixed: the tables have steps that `steps` does not count.
    """
    is_past = is_mixed or steps > entry["first_step"]
    is_published = steps > entry.get("publishing", -1)
    return bool(is_past and is_published and entry["optimizers"])
