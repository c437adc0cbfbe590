"""Saves the state that a run with dense layers on the servers has besides."""

from __future__ import annotations

import json
import threading
import time
from collections.abc import Callable, Mapping
from typing import Any

from paramo._core import fault_point
from paramo.internal import Link, Membership
from paramo.torch.data.receipts import recorded_steps
from paramo.torch.model.bound import BoundModel
from paramo.torch.model.spill import Spill, is_small
from paramo.torch.model.statistics import FiniteStatistics
from paramo.torch.model.store import EXTRAS, Check
from paramo.torch.model.values import copy_state, decode, encode
from paramo.torch.model.writer import Superseded, Writer
from paramo.torch.run import interrupts
from paramo.torch.run.extras import Extras
from paramo.torch.run.plan import StartPlan
from paramo.torch.run.state import RunState
from paramo.torch.servers.buffers import SteppedBuffers
from paramo.torch.servers.schedule_note import ScheduleNote
from paramo.torch.team import launcher_rank, team_of

_LEADER = "leader"  # the record of the session that the launcher's rank 0 has
# Steps go on during a save, so their number alone does not show a stall.
_STALL_SECONDS = 10.0


class Saves:
    """The leader saves. Once it is gone, the lowest live rank does.

    The model's writer stores the saves that the program has not asked for. All
    others wait for it.

    Attributes:
        is_first: this is the model's first optimizer, which records the steps.
        leads: whether this worker has the lowest rank that took the last step,
            while others may sit out steps.
    """

    def __init__(self, state: RunState, is_first: bool) -> None:
        self._cluster, model = state.cluster, state.model
        self._model, self.is_first = model, is_first
        self._progress, self._interval = state.progress, state.interval
        self._guard, self._pipeline = state.guard, state.pipeline
        self._writer = model.writer if model else Writer()
        self._kind = f"values/{state.name}"  # of the writer's tasks
        self._extras = Extras(state.optimizer, state.extras)
        self._extras_record = EXTRAS + ("first" if is_first else state.name)
        self.note = ScheduleNote(self._cluster, self._extras_record)
        self._spill = Spill(model.store) if model else None
        self._spill_key: Any = None  # in a job
        self.statistics = FiniteStatistics(model.parts.tensors if model else {})
        self.buffers = SteppedBuffers(model.parts) if model else None
        self._own_steps = self._missed = 0
        self._are_extras_due = self._has_taken_over = False
        self._is_clock_due = False  # the last save has another job's clock
        self._seen = 0, time.monotonic()  # the stored step, and since when
        # The writer's tasks also use these four.
        self._is_postponed = self._is_superseded = False
        self._extras_lock, self._extras_saves = threading.Lock(), 0
        self._token: object = None  # of the membership in `_record_leader`
        self.leads: Callable[[], bool] = lambda: False

    def recover(self, plan: StartPlan) -> None:
        """Commits what a kill has interrupted, before any worker's `start`."""
        member = Link(self._cluster).member
        if not (self._model and self._spill and member):
            return
        store = self._model.store
        self._spill_key = member.sessions(fetch=True)[0], self._extras_record

        def commit(kept: dict[str, Any]) -> None:
            def check(run: Mapping[str, Any]) -> None:
                if _order(run) > _order(kept["run"]):
                    raise Superseded

            if not plan.keeps or plan.renews:
                return
            if (state := kept["extras"]) is not None:
                data = self._read_extras()
                if not data or decode(data).get("steps", 0) <= state["steps"]:
                    store.write({self._extras_record: encode(state)})
            store.write(run=kept["run"], check=check)

        self._spill.recover(self._spill_key, commit)

    def start(self, plan: StartPlan, is_held: bool) -> None:
        """Continues from the last save, or makes the first one.

        Args:
            is_held: the model's values must not be written before a step.
        """
        if (model := self._model) is None:
            return
        self.statistics.check()
        if plan.keeps:
            run, member = model.store.run(), Link(self._cluster).member
            steps = run.get("step", 0)
            since = -1  # the job's steps since the last save
            if member and run.get("job") == member.job.name:
                since = member.first_clock - run["job_step"]
            steps += max(since, 0)
            is_other_job = bool(member) and since < 0 and not plan.renews
            self._is_clock_due = is_other_job and self.is_first
            last = torn = 0
            if self.is_first or self._extras.objects:
                last, torn = recorded_steps(self._cluster, model.name)
            if self.is_first:
                steps = max(steps, last)
                # `batches` repeats the torn steps, and they count only once.
                is_shared = member and member.workers > 1 and not member.is_bsp
                steps -= 0 if is_shared or plan.renews else torn
            self._progress.steps = steps
            data = self._read_extras()
            if data and plan.renews:
                self._extras.load_all_but_schedule(data)
            elif self._extras.objects and not plan.renews:
                noted = self.note.read(model.name) if last else None
                self._extras.load(data, noted, steps, plan.adapts)
        elif not is_held and self.is_first and team_of(self._cluster).is_leader:
            with model.store.combining():
                model.save({**self._run(), "phase": None}, has_stepped=False)
                self._record_leader()
        self._interval.restart()

    def renew(self) -> None:
        """Replaces the last run's schedule, and its job's clock."""
        assert self._model is not None
        data = self._extras.objects and self._extras.save(self._progress.steps)
        self._model.store.write(
            {self._extras_record: data or None}, run=self._run()
        )
        self._record_leader()

    def before_step(self) -> None:
        """The loop has by now updated the extras for the last step."""
        self.statistics.check()
        self._record_leader()
        is_due, self._is_clock_due = self._is_clock_due, False
        if is_due and self._model and team_of(self._cluster).is_leader:
            self._model.store.write(run=self._run())
        if self._extras.objects:
            is_wrong = self._extras.observe(steps := self._progress.steps)
            if is_wrong and (team_of(self._cluster).is_leader or self.leads()):
                self.note.set(self._extras.course(steps))
                self._keep_on_host()
                self._start_extras(is_periodic=False)
            elif self._are_extras_due:
                self._start_extras(is_periodic=True)

    def miss_step(self) -> None:
        """The peers have taken a step without this worker."""
        self._progress.steps += 1
        self._missed += 1

    def catch_up(self) -> None:
        missed, self._missed, steps = self._missed, 0, self._progress.steps
        if missed and self._model and self._extras.objects:
            noted, data = self.note.read(self._model.name), self._read_extras()
            self._extras.follow(data, noted, steps - missed, steps)

    def after_step(self) -> None:
        """Also saves early, because running statistics change most at first."""
        self._own_steps = own = self._own_steps + 1
        if (model := self._model) is None:
            return
        model.values.forget_loads()
        assert self.buffers is not None
        self.buffers.remember()
        is_early = own < (self._interval.every or 0) and own & (own - 1) == 0
        if self._is_postponed or self._writer.has_failed:
            self._interval.expire()
        if is_early and not self._interval.is_due():
            if team_of(self._cluster).is_leader:
                self._start_values(is_early=True)

    def save_periodically(self) -> None:
        """The save stays due while the previous one is being written."""
        if self._writer.is_busy(self._kind):
            return
        self._interval.restart()
        self._is_postponed = False
        self._writer.report()
        if self.is_chosen(is_periodic=True):
            self._start_values(is_early=False)

    def save_clock(self) -> None:
        """Saves between two iterations, after rounds that were not steps."""
        if self._pipeline.steps.count and self.is_chosen(is_periodic=True):
            self._start_values(is_early=False)
            self._keep_on_host()
            self._start_extras(is_periodic=True)

    def is_chosen(self, is_periodic: bool = False) -> bool:
        """Any worker also takes over if the saves have stopped for long.

        For a periodic save, it asks the coordinator only if the connection's
        state shows that the leader is gone.
        """
        if self._model is None or team_of(self._cluster).is_leader:
            return self._model is not None
        stored, now = self._model.store.run().get("step", 0), time.monotonic()
        if stored != self._seen[0]:
            self._seen = stored, now
        behind, every = self._progress.steps - stored, self._interval.every
        if every and behind >= 2 * every:
            if now >= self._seen[1] + _STALL_SECONDS:
                return True
        member = Link(self._cluster).shared
        is_needed = behind > 0 or self._has_taken_over
        self._has_taken_over = bool(
            member
            and is_needed
            and (not is_periodic or self._succeeds(self._model, member, False))
            and self._succeeds(self._model, member, True)
        )
        return self._has_taken_over

    @interrupts.protected()
    def save(self) -> None:
        assert self._model is not None
        self._writer.wait()
        self.statistics.check()
        self.catch_up()
        if not self._guard.allows():
            return
        fault_point("run.save.writing")
        self._model.save(self._run())
        fault_point("run.save.written")
        self.save_extras()
        if self._spill:
            self._spill.drop(self._spill.serial)

    def save_extras(self) -> None:
        """Peers read them after the next round, so this overtakes the writer.

        It then leaves the run's step to the writer's tasks.
        """
        if self._model and self._extras.objects and self._guard.allows():
            data = self._extras.save(self._progress.steps)
            run = None if self._writer.is_busy() else self._run()
            with self._extras_lock:
                self._extras_saves += 1
                self._model.store.write({self._extras_record: data}, run=run)
            self._are_extras_due = False

    def _record_leader(self) -> None:
        """Writes once for each membership."""
        member = Link(self._cluster).shared
        if self._model and member and member.token is not self._token:
            if launcher_rank(member.workers) == 0:
                own = json.dumps(self._sessions(member).get(member.job.rank))
                self._model.store.write({_LEADER: own.encode()})
            self._token = member.token

    def _keep_on_host(self) -> None:
        """A restart in a job has all its steps, however old the save is."""
        if self._spill and self._spill_key and not self._guard.error():
            state = self._extras.state(self._progress.steps)
            fits = self._extras.objects and is_small(state)
            kept = {"extras": state if fits else None, "run": self._run()}
            self._spill.put(self._spill_key, kept)

    @interrupts.protected()
    def _start_values(self, is_early: bool) -> None:
        """An early save has no extras, and is only made for changed values."""
        assert self._model is not None
        self.statistics.check()
        self.catch_up()
        if not self._guard.allows():
            return
        self._model.store.check_name()
        # Several workers may take over at one step, and one of them suffices.
        check = self._check(yields=not team_of(self._cluster).is_leader)
        write = self._model.prepare_save(self._run(), check, is_early)

        def task() -> None:
            self._is_superseded = False
            fault_point("run.save.writing")
            write()
            fault_point("run.save.written")

        subject = f"the checkpoint of step {self._progress.steps}"
        self._writer.start("early " * is_early + self._kind, subject, task)
        self._are_extras_due |= not is_early

    def _start_extras(self, is_periodic: bool) -> None:
        """Called once the loop has updated the extras.

        Args:
            is_periodic: they complete the last save, and are dropped with it.
        """
        if not (self._model and self._spill and self._guard.allows()):
            return
        store, steps = self._model.store, self._progress.steps
        state = self._extras.objects and copy_state(self._extras.state(steps))
        run, check, saves = self._run(), self._check(), self._extras_saves
        spill, serial = self._spill, self._spill.serial

        def task() -> None:
            if is_periodic and self._is_superseded:
                return
            if state:
                fault_point("run.save.extras")
                records = {self._extras_record: encode(state)}
                with self._extras_lock:
                    if saves == self._extras_saves:
                        store.write(records, run=run, check=check)
            spill.drop(serial)

        kind = "periodic " * is_periodic + self._extras_record
        self._writer.start(kind, f"the extras of step {steps}", task)
        self._are_extras_due = False

    def _check(self, yields: bool = False) -> Check:
        """Returns what replaces the wait of `StepClaim` in a task.

        Args:
            yields: a stored save of the same step also supersedes this one.
        """
        steps, member = self._progress.steps, Link(self._cluster).shared
        clock = member.job.step if member else 0
        # These rounds may be open. Without dense layers, no pull ends a step.
        ahead = self._pipeline.steps.lead + (not self._pipeline.dense.remotes)

        def check(run: Mapping[str, Any]) -> None:
            # The save could get into the version of an earlier step.
            is_ahead = 0 < clock - run.get("published", clock) <= ahead
            if is_ahead or run.get("step", 0) + yields > steps:
                self._is_superseded, self._is_postponed = True, is_ahead
                raise Superseded

        return check

    def _succeeds(
        self, model: BoundModel, member: Membership, fetch: bool
    ) -> bool:
        """Whether the leader is gone, and this is the lowest live rank."""
        live = self._sessions(member, fetch)
        if launcher_rank(member.workers) is not None:
            leader = model.store.read([_LEADER]).get(_LEADER)
            if leader and json.loads(leader) in live.values():
                return False
        return member.job.rank == min(live, default=None)

    @staticmethod
    def _sessions(
        member: Membership, fetch: bool = True
    ) -> dict[int, list[int]]:
        job_id, sessions = member.sessions(fetch)
        return {x.rank: [job_id, x.id] for x in sessions if x.is_live}

    def _read_extras(self) -> bytes | None:
        if not (self._model and self._extras.objects):
            return None
        name = self._extras_record
        return self._model.store.read([name]).get(name)

    def _run(self) -> dict[str, Any]:
        if not self.is_first:
            return {}
        member = Link(self._cluster).member
        job = member.job if member and member.token else None
        return {
            "step": self._progress.steps,
            "job": job.name if job else None,
            "job_step": job.step if job else None,
        }


def _order(run: Mapping[str, Any]) -> tuple[int, int]:
    return run.get("step") or 0, run.get("job_step") or 0
