"""Runs one worker's part in training a model, from its start to its end."""

from __future__ import annotations

import contextlib
import functools
import sys
from collections.abc import Callable, Iterator
from typing import Any, Generic, TypeVar

import torch
from torch import Tensor
from torch.optim import Optimizer

from paramo.cluster import Cluster
from paramo.errors import FailedPrecondition, ParamoError, PermissionDenied
from paramo.internal import Link
from paramo.job import Job
from paramo.torch import assumptions, open_runs
from paramo.torch.data.position import (
    PLACEMENT,
    POSITION,
    Position,
    without_position,
)
from paramo.torch.messages import invalid, say, warn
from paramo.torch.model.bound import BoundModel
from paramo.torch.model.finite import SaveGuard
from paramo.torch.model.parts import Parts
from paramo.torch.open_runs import Reason
from paramo.torch.registry import registry
from paramo.torch.run import (
    failures,
    given_state,
    preemption,
    process,
    start,
    stopping,
)
from paramo.torch.run.batches import Batches
from paramo.torch.run.decision import Decision
from paramo.torch.run.durability import asks_for_synced
from paramo.torch.run.ending import (
    OUTAGES,
    Ending,
    Release,
    ending_of,
    reason_of,
)
from paramo.torch.run.epochs import EpochSchedule
from paramo.torch.run.interrupts import DeferredInterrupt, protected
from paramo.torch.run.job_listing import JobListing
from paramo.torch.run.last_step import LastStep
from paramo.torch.run.loads import PlainState, load_state
from paramo.torch.run.module_hooks import ModuleHooks
from paramo.torch.run.periodic import PeriodicSaves
from paramo.torch.run.placement import Placement
from paramo.torch.run.recorder import RunRecorder
from paramo.torch.run.save_facts import Purpose
from paramo.torch.run.saver import Saver
from paramo.torch.run.state import Policy, RunState
from paramo.torch.run.step import Step
from paramo.torch.run.stepper import Stepper
from paramo.torch.run.stop_request import RunStopped, StopRequest
from paramo.torch.run.table_role import RunRole
from paramo.torch.run.timing import RunName, Timing
from paramo.torch.step import accelerated, optimizer_state
from paramo.torch.step.pipeline import Pipeline
from paramo.torch.table.checkpoints import planners
from paramo.torch.table.checkpoints.saved_moments import SavedMoments
from paramo.torch.table.role import Role

P = TypeVar("P", bound=Placement)

_AS_IS = contextlib.nullcontext()


