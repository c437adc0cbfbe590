"""Saves the state that a run with dense layers on the servers has besides."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

from paramo._core import fault_point
from paramo.internal import Link, Membership
from paramo.torch.data.receipts import recorded_steps
from paramo.torch.model.bound import BoundModel
from paramo.torch.model.statistics import FiniteStatistics
from paramo.torch.model.store import EXTRAS
from paramo.torch.run import interrupts
from paramo.torch.run.plan import StartPlan
from paramo.torch.run.state import RunState
from paramo.torch.servers.buffers import SteppedBuffers
from paramo.torch.servers.extras import Extras
from paramo.torch.team import launcher_rank, team_of

_LEADER = "leader"  # the record of the session that the launcher's rank 0 has


class Saves:
    """The leader saves. Once it is gone, the lowest live rank does.

    Attributes:
        is_first: this is the model's first optimizer, which records the steps.
        leads: whether this worker has the lowest rank that took the last step,
            while others may sit out steps.
    """

    def __init__(self, state: RunState, is_first: bool) -> None:
        self._cluster, model = state.cluster, state.model
        self._model, self.is_first = model, is_first
        self._progress, self._interval = state.progress, state.interval
        self._guard = state.guard
        self._extras = Extras(state.optimizer, state.extras)
        self._extras_record = EXTRAS + ("first" if is_first else state.name)
        self.statistics = FiniteStatistics(model.parts.tensors if model else {})
        self.buffers = SteppedBuffers(model.parts) if model else None
        self._own_steps = self._missed = 0
        self._are_extras_due = self._has_taken_over = False
        self._token: object = None  # of the membership in `_record_leader`
        self.leads: Callable[[], bool] = lambda: False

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
            if member and run.get("job") == member.job.name:
                steps += max(member.first_clock - run["job_step"], 0)
            if self.is_first:
                steps = max(steps, recorded_steps(self._cluster, model.name))
            self._progress.steps = steps
            if data := self._read_extras():
                if plan.renews:
                    self._extras.load_all_but_schedule(data)
                else:
                    self._extras.load(data, steps, plan.adapts)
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
        if self._extras.objects:
            is_wrong = self._extras.observe(self._progress.steps)
            if self._are_extras_due or (
                is_wrong and (team_of(self._cluster).is_leader or self.leads())
            ):
                self.save_extras()

    def miss_step(self) -> None:
        """The peers have taken a step without this worker."""
        self._progress.steps += 1
        self._missed += 1

    def catch_up(self) -> None:
        missed, self._missed, steps = self._missed, 0, self._progress.steps
        if missed and self._extras.objects:
            self._extras.follow(self._read_extras(), steps - missed, steps)

    def after_step(self) -> None:
        """Also saves early, because running statistics change most at first."""
        self._own_steps = own = self._own_steps + 1
        if (model := self._model) is None:
            return
        model.values.forget_loads()
        assert self.buffers is not None
        self.buffers.remember()
        is_early = own < (self._interval.every or 0) and own & (own - 1) == 0
        if is_early and not self._interval.is_due():
            if team_of(self._cluster).is_leader and self._guard.allows():
                model.save(self._run(), thorough=False, if_changed=True)

    def is_chosen(self) -> bool:
        """Any worker also takes over if the saves have stopped for long."""
        if self._model is None or team_of(self._cluster).is_leader:
            return self._model is not None
        behind = self._progress.steps - self._model.store.run().get("step", 0)
        if self._interval.every and behind >= 2 * self._interval.every:
            return True
        member = Link(self._cluster).shared
        is_needed = behind > 0 or self._has_taken_over
        self._has_taken_over = bool(
            member and is_needed and self._succeeds(self._model, member)
        )
        return self._has_taken_over

    @interrupts.protected()
    def save(self, thorough: bool = True) -> None:
        assert self._model is not None
        self.statistics.check()
        self.catch_up()
        if not self._guard.allows():
            return
        fault_point("run.save.writing")
        self._model.save(self._run(), thorough=thorough)
        fault_point("run.save.written")
        self._are_extras_due = True
        if thorough:
            self.save_extras()

    def save_extras(self) -> None:
        if self._model and self._extras.objects and self._guard.allows():
            data = self._extras.save(self._progress.steps)
            self._model.store.write(
                {self._extras_record: data}, run=self._run()
            )
            self._are_extras_due = False

    def _record_leader(self) -> None:
        """Writes once for each membership."""
        member = Link(self._cluster).shared
        if self._model and member and member.token is not self._token:
            if launcher_rank(member.workers) == 0:
                own = json.dumps(self._sessions(member).get(member.job.rank))
                self._model.store.write({_LEADER: own.encode()})
            self._token = member.token

    def _succeeds(self, model: BoundModel, member: Membership) -> bool:
        """Whether the leader is gone, and this is the lowest live rank."""
        live = self._sessions(member)
        if launcher_rank(member.workers) is not None:
            leader = model.store.read([_LEADER]).get(_LEADER)
            if leader and json.loads(leader) in live.values():
                return False
        return member.job.rank == min(live, default=None)

    @staticmethod
    def _sessions(member: Membership) -> dict[int, list[int]]:
        job_id, sessions = member.sessions(fetch=True)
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
