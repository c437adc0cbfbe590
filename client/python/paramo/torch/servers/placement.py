"""Keeps the dense layers on the servers: each step pushes and pulls them."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Any

import torch
from torch import Tensor, nn

from paramo.cluster import Cluster
from paramo.internal import Link, Membership
from paramo.job import Job
from paramo.rules import Rule, Sync
from paramo.torch.messages import invalid, warn
from paramo.torch.model.bound import BoundModel
from paramo.torch.model.store import Phase
from paramo.torch.model.writer import Superseded
from paramo.torch.names import table_name
from paramo.torch.registry import registry
from paramo.torch.run import preemption
from paramo.torch.run.facts import Saved, Survey
from paramo.torch.run.placement import Placement, weighted_mean
from paramo.torch.run.plan import StartPlan
from paramo.torch.run.save_facts import (
    Change,
    Obstacle,
    Outcome,
    Purpose,
    SaveFacts,
)
from paramo.torch.run.save_plan import MID_RUN_REQUESTS, SavePlan
from paramo.torch.run.start_table import Action
from paramo.torch.run.state import RunState
from paramo.torch.run.step import PROCEED, Step, Verdict
from paramo.torch.run.stop_request import RunStopped
from paramo.torch.servers.change_upload import ChangeUpload
from paramo.torch.servers.dense_set import DenseSet
from paramo.torch.servers.mark_match import MarkMatch
from paramo.torch.servers.meeting import Meeting
from paramo.torch.servers.pace import JobPace
from paramo.torch.servers.publishing import StepClaim
from paramo.torch.servers.residuals import Residuals
from paramo.torch.servers.saves import Saves
from paramo.torch.servers.startup import Startup
from paramo.torch.servers.step_checks import StepChecks
from paramo.torch.step import clipping
from paramo.torch.step.pipeline import Push
from paramo.torch.table.checkpoints.model_load import ModelLoad
from paramo.torch.team import JobTeam, await_process_group
from paramo.torch.tensor import second_order, transfer
from paramo.torch.tensor.virtual import Virtual


class OnServers(Placement):
    """Takes the arguments of `DistributedOptimizer`."""

    def __init__(
        self,
        state: RunState,
        sync: Sync | None,
        workers: int,
        timeout: float,
        options: dict[str, Any],
    ) -> None:
        super().__init__(state)
        self._job_options = sync, workers, timeout
        self._job: Job | None = None  # that `sync` has joined
        dense = self.dense = state.pipeline.dense = DenseSet(state, options)
        self._startup = Startup(state, dense)
        self._saves = Saves(state, dense.naming.is_first)
        self._checks = StepChecks(state, dense)
        self._changes = ChangeUpload(state, dense)
        state.last_step.bases = self._all_bases
        self._residuals = state.model and Residuals(state.model, dense)
        self._claim = state.model and StepClaim(state.model)
        self._pace: JobPace | None = None
        self._is_in_flight = False  # the last step was sent, but not counted
        self._meeting = Meeting(state.cluster, timeout)
        self._shared = registry(state.cluster)
        self._averaged_workers = 0  # in the last `average_gradients`

    def join(self, cleanup: contextlib.ExitStack) -> None:
        """Joins the job of `sync`, which the connection's optimizers share."""
        cluster = self._state.cluster
        (sync, workers, timeout) = self._job_options
        member = Link(cluster).member
        users = registry(cluster).job_users
        cleanup.callback(self.dense.close)
        if registry(cluster).team:
            raise invalid(
                'a run with dense="allreduce" is open on this connection',
                "close its optimizer first, or pass cluster=paramo.connect()",
            )
        if member:
            member.await_leases()
            member.await_live_peer()
        if sync is None:
            if workers != 1 and not Link(cluster).shared:
                raise invalid(
                    f"workers is {workers}, but there is no sync=",
                    "add sync=paramo.BSP(), or omit workers=",
                )
            return
        job = member.job if member else None
        if job is None or job not in users or not self.fits_job(job):
            name = table_name(f"{self._state.name}-job")
            if self._state.label:
                await_process_group(cluster, name, workers)
            job = cluster.job(name, sync=sync, workers=workers, timeout=timeout)
            job.__enter__()
        users[job] = users.get(job, 0) + 1
        self._job = job
        cleanup.push(functools.partial(self._shared.leave_job, job))
        Membership(job).await_live_peer()
        Membership(job).join()

    def needs_job(self) -> bool:
        return self._job_options[0] is not None

    def fits_job(self, job: Job) -> bool:
        (sync, workers, _) = self._job_options
        return bool(job.sync == sync and Membership(job).workers == workers)

    def make_pace(self, model: BoundModel) -> JobPace:
        def all_saves() -> list[Saves]:
            places = (x.placement for x in registry(model.cluster).savers)
            return [x._saves for x in places if isinstance(x, OnServers)]

        saves = self._saves, all_saves
        self._pace = JobPace(self._state, model, *saves, self._meeting)
        return self._pace

    def survey(self) -> Survey:
        """Only the job tells whether such a run is unfinished."""
        if self.team.is_rejoining:
            self._meeting.excuse()
        model = self._state.model
        cluster = self._state.cluster
        self.dense.naming.load()
        is_stored = bool(model and model.stored)
        phase = model and self.dense.naming.is_first and model.store.phase()
        name = member.job.name if (member := Link(cluster).member) else ""
        # Rows in files cannot wait in this process for its first step.
        has_files = self._has_files()
        return Survey(
            is_stored,
            phase if phase is Phase.RESET else None,
            self.team.is_rejoining,
            "stop all workers, wait until their leases have expired, and call "
            f"cluster.delete_job({name!r})",
            resets_untrained=self._job is not None or has_files,
            is_unrecorded=not is_stored and self.dense.was_trained(),
        )

    def is_trained(self) -> bool:
        return not self._startup.is_untrained()

    def reset(self, plan: StartPlan) -> None:
        self.dense.drop(everything=bool(plan.facts.survey.phase))

    def server_rules(self) -> Mapping[Tensor, Rule]:
        return self.dense.rules()

    def before_new_rules(self, plan: StartPlan) -> None:
        self._startup.hold_moments()

    def reload(self) -> None:
        self.dense.naming.load()

    def find_saved(self, plan: StartPlan) -> Saved | None:
        if plan.action is Action.GIVE_WAY:  # only a lone worker uploads
            is_shared = Link(self._state.cluster).shared is not None
            return Saved(is_shared, False)
        if not plan.keeps:
            return None
        # Dense layers that have never trained take the script's moments.
        early = plan.facts.early
        has_moments = not early.has_moments or self.dense.was_trained()
        has_rate = not plan.renews and self._saves.has_schedule()
        return Saved(has_moments=has_moments, has_rate=has_rate)

    def load(self, plan: StartPlan) -> None:
        dense = self.dense
        startup = self._startup
        startup.load_values(plan)
        is_created = self._state.label and dense.is_recorded()
        # After an interrupted import, the manifest lets the next start discard
        # these dense layers, which may be those of another checkpoint.
        is_early = self._job or self._has_files()
        if is_early and plan.action is not Action.REJOIN and not is_created:
            self.team.once(dense.create)
            self.reload()
        startup.open()
        self._saves.recover(plan)
        if self._job:
            if self._state.model and self.team.size > 1 and not plan.keeps:
                startup.share_early_state()
            Membership(self._job).meet("begin", self.team.is_leader)
            self.share([p for p in dense.parameters() if not p.requires_grad])
        startup.load_weights()
        self._saves.start(plan, is_held=startup.holds_own)

    def renew(self) -> None:
        self._startup.return_moments()
        self._startup.store_position()
        self._saves.renew()

    def begin(self, cleanup: contextlib.ExitStack) -> None:
        state = self._state
        self.check_reads()
        self._changes.begin()
        if state.model:
            self._match = MarkMatch(
                state.pipeline.tables, self.dense.write_check
            )
            state.model.store.pin()
            registry(state.cluster).models.add(state.model)
            cleanup.callback(registry(state.cluster).models.remove, state.model)

    def before_step(self) -> None:
        self._startup.settle()

    def reduce(self, step: Step) -> tuple[Push, Verdict]:
        """Only prepares the push, because the servers average the gradients."""
        pipeline = self._state.pipeline
        startup = self._startup
        tables = pipeline.tables
        is_first = not pipeline.steps.count
        startup.before_step()
        tables.bind()
        is_valid = self.dense.upload_changes(pipeline.start_downloads)
        if self._shared.lone_assigners:
            pipeline.forget_downloads()  # weight decay needs the new weights
            is_valid &= self._step_after_peers()
        self._changes.after_upload_of_step()
        self.dense.write_check.check_step()
        self._checks.before_step(tables, is_first)
        if is_first and self._residuals:
            self._residuals.take(discard=startup.has_loaded_moments)
        tables.before_prediction = None
        tables.role.awaits_load = False
        self._saves.before_step()
        examples = 1 if step.examples is None else step.examples
        receipts = () if self._shared.pushes else self._saves.receipts()
        return Push(examples, is_valid, receipts=receipts), PROCEED

    def skip(self) -> None:
        self._is_in_flight = True

    def count(self) -> None:
        super().count()
        self._is_in_flight = False
        if self._state.model:
            self._state.model.has_stepped = True
        self._saves.after_step()
        self._changes.after_step()
        if self._pace:
            self._pace.after_step()

    def describe(self, facts: SaveFacts) -> SaveFacts:
        model = self._state.model
        if facts.is_connected and facts.purpose is not Purpose.OUTAGE:
            self._state.pipeline.steps.drain()
        return facts._replace(
            has_trained=facts.has_stepped or bool(model and model.has_stepped),
            has_peers=self.team.rank is not None,
            changes=self._changes.describe(),
        )

    def inspect(self, facts: SaveFacts) -> SaveFacts:
        if not self._has_own_tables():
            return facts._replace(obstacle=Obstacle.REPLACED)
        if (
            facts.purpose is Purpose.CLOSE
            and facts.changes.kind <= Change.USUAL
        ):
            return facts._replace(outcome=self._changes.find_later_steps())
        return facts

    def upload(self, plan: SavePlan) -> Outcome | None:
        facts = plan.facts
        is_last = facts.purpose not in MID_RUN_REQUESTS
        if is_last and facts.changes.kind is Change.USUAL:
            self._changes.store_usual()
        elif is_last and self.dense.remotes:
            return self._changes.store_at_close(self._save_whole)
        elif not is_last:
            self._startup.settle()
            self._state.pipeline.tables.bind()
            self._changes.upload()
        return None

    def elect(
        self, plan: SavePlan, write: Callable[[], None]
    ) -> Outcome | None:
        assert self._claim and self._residuals
        purpose = plan.facts.purpose
        if not plan.facts.changes.differ:
            self.dense.report_upload()
        if purpose is Purpose.PUBLISH:
            is_chosen = self._claim.take(self._state.progress.steps)
        else:
            is_chosen = self._saves.is_chosen()
        if is_chosen:
            write()
        if purpose in (Purpose.CLOSE, Purpose.ERROR, Purpose.EXIT):
            self._residuals.store()
        return None

    def save(self) -> None:
        """Saves what belongs to the dense parameters on the servers."""
        last_step = self._state.last_step
        with contextlib.suppress(Superseded):
            check = self._changes.check_of_save()
            last_step.note_saved_buffers()
            self._saves.save(check, last_step.lost)
        self.dense.report_upload()  # a cast hides that a load is complete

    def save_last_step(self) -> None:
        with (
            contextlib.suppress(Superseded),
            self._state.last_step.earlier_buffers() as unknown,
        ):
            self._saves.save(self._changes.check_of_save(), unknown)

    def blocks(self, cluster: Cluster) -> bool:
        is_alone = self._job is not None and self.team.size == 1
        return is_alone and cluster is not self._state.cluster

    def mean(self, values: Tensor, weight: float) -> Tensor:
        member = Link(self._state.cluster).shared
        if not (member and member.is_bsp):
            return super().mean(values, weight)
        with self._state.timing.waiting():
            parts = self._meeting.gather((values, weight))
        return weighted_mean(parts, values)

    def check_reads(self) -> None:
        tables = self._state.pipeline.tables
        tables.before_prediction = self._checks.before_prediction

    def note_load(self, tensors: Collection[Tensor]) -> None:
        self._changes.before_load(tensors)

    def join_load(self, load: ModelLoad) -> None:
        self.dense.was_loaded = True
        load.uploads.append(self.follow_load)

    def before_load(self) -> None:
        self._state.pipeline.steps.drain()
        self._startup.settle()
        self._startup.has_loaded_moments = True

    def flush(self, is_stopping: bool) -> None:
        if is_stopping and self._pace:
            self._pace.resume()
        elif not (is_stopping or self._state.cluster.closed):
            self.follow_load()

    @contextlib.contextmanager
    def after_error(self, error: BaseException) -> Iterator[None]:
        """Goes back to the buffers of the last step, except after the save for
        a stop, or if an interrupt has ended the wait for a step that the
        servers still apply."""
        is_interrupted = self._is_in_flight and not isinstance(error, Exception)
        has_saved = preemption.has_saved() or isinstance(error, RunStopped)
        with contextlib.ExitStack() as stack:
            if not (is_interrupted or has_saved):
                stack.enter_context(self._state.last_step.earlier_buffers())
            yield

    def follow_load(self) -> None:
        """Uploads the dense parameters that belong to newly loaded rows."""
        tables = self._state.pipeline.tables.groups()
        if any(rows.was_loaded for rows in tables):
            self._startup.settle()
        if sum(rows.take_load() for rows in tables):
            with self._state.last_step.storable():
                if self.dense.upload_changes():
                    self._changes.after_load_of_tables()
                    if self._saves.is_chosen():
                        self.save()

    def average_gradients(self, examples: int) -> None:
        dense = self.dense.parameters()
        pipeline = self._state.pipeline
        rows = pipeline.share()
        held = {p: p.grad.to_dense() for p in dense if p.grad is not None}
        hosts = transfer.download_all([x.detach() for x in held.values()])
        held = dict(zip(held, hosts, strict=True))
        own = examples, [held.get(p) for p in dense], rows
        # A worker without a batch sends None.
        ranks = list(filter(None, self.team.gather(own)))
        self._shared.lone_assigners = 0
        self._averaged_workers = len(ranks)
        if self._pace:
            self._pace.averages = True
        counts = [rank[0] for rank in ranks]
        means = {}
        for index, parameter in enumerate(dense):
            if terms := [
                grads[index] * (count / sum(counts))
                for count, grads, _ in ranks
                if grads[index] is not None
            ]:
                means[parameter] = torch.stack(terms).sum(0)
        placed = transfer.upload_like(list(means.values()), list(means))
        for parameter, mean in zip(means, placed, strict=True):
            if (grad := parameter.grad) is not None and grad.requires_grad:
                is_own = len(ranks) == 1 and not grad.is_sparse
                mean = grad if is_own else second_order.guard_mean(mean, grad)
            parameter.grad = mean
        pipeline.set_mean([rank[2] for rank in ranks], counts)
        self._checks.averaged = True

    def clip(self, max_norm: float, order: float, examples: int) -> float:
        tables = self._state.pipeline.tables.gradients().values()
        dense = clipping.dense_gradients(self._state.optimizer)
        norm = clipping.own_norm(tables, dense, order)
        member = Link(self._state.cluster).shared
        if member and member.is_bsp and not self._checks.averaged:
            workers = self._meeting.gather((norm, examples))
            self._shared.lone_assigners = 0
            norm = clipping.norm_of_mean(workers, order)
        clipping.scale(tables, dense, max_norm, norm)
        self._checks.clipped = True
        return norm

    def broadcast(self, source: nn.Module | Iterable[Tensor]) -> None:
        if isinstance(source, nn.Module):
            self._checks.buffers_checked = True
            self._saves.statistics.check()
            source = untrained(source)
        if tensors := [x.data for x in source if not isinstance(x, Virtual)]:
            ranks = self.team.gather((self.team.is_leader, tensors))
            for index, value in enumerate(max(ranks, key=lambda x: x[0])[1]):
                tensors[index].copy_(value)

    def share(self, tensors: list[Tensor]) -> None:
        """Gives all workers the same initial values of untrained tensors."""
        are_tables = all(isinstance(x, Virtual) for x in tensors)
        if not self.team.is_rejoining:
            self.broadcast(tensors)
        elif not (self._state.model or are_tables):
            warn(
                "without model=, a worker that rejoins a job keeps its own "
                "frozen parameters; pass model= or use a fixed seed"
            )

    def _has_files(self) -> bool:
        tables = self._state.pipeline.tables.groups()
        return any(rows.local.files for rows in tables)

    def _step_after_peers(self) -> bool:
        """Prepares a step that follows a change which the peers have not made.

        Returns False if a peer has already pushed the same mean gradient.
        """
        assigners = self._shared.lone_assigners
        self._shared.lone_assigners = 0
        checks = self._checks
        team = self.team
        if isinstance(team, JobTeam) and (checks.averaged or checks.clipped):
            team.post_step()
        return not (checks.averaged and self._averaged_workers > assigners)

    def _all_bases(self) -> dict[Tensor, Tensor]:
        bases = self.dense.bases()
        for run in self._state.model_runs() if self._state.model else ():
            bases |= run.placement.dense.bases()
        return bases

    def _save_whole(self) -> None:
        if model := self._state.model:
            parts = model.parts
            has_peers = self.team.size > 1
            model.values.forget_saved(
                parts.tensors if has_peers else parts.buffers
            )
            self.save()

    def _has_own_tables(self) -> bool:
        """Returns False once the model was renamed, restored or deleted."""
        groups = self._state.pipeline.tables.groups()
        tables = filter(None, (x.table for x in groups))
        own = [x.info for x in self.dense.remotes.values()]
        own += [table._core.info for table in tables]
        ids = {x["name"]: x["id"] for x in self._state.cluster.tables()}
        return all(ids.get(info["name"]) == info["id"] for info in own)


def untrained(module: nn.Module) -> list[Tensor]:
    frozen = (p for p in module.parameters() if not p.requires_grad)
    return [*module.buffers(), *frozen]