class Run(Generic[P]):
    """Starts a run. The constructor returns once this worker may take a step.

    The arguments up to `progress` are those of `RunState`. With a label, a step
    waits for the servers up to `timeout` seconds, and its push goes on after
    that, because some shards may already have applied it.

    Attributes:
        cleanup: runs when the worker leaves.
        recorder, role: None without a model.
        was_replaced: a later start of the same run has ended this one.
    """

    def __init__(
        self,
        place: Callable[[RunState], P],
        policy: Policy,
        cluster: Cluster,
        name: str,
        optimizer: Optimizer,
        model: BoundModel | None,
        extras: dict[str, Any],
        progress: Position,
        existing: str | None,
        checkpoint_steps: int | None,
        label: str | None = None,
        timeout: float = 1800.0,
        abandon: bool = False,
    ) -> None:
        assumptions.check_release()
        if not isinstance(abandon, bool):
            raise invalid(f"abandon is {abandon!r}", "use True or False")
        for other in registry(cluster).runs:
            if model and other.state.model is model:  # it has begun the run
                label = other.state.label
                existing = existing or (label and other._existing)
                abandon |= other.state.decision.plan.facts.abandons
        self._existing: str | None = existing
        self._timeout = timeout
        tables = Parts(model.module).tables if model else {}
        names = {rows: key for key, rows in tables.items()}
        resumed = model.name if model and existing != "reset" else None
        for rows in (x for x in names if x.role.is_detached):
            rows.checks.copies.check()
            if rows.role.model != resumed:  # it may start from these rows
                rows.check_current()
        self.pipeline = Pipeline(cluster, optimizer, names)
        self._moments = SavedMoments(optimizer)
        self._round_trip = accelerated.RoundTrip(self.pipeline.steps)
        self._defers_errors = bool(label) or policy.defers_errors
        self.pipeline.steps.timeout = timeout if self._defers_errors else None
        guard = SaveGuard(model, optimizer, extras)
        timing = Timing(
            cluster,
            model.module if model else None,
            RunName(model.store.name if model else "", label or ""),
        )
        periodic = PeriodicSaves(
            name, checkpoint_steps, progress, model, guard, timing
        )
        facts = start.own_facts(
            name, label, existing, policy, model, optimizer, progress
        )._replace(is_rerun=process.is_rerun(cluster, name), abandons=abandon)
        self.state = RunState(
            policy, cluster, name, optimizer, model, extras, self.pipeline,
            timing, progress, periodic, guard, label,
            JobListing(cluster, name, policy.has_tables),
            StopRequest(), Decision(facts, optimizer, progress),
            EpochSchedule(optimizer, extras),
            LastStep(model, optimizer),
        )  # fmt: skip
        self.recorder = RunRecorder(self.state, model) if model else None
        self.role: RunRole | None = None
        if model and self.recorder:
            self.role = RunRole(self.state, model, self.recorder)
        self.pipeline.tables.take_role(self.role or Role(cluster, name))
        self.cleanup = contextlib.ExitStack()
        self.is_open = True
        self.was_replaced = False
        self._batches: Batches | None = None
        self._is_started = False
        try:
            with model.store.records.reusing() if model else _AS_IS:
                self.placement = place(self.state)
                self._start()
        except BaseException as error:
            if isinstance(error, PermissionDenied):
                error.hint += (
                    "; to predict without training, call paramo.torch.attach"
                )
            self.end(Reason.LEAVE, error)
            self.pipeline.tables.return_roles()
            if isinstance(error, FailedPrecondition):
                if self.recorder and self.recorder.label:  # it may have waited
                    self.recorder.label.check_open()
            raise

    @property
    def batches(self) -> Batches:
        if self._batches is None:
            raise invalid(
                "the data position is saved with a model",
                "pass model=, or call distribute",
            )
        return self._batches

    @property
    def job(self) -> Job | None:
        """Returns the run's job. The first use lists a worker without one."""
        return self.state.listing.job

    @property
    def is_in_loop(self) -> bool:
        """Returns whether a loop over `batches` marks the iterations."""
        state = self.state
        pushes = state.policy.has_tables and registry(state.cluster).pushes
        loops = pushes, self._batches and self._batches.pace
        return any(x and x.is_in_loop for x in loops)

    def check_latest(self) -> None:
        """Raises FailedPrecondition if a later start has taken the model."""
        is_ended = not (self.is_open or self.state.cluster.closed)
        tables = self.pipeline.tables.names if is_ended else ()
        if self.was_replaced or any(rows.is_replaced() for rows in tables):
            raise FailedPrecondition(
                f"this worker has left run {self.state.name!r}, because the "
                "program has started that run again",
                action="train with PyTorch",
                hint="use the optimizer of the latest start",
            )

    def step(self, step: Step) -> Any:
        """Takes a step, and then saves or stops if that is due.

        Returns the closure's result, or else what the policy says.
        """
        state = self.state
        policy = self.state.policy
        result = None
        if not self.is_open:
            self.check_latest()
        if step.closure and not policy.repeats_closure:
            step, result = _evaluate(step, step.closure)
        for rows in self.pipeline.tables.names:
            if rows.checks.copies.held:
                rows.checks.copies.check()
                rows.checks.copies.clear()
        open_runs.note_training(self, holds=state.model is not None)
        state.timing.use(self.job)
        self.pipeline.steps.catch_up()
        state.last_step.before_step()
        self.placement.before_step()
        if state.decision.is_open:
            state.decision.close()
        if self.recorder:
            self.recorder.before_step(lambda: self.placement.team)
        step = step._replace(counted=state.timing.take_examples(step.examples))
        with self._naming_errors(), DeferredInterrupt():
            outcome = self._stepper.take(step)
        if self._moments.has_copies:
            self._moments.after_step()
        loss = outcome.result if step.loss is None else step.loss
        state.timing.after_step(loss, step.counted)
        if state.model:
            state.model.losses.add(state.name, loss)
        if outcome.warning:
            warn(outcome.warning)
        if not self.pipeline.steps.is_late:
            try:
                state.periodic.after_step()
            except ParamoError as error:
                self._stepper.defer(error)
        stopping.after_step(self)
        if policy.repeats_closure:
            return outcome.result
        returns_ack = policy.returns_ack and not step.closure
        return outcome.ack if returns_ack else result

    def report_metrics(self, metrics: Any) -> None:
        if not (self.is_open and (job := self.job)):
            raise invalid(
                "the optimizer is closed, so its run's history has ended",
                "call report_metrics inside the `with` block",
            )
        self.state.timing.use(job)
        job.report_metrics(metrics)

    def end(self, reason: Reason, error: BaseException | None = None) -> None:
        """Saves and releases what run/ending.py lists for the reason.

        Args:
            error: the exception that ends the run, which then stays unfinished.
        """
        if not self.is_open:
            return
        if isinstance(error, KeyboardInterrupt) or preemption.is_exiting():
            Link(self.state.cluster).await_coordinator(0)
        if reason is Reason.DISCONNECT:  # the program may have failed
            error = self._error_at_disconnect()
        ending = ending_of(reason, error)
        if ending.finishes:
            self._check_last_step()
        try:
            if ending.finishes and stopping.was_cut_short(self):
                error = RunStopped()
                ending = ending_of(Reason.ERROR, error)
            if ending.finishes and self.recorder:
                self.recorder.before_finish(self.batches)
                if not self.state.cluster.closed:
                    self.batches.note_close()
            if ending.goes_back:
                self._save_alone(ending, error)
            elif ending.purpose is not Purpose.LEAVE:
                self._save_together(ending)
            if ending.finishes:
                self._finish()
        except BaseException as failed:
            error = failed
            raise
        finally:
            if ending.release is Release.EVERYTHING:
                with failures.leaving(self.state, error):
                    self._release(ending, error)
            elif ending.release is Release.PROCESS:
                self._disconnect(ending)

    def report_abandoned(self) -> None:
        """Follows the DISCONNECT of all runs, whose saves need their job."""
        error = process.fatal_error() or sys.exc_info()[1]
        failures.report_abandoned(self.state, error)

    def defer_hook_error(self, error: Exception) -> bool:
        """Leaves an error after a whole step to the next call, if it may."""
        if self._defers_errors:
            self.pipeline.steps.defer(error)
        return self._defers_errors

    def state_dict(self) -> dict[str, Any]:
        self.check_latest()
        policy = self.state.policy
        progress = self.state.progress
        if policy.has_tables:
            saved = optimizer_state.save(self.pipeline)
            self._round_trip.after_save(saved)
        else:
            saved = self.state.optimizer.state_dict()
        ledger = self._batches and self._batches.feed.current()
        if ledger and policy.owns_epoch:
            progress.add_to(saved, ledger)
        elif ledger and (ledger.data or self.state.label):
            Position(progress.steps, ledger.epoch).add_to(saved, ledger)
        if own := self.placement.state_dict():
            saved["param_groups"][0][PLACEMENT] = own
        given_state.add_expected_keys(saved)
        given_state.to_one_device(saved)
        planners.wrap()
        self.share_moments(saved)
        return saved

    def load_state_dict(self, saved: dict[str, Any]) -> None:
        given_state.complete(saved, self.state.optimizer.param_groups)
        if not self._round_trip.is_completed_by(without_position(saved)):
            parts = self.state, self.placement, self._batches
            given = PlainState(*parts, saved, self.recorder)
            load_state(self.state.decision, given)
            self.share_moments(saved)

    def share_moments(self, saved: dict[str, Any]) -> None:
        """Takes a state that the optimizer has returned or loaded."""
        pipeline = self.pipeline
        tables = () if pipeline.dense else pipeline.tables.groups()
        if any(rows.table and rows.table.slots for rows in tables):
            self._moments.note_state(saved)

    def _start(self) -> None:
        state = self.state
        placement = self.placement
        cleanup = self.cleanup
        shared = registry(state.cluster)
        feed = None
        recorder = self.recorder
        if state.model:  # refuses a state that no save could store
            state.model.parts.extra.save()
        if state.policy.has_tables:
            shared.job_sharing.admit(self, placement.needs_job())
        process.hand_over_job(state.cluster, placement.fits_job, cleanup)
        if asks_for_synced(state):
            cleanup.enter_context(Link(state.cluster).syncing())
        if recorder:
            recorder.admit()
        if state.policy.has_tables:
            self.pipeline.open(state.name)
            cleanup.callback(self.pipeline.close, state.name)
        cleanup.callback(state.timing.close)
        placement.join(cleanup)
        state.timing.note_start()
        Link(state.cluster).note_barrier()
        if recorder:
            recorder.after_join()
        if state.model:
            pace = placement.make_pace(state.model)
            pace.between_steps = functools.partial(stopping.between_steps, self)
            self._batches = Batches(state, pace, self, self._timeout)
            feed = self._batches.feed
        label = recorder.label if recorder else None
        self.saver = Saver(state, placement, feed, label)
        with self._naming_errors():
            startup = placement.startup or placement
            placement.team.start(lambda: start.begin(state, startup, recorder))
            placement.begin(cleanup)
        cleanup.callback(state.stop.remove_hooks)
        if state.model:
            cleanup.callback(state.model.writer.finish)
        if self._batches:
            for key in (POSITION, PLACEMENT):
                state.optimizer.param_groups[0].pop(key, None)
            loaded = state.progress.data and state.progress.ledger().encode()
            self._batches.load(loaded, only_if_absent=True)
            member = Link(state.cluster).member
            if member and state.policy.has_tables:
                member.feed_with(self._batches.shards)
                cleanup.callback(member.feed_with, None)
        self.phases = placement.stepping or placement
        self._stepper = Stepper(state, self.phases, self._defers_errors)
        self._is_started = True
        state.timing.note_start()  # the placement may have joined only now
        if recorder:
            recorder.after_start(placement.team)
        if self.role:
            self.role.begin(has_peers=placement.team.size > 1)
            cleanup.callback(self.role.end)
            self._hooks = ModuleHooks(state, placement, cleanup)
        if recorder and state.epochs.start:
            state.epochs.catch_up(self.batches.epoch, recorder.steps)
        state.decision.note_start(state.extras.get("scheduler"))
        state.last_step.begin()
        process.note_start(state.cluster, state.name)
        holds = bool(state.label) or state.policy.saves_together
        open_runs.add(self, shared, process.place_of(state.cluster), holds)

    def _check_last_step(self) -> None:
        """Raises a deferred error, or refuses a module with parts of two
        states. Either error then ends the run unfinished."""
        try:
            if self._defers_errors and not self.state.cluster.closed:
                self.pipeline.steps.drain()
            self.state.check_copies()
        except BaseException as failed:
            self.end(reason_of(failed), failed)
            raise

    def _error_at_disconnect(self) -> BaseException | None:
        """Returns an error if the loop has not completed its iteration."""
        error = process.fatal_error()
        if not error and self._batches and self._batches.pace.cursor.unstepped:
            return SystemExit("in the middle of an iteration")
        return error

    def _save_together(self, ending: Ending) -> None:
        if self.state.policy.has_tables and not self.state.cluster.closed:
            Link(self.state.cluster).settle()
        with self.state.last_step.storable():
            self.placement.flush(is_stopping=ending.purpose is Purpose.STOP)
            self.saver.save(ending.purpose)

    def _save_alone(self, ending: Ending, error: BaseException | None) -> None:
        """Goes back to the last step after an error, even if nothing is saved
        here, because `_save_last` follows."""
        self.pipeline.steps.abandon()
        with (
            self.state.last_step.storable(),
            self.placement.after_error(error) if error else _AS_IS,
        ):
            try:
                if not self.state.policy.saves_together:
                    self.saver.save(ending.purpose)
            except ParamoError as failed:
                if ending.release is not Release.EVERYTHING:
                    raise
                # The program must get the first error.
                say(f"step {self.state.progress.steps} was not saved: {failed}")

    def _save_last(self, ending: Ending) -> None:
        if self.state.policy.saves_together:
            purpose = ending.purpose if ending.goes_back else Purpose.LEAVE
            self.saver.save_last(purpose)

    def _finish(self) -> None:
        """Marks the run as finished, if this is the model's last optimizer."""
        is_last = self.state.model_runs() == [self]
        if self.recorder and is_last and not self.state.cluster.closed:
            self.recorder.finish(self.batches.has_looped)

    def _release(self, ending: Ending, error: BaseException | None) -> None:
        self.is_open = False
        if isinstance(error, ParamoError):
            self.state.decision.speaks = False
        has_unsent = error is None and self.pipeline.tables.has_unsent()
        idle = self.recorder.left_unfinished if self.recorder else None
        try:
            self._await_saves()
            if self._is_started:
                self.cleanup.callback(self._save_last, ending)
            if self._is_started and self.recorder:
                is_alone = error is None or self.placement.team.size == 1
                self.recorder.leave(is_alone and not isinstance(error, OUTAGES))
                is_abrupt = isinstance(error, (*OUTAGES, KeyboardInterrupt))
                self.recorder.note_end(is_abrupt, is_alone)
            left = None if ending.ends_job else error or idle
            trace = None if left is None else left.__traceback__
            self.cleanup.__exit__(type(left) if left else None, left, trace)
            if error is None and self.state.model:
                self.state.model.publisher.wait()
        except BaseException as failed:
            error = error or failed
            raise
        finally:
            self.state.listing.close(error or idle)
            open_runs.remove(self)
            preemption.uninstall_if_unused()
        if has_unsent:
            warn(
                "embedding gradients were discarded; while an optimizer is "
                "open, only its step() applies them"
            )

    def _disconnect(self, ending: Ending) -> None:
        try:
            self._await_saves()
            self._save_last(ending)
        finally:
            if self.recorder:
                self.recorder.leave(self.placement.team.size == 1)
            open_runs.note_disconnected(self)
            preemption.uninstall_if_unused()
        if self.recorder:
            self.recorder.note_abandoned(self.batches.has_looped)

    @protected()
    def _await_saves(self) -> None:
        if self.state.model:
            self.state.model.writer.wait()

    @contextlib.contextmanager
    def _naming_errors(self) -> Iterator[None]:
        try:
            yield
        except ParamoError as error:
            if self.state.model:
                self.state.model.explain(error)
            raise


def _evaluate(step: Step, closure: Callable[[], Any]) -> tuple[Step, Any]:
    """Returns the step with the closure's loss, and the closure's result."""
    with torch.enable_grad():
        result = closure()
    is_loss = isinstance(result, Tensor) and result.numel() == 1
    if step.loss is None and (is_loss or isinstance(result, float)):
        step = step._replace(loss=result)
    return step, result
