"""Leaves the dense layers to PyTorch: the ranks share only a job for tables."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any


from paramo._core import resumed_step
from paramo.cluster import Cluster
from paramo.internal import Link
from paramo.rules import BSP
from paramo.torch import ddp
from paramo.torch.data.ledger import Ledger
from paramo.torch.data.receipts import recorded_steps
from paramo.torch.data.stored import RECORD
from paramo.torch.external import table_types
from paramo.torch.external.backward_wait import BackwardWait
from paramo.torch.external.dense_values import DenseValues
from paramo.torch.external.fsdp_waits import timing_fsdp
from paramo.torch.external.gradients import Clipping
from paramo.torch.external.layout import Layout, Role
from paramo.torch.external.pace import LockstepPace
from paramo.torch.external.peer_waits import PeerWaits
from paramo.torch.external.ranks import Ranks
from paramo.torch.external.schedule import OwnSchedule
from paramo.torch.external.snapshots import Snapshots
from paramo.torch.external.stopped_state import StoppedState
from paramo.torch.external.team import RankTeam
from paramo.torch.external.update import Update
from paramo.torch.messages import invalid, warn
from paramo.torch.model import runs
from paramo.torch.model.bound import BoundModel
from paramo.torch.names import table_name
from paramo.torch.registry import registry
from paramo.torch.run import launch
from paramo.torch.run.facts import Saved, Survey
from paramo.torch.run.placement import Placement
from paramo.torch.run.plan import Source, StartPlan
from paramo.torch.run.save_facts import (
    LeftOut,
    Obstacle,
    Outcome,
    Purpose,
    SaveFacts,
)
from paramo.torch.run.save_plan import SavePlan
from paramo.torch.run.state import RunState
from paramo.torch.run.step import PROCEED, Step, Verdict
from paramo.torch.run.step_match import StepMatch
from paramo.torch.run.table_role import RunRole
from paramo.torch.step.pending import PendingStep
from paramo.torch.step.pipeline import Push

# `close` stores dense layers of at most this size without being asked to.
CLOSE_BYTES_MAX = 1 << 30


@dataclass(frozen=True)
class Options:
    """Holds those of `ExternalOptimizer`."""

    mesh: Any
    workers: int | None
    keep_tables: bool
    lease: float | None
    timeout: float


class External(Placement):
    """Creates a new job for each start, which all ranks join."""

    def __init__(self, state: RunState, options: Options) -> None:
        super().__init__(state)
        assert state.model is not None
        self._model = state.model
        self._options = options
        ranks = Ranks(state.cluster, options.timeout)
        role = Role.of(state.model.module, options.mesh, ranks.rank)
        found = ranks.gather((role, launch.mark(), state.name, state.label))
        roles, marks, *others = zip(*found, strict=True)
        for argument, given in zip(("name", "run"), others, strict=True):
            if len(set(given)) > 1:
                raise invalid(
                    f"the ranks have different values of {argument}=: "
                    + ", ".join(map(repr, list(dict.fromkeys(given))[:4])),
                    "pass the same one on all ranks",
                )
        layout = Layout(roles, ranks.rank)
        self._team = RankTeam(state.cluster, ranks, layout, list(marks))
        if options.workers not in (None, self._team.size):
            raise invalid(
                f"workers is {options.workers}, but the {ranks.size} rank(s) "
                f"divide the data into {self._team.size} part(s)",
                "leave out workers=",
            )
        state.model.foreign = layout.foreign_names()
        table_types.follow_fsdp(state.model.module)
        self._dense = DenseValues(state.model, self._team)
        self._stopped = StoppedState(state, state.model, self._team)
        self.match = StepMatch(state, options.keep_tables)
        # The program may catch `RunStopped` to save a checkpoint of its own.
        state.stop.is_voted = state.stop.stays_open = True
        self.update = Update(state, state.model, self._team)
        self._job = table_name(f"{state.name}-job")
        self._has_dense = False  # of the tables' step, from the cluster
        self._restarts = False  # only the leader's plan says so
        self._needs_checkpoint = True  # until the first step
        self._schedule: OwnSchedule | None = None  # until the next step

    @property
    def team(self) -> RankTeam:
        return self._team

    @property
    def role(self) -> RunRole:
        role = self._state.pipeline.tables.role
        assert isinstance(role, RunRole)
        return role

    def needs_job(self) -> bool:
        return True

    def join(self, cleanup: contextlib.ExitStack) -> None:
        team = self._team
        shared = registry(self._state.cluster)
        if Link(self._state.cluster).member is not None:
            raise invalid(
                'dense="external" needs a connection without another job',
                "close the other optimizer, or pass a cluster of its own",
            )
        team.ranks.open_groups(team.layout.groups())
        shared.team = team
        cleanup.callback(setattr, shared, "team", None)
        team.ranks.run_on(team.layout.leader, self._delete_job)

    def make_pace(self, model: BoundModel) -> LockstepPace:
        self._pace = LockstepPace(self._state, model, self._team)
        return self._pace

    def survey(self) -> Survey:
        model = self._model
        layout = self._team.layout
        self.reload()
        for rows in model.parts.tables.values():
            holders = layout.holders[rows.spec.declared]
            if self._is_started_by_other_stage(holders):
                rows.resume()
        is_stored = not model.entries.keys().isdisjoint(model.parts.tables)
        is_stored |= self._team.is_leader and bool(model.stored)
        # An adaptation moves the dense layers of another placement to records.
        self._has_dense = bool(
            model.stored and model.stored.dense != "external"
        )
        return Survey(is_stored, resets_untrained=True)

    def is_trained(self) -> bool:
        return bool(self._stored_steps())

    def has_dense_layers(self) -> bool:
        is_saved = self._model.store.run().get("step") == self._stored_steps()
        return is_saved and super().has_dense_layers()

    def reset(self, plan: StartPlan) -> None:
        if self._team.is_leader:
            self._model.reset(list(self._model.entries), with_state=True)

    def reload(self) -> None:
        self._model.reload()

    def find_saved(self, plan: StartPlan) -> None:
        """Leaves it to `begin`, because only the new job shows the step."""

    def load(self, plan: StartPlan) -> None:
        state = self._state
        run = {}
        state.progress.steps = self._stored_steps()
        state.pipeline.tables.bind()
        self._pace.keeper.receipts.set_steps(state.progress.steps)
        if self._has_dense and plan.keeps:
            run = {"step": state.progress.steps, "phase": None}
        self._model.record(run=run)

    def begin(self, cleanup: contextlib.ExitStack) -> None:
        state = self._state
        team = self._team
        options = self._options
        tables = state.pipeline.tables
        ranks = team.ranks
        tables.keep_rows()
        self.reload()
        self._model.resume_tables()
        tables.bind()
        for stage in team.layout.stages[team.layout.pushing_stages :]:
            ranks.run_on(stage[0], self._model.record)
        self._model.store.pin()
        job = state.cluster.job(
            self._job,
            sync=BSP(),
            workers=ranks.size,
            timeout=options.timeout,
            lease=options.lease,
        )
        cleanup.enter_context(job)
        self._pace.keeper.meet(team)
        self._time_waits(cleanup)
        if not any(x.requires_grad for x in self._model.parts.names):
            cleanup.enter_context(ddp.with_stand_in(self._model.module))
        registry(state.cluster).pushes = self._pace.pushes
        found = ranks.run_on(team.layout.leader, self._read_progress)
        progress = state.progress
        progress.steps, progress.epoch, self._has_dense, token = found[:-1]
        self._restarts = found[-1]
        self.role.starts.join(token)
        team.keeps_rows = options.keep_tables and state.progress.steps > 0
        saved = self._stopped.find() if self._has_dense else Saved(False, False)
        plan = state.decision.learn(saved=saved, keeps_tables=team.keeps_rows)
        if plan.weights.dense is Source.CLUSTER:
            state.decision.learn(missing=self._dense.load())
        if plan.moments.dense is Source.CLUSTER:
            self._stopped.load()
            self._needs_checkpoint = not self._stopped.has_all_moments()
        if progress.steps and not self._has_dense and self._needs_dense():
            self.match.await_load(
                f"the tables of {state.name!r} resume at step {progress.steps}"
                ", but the cluster has no dense layers of that step"
            )
        team.settle = self.settle
        team.snapshots = self.snapshots = Snapshots(
            state, self._model, team, token, options.timeout
        )
        self.clipping = Clipping(team, tables.groups())
        cleanup.callback(self.clipping.close)
        self.update.dense.refuse_own_steps(
            "would leave out the tables", cleanup
        )

    def _needs_dense(self) -> bool:
        """Returns whether some rank trains dense layers that may be of another
        step than the tables. All ranks call it."""
        state = self._state
        plan = state.decision.plan
        trains = any(x.requires_grad for x in self._model.parts.names)
        is_own = state.pipeline.tables.left_at == state.progress.steps
        # Only the rank that began knows that the tables took an early load.
        is_early = plan.weights.tables in (Source.EARLY, Source.PARTLY)
        counts = self._team.ranks.reduce([trains and not is_own, is_early])
        return bool(counts[0] and not counts[1])

    def _time_waits(self, cleanup: contextlib.ExitStack) -> None:
        timing = self._state.timing
        ranks = self._team.ranks
        timing.rank = lambda: ranks.rank
        # The stages of a pipeline make different numbers of calls.
        if len(self._team.layout.stages) > 1:
            timing.collectives = lambda: 0
        self._waits = PeerWaits(timing)
        dense = self._model.parts.names if ranks.size > 1 else ()
        self._backward_wait = BackwardWait(dense, self._waits)
        cleanup.callback(self._backward_wait.close)
        if ranks.size > 1:
            cleanup.enter_context(timing_fsdp(self._model.module, self._waits))

    def before_step(self) -> None:
        self.match.check()
        if self._needs_checkpoint:
            self._check_moments()
            self._needs_checkpoint = False
        self.snapshots.keep_promises()
        if self._schedule and self._schedule.settle():
            self._state.decision.learn(continues_schedule=True)
        self._schedule = None

    def reduce(self, step: Step) -> tuple[Push | None, Verdict]:
        self._backward_wait.end()
        self._stopped.before_step()
        push, verdict = self.update.reduce(step)
        self._waits.collect()  # the step's checks have waited for the device
        if push and self._pace.relay and not self._team.is_reader:
            self._pace.relay.share()  # the batches that the step reads ahead
        return push, verdict

    def review(self, pending: PendingStep) -> Verdict:
        """Leaves a rejection to `apply`, where all ranks learn of it."""
        if self._pace.relay and self._team.is_reader:
            self._pace.relay.share()
        self.update.rejection = pending.rejection
        return PROCEED

    def apply(self, step: Step) -> None:
        self.update.apply()

    def describe(self, facts: SaveFacts) -> SaveFacts:
        return facts._replace(
            is_leader=self._team.is_leader,
            has_peers=self._team.ranks.size > 1,
            changes=self._state.last_step.describe(),
        )

    def flush(self, is_stopping: bool) -> None:
        self.match.check()

    def inspect(self, facts: SaveFacts) -> SaveFacts:
        if not facts.is_open and facts.purpose is Purpose.CHECKPOINT:
            raise invalid(
                "the optimizer is closed, so it cannot save",
                "load or change the weights before close(), which saves them",
            )
        self.match.check()
        ranks = self._team.ranks
        if not ranks.are_connected:
            return facts._replace(obstacle=Obstacle.NO_GROUP)
        self.settle()
        if facts.purpose is Purpose.PUBLISH:  # all ranks refuse, or none
            own_names = facts.left_out.names
            names = (x for own in ranks.gather(own_names) for x in own)
            return facts._replace(left_out=LeftOut((*dict.fromkeys(names),)))
        if facts.purpose is not Purpose.CLOSE:
            return facts
        self.snapshots.keep_promises()
        if not facts.has_stepped:  # another stage may have loaded weights
            if not ranks.reduce([self._has_loaded_weights()])[0]:
                return facts._replace(has_loaded=False)
        is_large = self._dense.size() > CLOSE_BYTES_MAX
        return facts._replace(obstacle=Obstacle.TOO_LARGE if is_large else None)

    def elect(
        self, plan: SavePlan, write: Callable[[], None]
    ) -> Outcome | None:
        """Stores the dense layers itself, because that needs all ranks."""
        is_stopping = plan.facts.purpose is Purpose.STOP
        if not (is_stopping or self._state.stop.has_saved):
            self._stopped.discard()
        outcome = self._dense.save(self._state.progress.steps, plan.priority)
        if plan.stores and outcome is None:
            self._state.last_step.note_saved(plan.facts.changes.kind)
        if is_stopping:
            self._stopped.save()
        super().elect(plan, write)
        return outcome

    def save(self) -> None:
        pass

    def stops_at_forward(self) -> bool:
        """Returns False in a pipeline, where a later stage would wait for the
        stopped one."""
        has_more = self._stopped.has_other_optimizer() or bool(
            self._state.extras.keys() - {"scheduler", "scaler"}
        )
        return has_more and len(self._team.layout.stages) == 1

    def blocks(self, cluster: Cluster) -> bool:
        return self._team.ranks.size == 1 or cluster is self._state.cluster

    def settle(self) -> None:
        """Waits until all shards have applied the steps so far."""
        Link(self._state.cluster).settle()
        self._pace.keeper.settle()

    def note_checkpoint(self, schedule: OwnSchedule | None) -> None:
        """Notes that the program has loaded an optimizer's state."""
        self._needs_checkpoint = False
        self._schedule = schedule

    def move_to(self, steps: int, epoch: int, ledger: Ledger) -> None:
        """Gives the model the position of a checkpoint. All ranks call it."""

        def write() -> None:
            position = {RECORD: ledger.encode().encode()}
            self._model.store.write(position, run={"step": None})
            self._pace.keeper.receipts.set_steps(steps)

        self.settle()
        self._team.ranks.barrier()
        self._team.ranks.run_on(self._team.layout.leader, write)
        self._team.writes += 1
        self._pace.cursor.clear()
        self._state.progress.steps = steps
        self._state.progress.epoch = epoch

    def _has_loaded_weights(self) -> bool:
        weights = self._state.decision.plan.weights
        source = weights.tables if self._model.parts.tables else weights.dense
        return source not in (Source.SCRIPT, Source.CLUSTER)

    def _is_started_by_other_stage(self, holders: tuple[int, ...]) -> bool:
        layout = self._team.layout
        earlier = layout.stages[: layout.stages.index(layout.stage)]
        return any(stage[0] in holders for stage in earlier)

    def _delete_job(self) -> None:
        """Deletes the last attempt's job, once the leases of its dead ranks
        have expired."""
        Link(self._state.cluster).await_leases(self._job, self._options.lease)
        runs.delete_job(self._model.store)

    def _stored_steps(self) -> int:
        recorded = recorded_steps(self._state.cluster, self._model.name)[0]
        return resumed_step(self._model.store.run().get("step", 0), 0, recorded)

    def _read_progress(self) -> tuple[int, int, bool, str, bool]:
        """Reads the progress in the new job, which follows all earlier
        rounds."""
        steps = self._stored_steps()
        epoch = self._pace.keeper.read().epoch
        has_dense = self._model.store.run().get("step") == steps
        self.role.starts.list_start()
        restarts = self._state.decision.plan.restarts
        return steps, epoch, has_dense, self.role.starts.start, restarts

    def _check_moments(self) -> None:
        """A restart must continue the dense layers' moments. Another run may
        start them anew."""
        state = self._state
        if not (steps := state.progress.steps):
            return
        hint = (
            "Load a checkpoint of the model and the optimizer after distribute"
        )
        if not self._stopped.has_all_moments():
            moments = "the moments of the program's other optimizers"
            hint += ", or pass those optimizers in state="
        elif self._stopped.needs_moments():
            moments = "the dense layers' moments"
        else:
            return
        problem = f"{state.name!r} resumes at step {steps}, but {moments} "
        if self._restarts and not self._options.keep_tables:
            raise invalid(
                f"{problem}would start anew",
                f"{hint}. To go on without the moments, pass keep_tables=True",
            )
        warn(f"{problem}start anew. {hint}")
