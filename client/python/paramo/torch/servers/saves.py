"""Saves the buffers, the scheduler and the step count of a run whose dense
layers are on the servers."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from torch import Tensor

from paramo._core import fault_point, resumed_step
from paramo.internal import Link
from paramo.torch.data.receipts import STEPS_KEY, Receipts, recorded_steps
from paramo.torch.messages import say
from paramo.torch.model.bound import BoundModel
from paramo.torch.model.spill import is_small
from paramo.torch.model.statistics import FiniteStatistics
from paramo.torch.model.store import EXTRAS, Check
from paramo.torch.model.values import copy_state, decode, encode
from paramo.torch.model.writer import Superseded
from paramo.torch.run import interrupts
from paramo.torch.run.ending import OUTAGES
from paramo.torch.run.extras import Extras
from paramo.torch.run.heartbeat import RunHeartbeat
from paramo.torch.run.periodic import Premature, StateAfterStep
from paramo.torch.run.plan import StartPlan
from paramo.torch.run.state import RunState
from paramo.torch.servers import idle_note
from paramo.torch.servers.save_leader import SaveLeader
from paramo.torch.servers.schedule_note import ScheduleNote
from paramo.torch.team import team_of


class Saves:
    """Supplies the state for `PeriodicSaves`, and writes requested saves.

    A save has two parts. The values follow a step at once, and the extras
    follow when the loop has updated them.

    Attributes:
        is_first: this is the model's first optimizer, which records the steps.
        leads: whether this worker has the lowest rank that took the last step,
            while others may sit out steps.
    """

    def __init__(self, state: RunState, is_first: bool) -> None:
        self._cluster = state.cluster
        model = state.model
        self._model = model
        self.is_first = is_first
        self._progress = state.progress
        self._periodic = state.periodic
        self._guard = state.guard
        self._decision = state.decision
        self._pipeline = state.pipeline
        self._leader = model and SaveLeader(model, state.periodic.every)
        self._extras = Extras(state)
        self._extras_record = EXTRAS + ("first" if is_first else state.name)
        self.note = ScheduleNote(self._cluster, self._extras_record)
        self.statistics = FiniteStatistics(model.parts.tensors if model else {})
        self._receipts: Receipts | None = None
        self._missed = 0
        self._are_extras_due = False
        self._is_clock_due = False  # the last save has another job's clock
        self._may_lag = False  # the resumed count of steps, behind the weights
        # The writer's tasks also use these two.
        self._extras_lock = threading.Lock()
        self._extras_saves = 0
        self.leads: Callable[[], bool] = lambda: False

    def has_schedule(self) -> bool:
        """Returns whether the last save sets the learning rate."""
        return self._extras.has_schedule(self._read_extras())

    def recover(self, plan: StartPlan) -> None:
        """Commits what a kill has interrupted, before any worker's `start`."""
        member = Link(self._cluster).member
        if not (self._model and member):
            return
        store = self._model.store
        periodic = self._periodic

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

        periodic.host_key = member.sessions(fetch=True)[0], self._extras_record
        periodic.recover(periodic.host_key, commit)

    def start(self, plan: StartPlan, is_held: bool) -> None:
        """Continues from the last save, or makes the first one.

        Args:
            is_held: the model's values must not be written before a step.
        """
        if (model := self._model) is None:
            return
        self.statistics.check()
        if plan.keeps:
            self._resume(model, plan)
        elif not is_held and self.is_first and team_of(self._cluster).is_leader:
            with model.store.combining():
                model.save({**self._run(), "phase": None}, has_stepped=False)
                self._record_leader()
        self._periodic.begin(StateAfterStep(self._save_due, self._save_changes))

    def renew(self) -> None:
        """Replaces the last run's schedule, and its job's clock."""
        assert self._model is not None
        state = self._extras.state(self._progress.steps)
        data = encode(state) if self._extras.has_state else None
        self._model.store.write({self._extras_record: data}, run=self._run())
        self._record_leader()

    def receipts(self) -> list[Any]:
        """Returns the parts with which a push counts its step."""
        if not (self._extras.objects and self._model and self._counts_steps()):
            return []
        if self._receipts is None:
            self._receipts = Receipts(self._cluster, self._model.name)
        notes = self.note.take()
        if self.is_first:
            notes[STEPS_KEY] = 0, self._progress.steps + 1
        return self._receipts.part([], 0, notes)

    def before_step(self) -> None:
        """Saves the extras, which the loop has updated for the last step."""
        if self._may_lag:
            self._report_lag()
        self.statistics.check()
        self._record_leader()
        is_due = self._is_clock_due
        self._is_clock_due = False
        if is_due and self._model and team_of(self._cluster).is_leader:
            self._model.store.write(run=self._run())
        if self._model and (update := self._model.losses.find_update()):
            self._store_losses(self._model, update)
        if self._extras.has_state:
            is_wrong = self._extras.observe(steps := self._progress.steps)
            if is_wrong and (team_of(self._cluster).is_leader or self.leads()):
                self.note.set(self._extras.course(steps))
                self._keep_on_host()
                self._start_extras(is_periodic=False)
            elif self._are_extras_due:
                self._start_extras(is_periodic=True)
            if self._counts_steps():
                self.note.count(steps + 1)

    def miss_step(self) -> None:
        """Counts a step that the peers have taken without this worker."""
        self._progress.steps += 1
        self._missed += 1

    def catch_up(self) -> None:
        missed = self._missed
        self._missed = 0
        steps = self._progress.steps
        if missed and self._model and self._extras.has_state:
            noted = self.note.read(self._model.name)
            data = self._read_extras()
            self._extras.follow(data, noted, steps - missed, steps)

    def after_step(self) -> None:
        if self._model:
            self._model.values.forget_loads()

    def save_clock(self) -> None:
        """Saves between two iterations, after rounds that were not steps."""
        if self._pipeline.steps.count and self.is_chosen(is_periodic=True):
            self._start_values(is_early=False)
            self._keep_on_host()
            self._start_extras(is_periodic=True)

    def is_chosen(self, is_periodic: bool = False) -> bool:
        leader = self._leader
        steps = self._progress.steps
        return bool(leader and leader.is_chosen(steps, is_periodic))

    @interrupts.protected()
    def save(self, check: Check, withheld: Iterable[Tensor] = ()) -> None:
        """Takes the arguments of `BoundModel.save`."""
        assert self._model is not None
        self._model.writer.wait()
        self.statistics.check()
        self.catch_up()
        if not self._guard.allows():
            return
        fault_point("run.save.writing")
        self._model.save(self._run(), withheld=withheld, check=check)
        fault_point("run.save.written")
        self.save_extras()
        self._periodic.note_saved()

    def save_extras(self) -> None:
        """Stores the extras ahead of the writer's tasks, because the peers read
        them after the next round. Those tasks then store the run's step."""
        if self._model and self._extras.has_state and self._guard.allows():
            data = encode(self._extras.state(self._progress.steps))
            run = None if self._model.writer.is_busy() else self._run()
            with self._extras_lock:
                self._extras_saves += 1
                self._model.store.write({self._extras_record: data}, run=run)
            self._are_extras_due = False

    def _counts_steps(self) -> bool:
        """After a kill, a scheduler needs the count of its optimizer's steps,
        unless a job's clock gives that."""
        has_scheduler = "scheduler" in self._extras.objects
        return has_scheduler and not Link(self._cluster).member

    def _report_lag(self) -> None:
        """Says once that the weights may have steps that the count lacks."""
        self._may_lag = False
        say(
            "the last run was killed or is still open, so the weights may have "
            f"later steps than the saved count of {self._progress.steps}. To "
            "count every step, pass sync=paramo.BSP(), or loop over "
            "optimizer.batches"
        )

    def _store_losses(self, model: BoundModel, update: dict[str, Any]) -> None:
        """Another process may publish the weights before the next save."""
        model.losses.note_stored(update)
        if team_of(self._cluster).is_leader or self.leads():
            model.writer.wait()
            with contextlib.suppress(*OUTAGES):  # the next save makes up for it
                model.store.write(run=update)

    def _save_due(self) -> None:
        if self.is_chosen(is_periodic=True):
            self._start_values(is_early=False)

    def _save_changes(self) -> None:
        if team_of(self._cluster).is_leader:
            self._start_values(is_early=True)

    def _resume(self, model: BoundModel, plan: StartPlan) -> None:
        run = model.store.run()
        member = Link(self._cluster).member
        since = -1  # the job's rounds since the last save
        if member and run.get("job") == member.job.name:
            since = member.first_clock - run["job_step"]
        is_other_job = bool(member) and since < 0 and not plan.renews
        self._is_clock_due = is_other_job and self.is_first
        last = torn = 0
        if self.is_first or self._extras.objects:
            last, torn = recorded_steps(self._cluster, model.name)
        saved = run.get("step", 0)
        recorded = last if self.is_first else 0
        data = self._read_extras()
        if self._counts_steps() and (own := self.note.read_count(model.name)):
            last = recorded = max(recorded, own)
            # A further optimizer may step less often than the first one.
            if data and not (self.is_first or plan.renews):
                saved = decode(data)["steps"]
        if member and last and since > 0:
            idle = idle_note.read(self._cluster, model.name, member)
            if idle and idle.rounds_since < since:
                saved, since = idle
                recorded = last
        steps = resumed_step(saved, max(since, 0), recorded)
        is_shared = member and member.workers > 1 and not member.is_bsp
        if self.is_first and not (is_shared or plan.renews):
            steps -= torn  # `batches` repeats them, and they count only once
        self._progress.steps = steps
        is_counted = member or last >= max(run.get("step", 0), 1)
        if self.is_first and not (is_counted or plan.renews):
            heartbeat = RunHeartbeat(model.store, plan.facts.label)
            if heartbeat.has_lone_worker():
                self._may_lag = self._pipeline.dense.updates() != steps
        if data and plan.renews:
            self._extras.load_all_but_schedule(data)
        elif (data or self._extras.objects) and not plan.renews:
            noted = self.note.read(model.name) if last else None
            self._extras.load(data, noted, steps, plan.adapts)
            # Without a label, a further optimizer may be new in this start.
            if (self.is_first or plan.facts.label) and not noted:
                is_new = self._extras.has_new_scheduler(data)
                self._decision.learn(has_new_scheduler=is_new)

    def _record_leader(self) -> None:
        if self._leader:
            self._leader.record()

    def _keep_on_host(self) -> None:
        """Keeps the extras and the clock for a restart in the job, which has
        all steps however old the last save is."""
        if self._periodic.host_key:
            state = self._extras.state(self._progress.steps)
            fits = self._extras.has_state and is_small(state)
            kept = {"extras": state if fits else None, "run": self._run()}
            self._periodic.keep_on_host(kept)

    @interrupts.protected()
    def _start_values(self, is_early: bool) -> None:
        """Begins a save. An early one has only the values that have changed."""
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
            fault_point("run.save.writing")
            write()
            fault_point("run.save.written")

        self._periodic.start(task, "early " * is_early)
        self._are_extras_due |= not is_early

    def _start_extras(self, is_periodic: bool) -> None:
        """Begins to save the extras, once the loop has updated them.

        Args:
            is_periodic: they complete the last save, and are dropped with it.
        """
        if not (self._model and self._guard.allows()):
            return
        store = self._model.store
        steps = self._progress.steps
        state = self._extras.has_state and copy_state(self._extras.state(steps))
        run = self._run()
        check = self._check()
        saves = self._extras_saves

        def task() -> None:
            if state:
                fault_point("run.save.extras")
                records = {self._extras_record: encode(state)}
                with self._extras_lock:
                    if saves == self._extras_saves:
                        store.write(records, run=run, check=check)

        self._periodic.complete(task, is_alone=not is_periodic)
        self._are_extras_due = False

    def _check(self, yields: bool = False) -> Check:
        """Returns a check that drops an outdated or premature save.

        Args:
            yields: a stored save of the same step also supersedes this one.
        """
        steps = self._progress.steps
        member = Link(self._cluster).shared
        clock = member.job.step if member else 0
        # These rounds may be open. Without dense layers, no pull ends a step.
        ahead = self._pipeline.steps.lead + (not self._pipeline.dense.remotes)
        has_run_count = self.is_first or member is not None

        def check(run: Mapping[str, Any]) -> None:
            # The save could get into the version of an earlier step.
            if 0 < clock - run.get("published", clock) <= ahead:
                raise Premature
            if has_run_count and run.get("step", 0) + yields > steps:
                raise Superseded

        return check

    def _read_extras(self) -> bytes | None:
        if not self._model:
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
            **(self._model.losses.fields() if self._model else {}),
        }


def _order(run: Mapping[str, Any]) -> tuple[int, int]:
    return run.get("step") or 0, run.get("job_step") or 0
