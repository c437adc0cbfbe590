"""One worker's part in training a model, from its start to its end."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from typing import Any, Generic, TypeVar

import torch
from torch import Tensor
from torch.optim import Optimizer

from paramo.cluster import Cluster
from paramo.connection import Ack
from paramo.errors import (
    DeadlineExceeded,
    FailedPrecondition,
    ParamoError,
    PermissionDenied,
    Unavailable,
)
from paramo.internal import Link
from paramo.job import Job
from paramo.torch.data.position import (
    PLACEMENT,
    POSITION,
    Position,
    without_position,
)
from paramo.torch.messages import invalid, warn
from paramo.torch.model.bound import BoundModel
from paramo.torch.model.finite import SaveGuard
from paramo.torch.model.parts import Parts
from paramo.torch.private import HAS_STEPPED
from paramo.torch.registry import registry
from paramo.torch.run import given_state, preemption, process, start
from paramo.torch.run.backup import Backup
from paramo.torch.run.batches import Batches
from paramo.torch.run.commit import Commit
from paramo.torch.run.interrupts import DeferredInterrupt, protected
from paramo.torch.run.load_check import check_loads
from paramo.torch.run.notice import StartNotice
from paramo.torch.run.placement import Placement, Purpose, Step
from paramo.torch.run.roll import Roll
from paramo.torch.run.saver import Saver
from paramo.torch.run.state import Interval, Policy, RunState
from paramo.torch.run.stopping import RunStopped, Stopping
from paramo.torch.run.table_role import RunRole
from paramo.torch.run.tenure import Tenure
from paramo.torch.run.timing import Timing
from paramo.torch.step.flight import Flight
from paramo.torch.step.pipeline import Pipeline
from paramo.torch.table import planners
from paramo.torch.table.role import Role

P = TypeVar("P", bound=Placement)

_OUTAGES = DeadlineExceeded, Unavailable  # a save would wait and fail as well
_AS_IS = contextlib.nullcontext()


class Run(Generic[P]):
    """The constructor returns once this worker may take a step.

    The arguments up to `progress` are those of `RunState`. With a label, a step
    waits for the servers up to `timeout` seconds, and its push goes on after
    that, because some shards may already have applied it.

    Attributes:
        cleanup: runs when the worker leaves.
        tenure, role: None without a model.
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
    ) -> None:
        for other in registry(cluster).runs:
            if model and other.state.model is model:  # it has begun the run
                label = other.state.label
                existing = existing or (label and other._existing)
        self._existing: str | None = existing
        tables = Parts(model.module).tables if model else {}
        names = {rows: key for key, rows in tables.items()}
        self.pipeline = Pipeline(cluster, optimizer, names)
        self._defers_errors = bool(label) or policy.defers_errors
        self.pipeline.steps.timeout = timeout if self._defers_errors else None
        interval = Interval(checkpoint_steps, progress)
        roll = Roll(cluster, name, policy.has_tables)
        self.state = RunState(
            policy, cluster, name, optimizer, model, extras, self.pipeline,
            Timing(cluster, model.module if model else None),
            progress, interval, SaveGuard(model, optimizer, extras), label,
            roll, Stopping(self, roll),
            StartNotice(name, label, optimizer, progress),
        )  # fmt: skip
        self.tenure = Tenure(self.state, model) if model else None
        self.role: RunRole | None = None
        if model and self.tenure:
            self.role = RunRole(self.state, model, self.tenure)
        self.pipeline.tables.take_role(self.role or Role(cluster, name))
        self.cleanup, self.is_open = contextlib.ExitStack(), True
        self._batches: Batches | None = None
        self._stop_hooks = contextlib.ExitStack()
        self._defers_stop = self._is_started = False
        try:
            with model.store.records.reusing() if model else _AS_IS:
                self.placement = place(self.state)
                self._start()
        except BaseException as error:
            if isinstance(error, PermissionDenied):
                error.hint += (
                    "; to predict without training, call paramo.torch.attach"
                )
            self.leave(error)
            if isinstance(error, FailedPrecondition):
                if self.tenure and self.tenure.label:  # it may have waited
                    self.tenure.label.check_open()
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
        """The first use lists a worker that has no job; see `Roll`."""
        return self.state.roll.job

    @property
    def is_in_loop(self) -> bool:
        state = self.state
        pushes = state.policy.has_tables and registry(state.cluster).pushes
        loops = pushes, self._batches and self._batches.pace
        return any(x and x.is_in_loop for x in loops)

    def step(self, step: Step) -> Any:
        """Returns the closure's result, or else what the policy says.

        An error leaves here only if the step has changed nothing. Without a
        label, released programs also get those of a step that is under way.
        """
        placement, pipeline, ack = self.placement, self.pipeline, None
        if step.closure and not self.state.policy.repeats_closure:
            _evaluate(step, step.closure)
        self.state.timing.use(self.job)
        pipeline.steps.catch_up()
        placement.before_step()
        if self.tenure:
            self.tenure.before_step(lambda: placement.team)
        with self._naming_errors(), DeferredInterrupt(), self._undoing(step):
            push = placement.reduce(step)
            flight = push and pipeline.prepare(push, step.loss)
            commit = Commit(step, flight, placement, pipeline, self._backup)
            waits = flight and self._agree(step, flight, commit)
            counts = not step.is_refused and commit.apply()
            try:
                if flight and waits:
                    ack, counts = self._receive(step, flight, commit), True
            finally:
                if counts and not step.is_refused:
                    # Its scheduler checks that the wrapped one has stepped.
                    vars(self.state.optimizer)[HAS_STEPPED] = True
                    with self._deferring():
                        placement.count(step)
                else:
                    placement.skip(step)
            if step.error:
                raise step.error
        self.state.timing.after_step(step.loss, step.examples)
        if step.warning:
            warn(step.warning)
        if self.state.interval.is_due() and not pipeline.steps.is_late:
            with self._deferring(), self.state.timing.saving():
                placement.save_periodically()
        self._stop_after_step()
        returns_ack = self.state.policy.returns_ack and not step.closure
        return ack if returns_ack else step.result

    def defer_hook_error(self, error: Exception) -> bool:
        """Leaves an error after a whole step to the next call, if it may."""
        if self._defers_errors:
            self.pipeline.steps.defer(error)
        return self._defers_errors

    def state_dict(self) -> dict[str, Any]:
        policy, progress = self.state.policy, self.state.progress
        if policy.has_tables:
            saved = self.pipeline.save_moments()
        else:
            saved = self.state.optimizer.state_dict()
        ledger = self._batches and self._batches.feed.current()
        if ledger and policy.owns_epoch:
            progress.add_to(saved, ledger)
        elif ledger and ledger.data:
            Position(progress.steps, ledger.epoch).add_to(saved, ledger)
        if own := self.placement.state_dict():
            saved["param_groups"][0][PLACEMENT] = own
        given_state.add_expected_keys(saved)
        planners.wrap()
        return saved

    def load_state_dict(self, saved: dict[str, Any]) -> None:
        given_state.add_flattened_entries(saved)
        found = Position.found_in(saved["param_groups"])
        own = saved["param_groups"][0].get(PLACEMENT) if found else None
        saved = without_position(saved) if found else saved
        if not self.state.policy.has_tables:
            self.state.optimizer.load_state_dict(saved)
        elif self.pipeline.is_just_saved(saved):
            return
        else:
            self.placement.before_load()
            self.pipeline.load_moments(saved)
        if own:
            self.placement.load_state_dict(own)
        takes_position = False
        if found and self._batches and self.placement.takes_position(found):
            self._batches.load(found.data)
            takes_position = True
        self.state.notice.note_moments(takes_position, has_rate=True)

    def close(self, error: BaseException | None = None) -> None:
        """Ends the run, or after an error only this worker's part in it."""
        if not self.is_open:
            return
        is_connected = not self.state.cluster.closed
        if isinstance(error, KeyboardInterrupt) or preemption.is_exiting():
            Link(self.state.cluster).await_coordinator(0)
        if error is None and self._defers_errors and is_connected:
            try:
                self.pipeline.steps.drain()
            except BaseException as failed:
                self.close(failed)
                raise
        try:
            if error is None and self._was_cut_short():
                error = RunStopped()
            if error is None:
                self._flush(is_stopping=False)
                self.saver.save_trained(Purpose.CLOSE)
                self._finish()
            else:
                self.pipeline.steps.abandon()
                # The first error is the one that the program gets.
                others = contextlib.suppress(ParamoError)
                with self.placement.after_error(error), others:
                    if not isinstance(error, _OUTAGES):
                        self.saver.save_alone(Purpose.CLOSE)
        except BaseException as failed:
            error = failed
            raise
        finally:
            self.leave(error)

    def leave(self, error: BaseException | None) -> None:
        """Releases everything. With an error, the run stays unfinished."""
        was_open, self.is_open = self.is_open, False
        has_unsent = error is None and self.pipeline.tables.has_unsent()
        try:
            self._await_saves()
            if was_open and self.tenure and self._is_started:
                is_alone = error is None or self.placement.team.size == 1
                self.tenure.leave(is_alone and not isinstance(error, _OUTAGES))
            kind = None if error is None else type(error)
            trace = None if error is None else error.__traceback__
            self.cleanup.__exit__(kind, error, trace)
            if was_open and error is None and self.state.model:
                self.state.model.publisher.wait()
        finally:
            self.state.roll.close(error)
            process.remove(self)
            preemption.forget(self)
        if has_unsent:
            warn(
                "embedding gradients were discarded; while an optimizer is "
                "open, only its step() applies them"
            )

    def abandon(self) -> None:
        """The connection closes before the run, which stays unfinished."""
        process.release(self)
        self.pipeline.steps.abandon()
        error = process.fatal_error()
        if self._batches and self._batches.pace.cursor.unstepped:
            error = error or SystemExit("in the middle of an iteration")
        try:
            self._await_saves()
            with contextlib.ExitStack() as stack:
                if error:
                    stack.enter_context(self.placement.after_error(error))
                self.saver.save_alone()
                self.placement.save_last()
        finally:
            if self.tenure:
                self.tenure.leave(self.placement.team.size == 1)
            preemption.forget(self)
        if self.tenure:
            self.tenure.note_abandoned(self.batches.has_looped)

    def blocks(self, cluster: Cluster) -> bool:
        return self.placement.blocks(cluster)

    def stop_clock(self) -> int | None:
        return self.placement.stop_clock()

    def save_for_exit(self) -> None:
        if self.is_open:
            self._flush(is_stopping=True)
            self.saver.save_trained()

    def _agree(self, step: Step, flight: Flight, commit: Commit) -> bool:
        """Returns False if Ctrl-C has ended the wait for the responses."""
        try:
            self.placement.agree(step, flight, commit.send)
        except (KeyboardInterrupt, SystemExit) as interrupt:
            if not flight.is_sent:
                raise
            step.error = interrupt  # the push cannot be taken back
            return False
        except ParamoError as error:
            if not (self._defers_errors and flight.is_sent):
                raise
            self._defer(error)
        return True

    def _receive(self, step: Step, flight: Flight, commit: Commit) -> Ack:
        try:
            ack = self.pipeline.steps.finish(flight)
        except ParamoError as error:
            # An error that is raised at once must not count a torn step.
            missed = ("no",) if self._defers_errors else ("no", "partly")
            is_refused = error is flight.error and error.applied in missed
            if is_refused and not step.is_refused and commit.undo():
                step.is_refused = True
                raise
            if not self._defers_errors:
                raise
            ack = self._defer(error)
        self.pipeline.mark_sent()
        return ack

    @contextlib.contextmanager
    def _deferring(self) -> Iterator[None]:
        try:
            yield
        except ParamoError as error:
            if not self._defers_errors:
                raise
            self._defer(error)

    @contextlib.contextmanager
    def _undoing(self, step: Step) -> Iterator[None]:
        """Without a label, a refused push must leave the dense layers alone,
        even if they are too large for a copy."""
        if backup := self._backup:
            has_push = self.state.policy.has_tables
            step.updates_first = self._defers_errors or (
                has_push and backup.fits()
            )
        try:
            yield
        finally:
            if backup:
                backup.release()

    def _defer(self, error: ParamoError) -> Ack:
        if self.state.model:
            self.state.model.name_parameter(error)
        return self.pipeline.steps.defer(error)

    def _start(self) -> None:
        state, placement, cleanup = self.state, self.placement, self.cleanup
        shared, feed, tenure = registry(state.cluster), None, self.tenure
        existing = self._existing
        if tenure:
            tenure.admit()
        if state.policy.has_tables:
            self.pipeline.open(state.name)
            cleanup.callback(self.pipeline.close, state.name)
        cleanup.callback(state.timing.close)
        placement.join(cleanup)
        state.timing.note_start()
        Link(state.cluster).note_barrier()
        if tenure:
            tenure.after_join()
        if state.model:
            pace = placement.make_pace(state.model)
            pace.between_steps = self._stop_between_steps
            self._batches = Batches(state, pace, existing == "adapt", self)
            feed = self._batches.feed
        self.saver = Saver(state, placement, feed, tenure)
        with self._naming_errors():
            placement.team.start(
                lambda: start.begin(state, placement, existing, tenure)
            )
            placement.begin(cleanup)
        cleanup.push(self._stop_hooks)
        if state.model:
            cleanup.callback(state.model.writer.finish)
        if state.policy.has_tables:
            self.pipeline.adopt_bags()
            shared.savers.add(self.saver)
            cleanup.callback(shared.savers.remove, self.saver)
        if self._batches:
            for key in (POSITION, PLACEMENT):
                state.optimizer.param_groups[0].pop(key, None)
            loaded = state.progress.data and state.progress.ledger().encode()
            self._batches.load(loaded, only_if_absent=True)
            member = Link(state.cluster).member
            if member and state.policy.has_tables:
                member.feed_with(self._batches.shards)
                cleanup.callback(member.feed_with, None)
        self._backup = None if self.pipeline.dense else Backup(state.optimizer)
        self._is_started = True
        state.timing.note_start()  # the placement may have joined only now
        if tenure:
            tenure.after_start(placement.team)
        if self.role:
            self.role.begin(has_peers=placement.team.size > 1)
            cleanup.callback(self.role.end)
        if self.role and state.model and self.pipeline.tables.names:
            check_loads(state.model, self.role, cleanup)
        state.notice.note_start()
        shared.runs.add(self)
        cleanup.callback(shared.runs.remove, self)
        process.add(self, bool(state.label) or state.policy.saves_together)

    def _finish(self) -> None:
        """Of several optimizers, the last one ends the run."""
        model, others = self.state.model, registry(self.state.cluster).runs
        if not self.tenure or self.state.cluster.closed:
            return
        if not any(x.state.model is model and x is not self for x in others):
            self.tenure.finish(self.batches.has_looped)

    @protected()
    def _await_saves(self) -> None:
        if self.state.model:
            self.state.model.writer.wait()

    def _flush(self, is_stopping: bool) -> None:
        if self.state.policy.has_tables and not self.state.cluster.closed:
            Link(self.state.cluster).settle()
        self.placement.flush(is_stopping)

    def _stop_after_step(self) -> None:
        """Within a loop over batches, `_stop_between_steps` comes soon."""
        state = self.state
        if state.policy.handles_sigterm:
            preemption.watch(self)
        if not (state.stopping.is_due_after_step() or self._is_preempted()):
            return
        waits = self.placement.stops_at_forward()
        if not (waits and state.model) or self._defers_stop:
            return self._stop()
        self._defers_stop = True
        for module in state.model.module.modules():
            hook = module.register_forward_pre_hook(
                self._stop_at_forward,
                prepend=True,  # FSDP's hook replaces the parameters
            )
            self._stop_hooks.enter_context(hook)

    def _stop_at_forward(self, *_: Any) -> None:
        """A rank may evaluate alone, while its peers wait at a barrier."""
        stopping, trains = self.state.stopping, torch.is_grad_enabled()
        if not stopping.is_voted or (stopping.has_agreed and trains):
            self._stop()

    def _is_preempted(self) -> bool:
        return bool(
            preemption.level()
            and preemption.steps_last(self)
            and not self.is_in_loop
            and self.placement.agrees_to_stop(is_idle=False)
        )

    def _stop_between_steps(self, is_idle: bool) -> None:
        if self.state.stopping.is_due_between_steps(is_idle) or (
            preemption.level() and self.placement.agrees_to_stop(is_idle)
        ):
            self._stop()

    def _stop(self) -> None:
        self._defers_stop = False
        self._stop_hooks.close()
        if self.state.stopping.has_agreed:
            self.state.stopping.stop()
        preemption.stop(self)

    def _was_cut_short(self) -> bool:
        """Whether `paramo job stop` has ended the loop, which a loop over the
        job's leased data notices by itself."""
        state = self.state
        member = state.policy.has_tables and Link(state.cluster).member
        if member and member.leases_data and not state.cluster.closed:
            if member.is_stopped and not state.stopping.has_saved:
                state.stopping.save()
        return state.stopping.has_saved

    @contextlib.contextmanager
    def _naming_errors(self) -> Iterator[None]:
        try:
            yield
        except ParamoError as error:
            if self.state.model:
                self.state.model.name_parameter(error)
            raise


def _evaluate(step: Step, closure: Callable[[], Any]) -> None:
    with torch.enable_grad():
        result = step.result = closure()
    is_loss = isinstance(result, Tensor) and result.numel() == 1
    if step.loss is None and (is_loss or isinstance(result, float)):
        step.loss = result
