"""Keeps the dense layers on the workers, which average their gradients."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from torch import nn

from paramo.cluster import Cluster
from paramo.errors import FailedPrecondition, InvalidArgument
from paramo.internal import Link
from paramo.rules import BSP
from paramo.torch.allreduce.agenda import Kind
from paramo.torch.allreduce.backward import BackwardHooks
from paramo.torch.allreduce.buckets import Buckets
from paramo.torch.allreduce.group_job import GroupJob
from paramo.torch.allreduce.local_steps import LocalSteps, Outer
from paramo.torch.allreduce.member import Member, Request
from paramo.torch.allreduce.pace import GroupPace
from paramo.torch.allreduce.replica import Replica
from paramo.torch.allreduce.saves import Saves
from paramo.torch.allreduce.startup import MIXED, Startup
from paramo.torch.allreduce.team import GroupTeam, join_group, own_rank
from paramo.torch.allreduce.update import Update
from paramo.torch.model.bound import BoundModel
from paramo.torch.model.store import Phase
from paramo.torch.names import table_name
from paramo.torch.registry import registry
from paramo.torch.run import durability, preemption
from paramo.torch.run.module_hooks import WeakHook
from paramo.torch.run.placement import Placement
from paramo.torch.run.save_facts import (
    Change,
    Outcome,
    Peers,
    Purpose,
    SaveFacts,
)
from paramo.torch.run.save_plan import NO_LAYERS, REQUESTS, SavePlan
from paramo.torch.run.state import RunState
from paramo.torch.run.step_match import StepMatch


@dataclass(frozen=True)
class Options:
    """Holds those of `ReplicatedOptimizer`; `group` is for `Cluster.group`."""

    group: dict[str, Any]
    compress: str | None
    local_steps: int | None
    outer: Outer | None
    kinds: Mapping[str, str] | None
    bucket_bytes: int
    keep_tables: bool


class OnWorkers(Placement):
    """Serves `replicate`, and the hybrid, whose workers also share a job."""

    _team: GroupTeam

    def __init__(self, state: RunState, options: Options) -> None:
        super().__init__(state)
        assert state.model is not None
        self._model = state.model
        self._options = options
        self.replica = Replica(state, self._model.module, options.kinds)
        self._local = None
        if options.local_steps is not None:
            period = options.local_steps, options.outer
            self._local = LocalSteps(self.replica.parameters, *period)
            self.replica.extras.append(self._local)
            self.replica.anchors = self._local.anchors
        self._saves = Saves(self._model, self.replica, state)
        self._match = StepMatch(state, options.keep_tables)
        self._is_interrupted = False
        self._has_left_at = False  # the next step must delete that field

    @property
    def team(self) -> GroupTeam:
        return self._team

    def needs_job(self) -> bool:
        return True

    def join(self, cleanup: contextlib.ExitStack) -> None:
        state = self._state
        replica = self.replica
        local = self._local
        member = self._member = self._join_member(cleanup)
        reduced = [] if local else replica.parameters
        backward = BackwardHooks(member, reduced, state.timing)
        cleanup.callback(backward.close)
        self._team = GroupTeam(state.cluster, member, backward, local)
        state.timing.rank = lambda: member.group.rank
        if member.job:
            registry(state.cluster).team = self._team
            cleanup.callback(setattr, registry(state.cluster), "team", None)
        self.update = self.stepping = Update(state, self._team)
        self._saves.schedule(None if local else self._can_draft)
        self.startup = Startup(state, self._model, self._team)
        self._own_steps = state.progress.steps

    def make_pace(self, model: BoundModel) -> GroupPace:
        group = self._options.group
        checks = self.update.checks
        given = group["size"], own_rank(group)
        pace = GroupPace(self._state, model, self._team, checks, *given)
        self.update.pace = pace
        return pace

    def begin(self, cleanup: contextlib.ExitStack) -> None:
        state = self._state
        member = self._member
        steps = state.progress.steps
        self._model.store.check_run = self._saves.check_owner
        if member.job and self._own_steps > steps:
            raise FailedPrecondition(
                f"this worker has a checkpoint of step {self._own_steps}, but "
                f"the others are training the tables at step {steps}",
                action=f"join run {state.name}",
                hint="to continue from the checkpoint, restart all workers",
            )
        if member.job:  # open the tables that the leader has created
            state.pipeline.tables.keep_rows()
            with Link(state.cluster).outside_job():
                self._model.reload()
                if member.is_late:
                    if dropped := durability.find_dropped(self._model):
                        raise durability.lost_tables(self._model, dropped)
                self._model.resume_tables()
                state.pipeline.tables.bind()
            self._team.takes_loads = not steps
            mixed = not member.is_late and self._model.store.run().get(MIXED)
            if mixed:
                state.decision.learn(is_mixed=True)
                subject = f"the dense layers of {state.name!r}"
                self._match.await_load(f"{subject} {mixed}")
        if self._local:  # its first update may come after it has left
            member.is_leader = member.group.rank == 0
            self._local.adopt_weights()
            add_hook: Any = nn.Module.register_load_state_dict_post_hook
            hook = WeakHook(self._local.adopt_weights)
            cleanup.enter_context(add_hook(self._model.module, hook))
        self.update.watch_optimizers(cleanup)
        cleanup.callback(setattr, self._team, "is_open", False)

    def before_step(self) -> None:
        if self._match.check():
            self._model.store.write(run={MIXED: None})
        if self._has_left_at:
            self._model.store.write(run={"left_at": None})
            self._has_left_at = False

    def agrees_to_stop(self, is_idle: bool) -> bool:
        if self._member.tally.stops or self._member.group.size == 1:
            return True
        # Idle and local-step workers stop on a timer.
        has_no_round = is_idle or self._local is not None
        return has_no_round and preemption.level() == preemption.DUE

    def stop_clock(self) -> int | None:
        return self._state.progress.steps

    def describe(self, facts: SaveFacts) -> SaveFacts:
        last_step = self._state.last_step
        changes = last_step.describe()
        tables = self._state.pipeline.tables.groups()
        has_rows = bool(last_step.loads) and any(x.was_loaded for x in tables)
        has_rows |= any(x.writes.has_unusual() for x in tables)
        has_stepped = last_step.steps > 0
        return facts._replace(
            has_trained=has_stepped,
            has_peers=self._team.size > 1,
            changes=changes._replace(
                differ=has_stepped and changes.differ,
                has_rows=has_stepped and has_rows,
            ),
        )

    def inspect(self, facts: SaveFacts) -> SaveFacts:
        self.before_step()
        return facts

    def elect(
        self, plan: SavePlan, write: Callable[[], None]
    ) -> Outcome | None:
        """Chooses the lowest rank that calls, while the others wait."""
        facts = plan.facts
        change = plan.priority
        if facts.purpose is Purpose.CLOSE:
            self._saves.has_layers = change != NO_LAYERS
            return self._finish(change)
        if not (met := self._team.perform(Request(Kind.MEET, weight=change))):
            return None
        agenda = met.agenda
        self._saves.residuals.save()
        if is_root := agenda.rank == agenda.root:
            write()
        self._team.perform(Request(Kind.MEET))
        stored = agenda.headers[agenda.root].weight
        if facts.purpose in REQUESTS and plan.stores and change <= stored:
            self._state.last_step.note_saved(facts.changes.kind)
        elif facts.purpose in REQUESTS and facts.changes.differ:
            return Outcome(Peers.OUTVOTED, agenda.root, stored)
        return Outcome(is_chosen=is_root)

    def save(self) -> None:
        self._saves.save(**self._tables_step())

    def save_last_step(self) -> None:
        self._saves.save_without_changes(**self._tables_step())

    def _tables_step(self) -> dict[str, int]:
        """A hybrid also records that its tables are at the save's step."""
        self._has_left_at = bool(self._member.job)
        steps = self._state.progress.steps
        return {"left_at": steps} if self._has_left_at else {}

    def save_last(self) -> Outcome | None:
        plan = self.last_plan
        member = self._member
        local = self._local
        is_whole = member.is_current and not (local and local.is_torn)
        if not (is_whole and plan.facts.is_connected):
            return None
        if self._team.backward.is_first:
            self._saves.save_last_residuals()
        # Ctrl-C reaches all workers, and the leader may lack the last step.
        saves = member.is_leader or self._is_interrupted
        was_due = self._saves.save_last(plan.content, saves, not local)
        return Outcome(is_chosen=was_due)

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        job = self._member.job
        with contextlib.ExitStack() as stack:
            if job and self._state.pipeline.steps.count:
                self._saves.begin_snapshot()
                stack.callback(self._saves.end_snapshot)
            stack.enter_context(job.paused() if job else super().paused())
            yield

    def blocks(self, cluster: Cluster) -> bool:
        group = self._options.group
        is_alone = (group["max_size"] or group["size"]) == 1
        return is_alone or cluster is self._state.cluster

    def state_dict(self) -> dict[str, Any]:
        return self.replica.save_own()

    def load_state_dict(self, saved: dict[str, Any]) -> None:
        self.replica.load_own(saved, takes_residuals=not self._team.rank)

    def flush(self, is_stopping: bool) -> None:
        if is_stopping:
            self._member.tally.stops = False
            self._saves.iteration.settle()
        else:
            self.before_step()
        if self._local:  # the outer step must not move the program's weights
            with self._state.last_step.without_changes():
                self._team.end_period()

    @contextlib.contextmanager
    def after_error(self, error: BaseException) -> Iterator[None]:
        self._is_interrupted = isinstance(error, KeyboardInterrupt)
        self._saves.iteration.reopen_epoch()
        yield

    def _finish(self, change: float) -> Outcome | None:
        """Takes part in the round in which one member saves."""
        member = self._member
        checksum = self.replica.exact_checksum() if self._team.size > 1 else 0
        request = Request(Kind.FINISH, weight=change, checksum=checksum)
        outcome = self._team.perform(request)
        assert outcome is not None
        member.is_leader = False
        agenda = outcome.agenda
        own = agenda.headers[agenda.rank]
        root = agenda.headers[agenda.root]
        if not (own.weight and own.is_current) or own.steps < root.steps:
            return Outcome(Peers.OVERTAKEN, agenda.root)
        if agenda.rank in agenda.behind or own.checksum == root.checksum:
            return None
        # A write through `data` may show only in the checksums.
        is_news = not member.has_reported_divergence
        if change > Change.NONE or (is_news and root.weight):
            return Outcome(Peers.OUTVOTED, agenda.root, root.weight)
        return None

    def _can_draft(self) -> bool:
        return self._member.is_leader and self._saves.iteration.is_complete()

    def _join_member(self, cleanup: contextlib.ExitStack) -> Member:
        state = self._state
        options = self._options
        saves = self._saves
        given = dict(options.group)
        has_tables = state.policy.has_tables
        lease = given.get("lease")
        timeout = given["timeout"]
        if has_tables:  # the job gives up on a worker before the group does
            given |= {"lease": lease and 1.5 * lease, "_joins_snapshots": True}
        saves.status.check(has_waited=False)
        phase = self._model.store.phase()
        has_begun = phase in (Phase.UNFINISHED, Phase.CONTINUED)
        group = join_group(
            state.cluster,
            saves.status,
            state.listing,
            signature=self._signature(),
            _takes_over=bool(state.periodic.every),
            _resumes=has_begun or state.progress.steps > 0,
            **given,
        )
        cleanup.enter_context(group)
        group._meter = state.timing.meter
        saves.owner = f"{group._core.incarnation():016x}"
        reduced = self.replica.anchors or self.replica.parameters
        try:
            self.replica.buckets = buckets = Buckets(
                group, reduced, options.bucket_bytes, options.compress, timeout
            )
        except InvalidArgument as error:
            error.action = error.action or f"join run {state.name}"
            raise
        job = None
        if has_tables:
            saves.status.check()  # a join would start the job anew
            entered = state.cluster.job(
                table_name(f"{state.name}-job"),
                sync=BSP(),
                workers=given["size"],
                timeout=timeout,
                lease=lease,
            ).__enter__()
            is_scaled = "scaler" in state.extras
            job = GroupJob(entered, group, state.pipeline.tables, is_scaled)
            cleanup.push(job.leave)
            job.join(is_renewable=True)
            state.listing.unlist()
            saves.clock = lambda: entered.step
        parts = self.replica, buckets, saves, job
        return Member(group, *parts, not self._local, timeout)

    def _signature(self) -> str:
        """Returns `name: value` lines on which all workers must agree."""
        replica = self.replica
        options = self._options
        devices = sorted({p.device.type for p in replica.parameters})
        text = (
            f"{replica.signature()}devices: {devices}\n"
            f"compress: {options.compress or 'none'}\n"
            f"local_steps: {options.local_steps}\n"
            f"bucket_bytes: {options.bucket_bytes}\n"
        )
        text += f"run: {self._state.label}\n" * bool(self._state.label)
        rules = self._state.pipeline.tables.rules()
        for rows in sorted(rules, key=lambda rows: rows.spec.declared):
            rule = (rows.pusher.rule or rules[rows]).name
            text += f"{rows.spec.declared}: {rows.count}x{rows.dim} {rule}\n"
        return text
