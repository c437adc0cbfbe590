"""The cluster's side of a replicated run: its group, status and checkpoints."""

from __future__ import annotations

import contextlib
import os
import re
import secrets
import time
import zlib
from collections.abc import Callable, Mapping
from typing import Any, cast

from paramo._core import fault_point
from paramo.cluster import Cluster
from paramo.errors import (
    Cancelled,
    DeadlineExceeded,
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    ParamoError,
    Unavailable,
)
from paramo.group import Group
from paramo.model_state import difference
from paramo.torch.allreduce import siblings
from paramo.torch.allreduce.iteration import Iteration
from paramo.torch.allreduce.replica import Replica
from paramo.torch.allreduce.residuals import Residuals
from paramo.torch.data.position import Position
from paramo.torch.data.stored import RECORD, StoredKeeper
from paramo.torch.messages import check_count, invalid, warn
from paramo.torch.model import checks
from paramo.torch.model.adapt import Adaptation
from paramo.torch.model.bound import BoundModel
from paramo.torch.model.decision import Action, Progress, decide
from paramo.torch.model.store import ModelStore, Phase
from paramo.torch.model.values import decode
from paramo.torch.names import drop_table, table_name
from paramo.torch.registry import default_cluster
from paramo.torch.servers.naming import positional_tensors
from paramo.torch.step import preemption

_GROUP_OPTIONS = {"rank", "lease", "listen", "advertise", "insecure_listen"}
_POLL_SECONDS = 1.0

# The decoded parts of `Replica.save`, and the clock.
Save = tuple[Any, Any, int]


def continue_run(name: str, cluster: Cluster | None = None) -> None:
    """Lets the next workers resume a run.

    The run may be finished, and the workers may have another `workers=` or
    `lease=`. Call it once, while no worker runs.

    Raises:
        NotFound: there is no such run.
        FailedPrecondition: it has no save, or its job has live workers.
    """
    store = _store_of(cluster or default_cluster(), name)
    phase = store.phase()
    if phase and not (store.has_replica() or store.versions()):
        raise FailedPrecondition(
            f"run {name!r} has no save, because it had no checkpoint_steps=",
            action=f"continue run {name}",
            hint=f"call paramo.torch.reset_run({name!r}), and load your own "
            "checkpoint in the workers",
        )
    _delete_job(store.cluster, name)
    if phase:
        was_finished = phase in (Phase.FINISHED, Phase.CONTINUED)
        phase = Phase.CONTINUED if was_finished else Phase.UNFINISHED
        store.write(run={"phase": phase.value})


def reset_run(name: str, cluster: Cluster | None = None) -> None:
    """Makes the next workers discard a run's saves and tables, and start anew.

    Call it once, while no worker runs.

    Raises:
        NotFound: there is no such run.
        FailedPrecondition: its job has live workers.
    """
    store = _store_of(cluster or default_cluster(), name)
    _delete_job(store.cluster, name)
    store.write(run={"phase": Phase.RESET.value})


def _store_of(cluster: Cluster, name: str) -> ModelStore:
    store = ModelStore(cluster, name)
    if store.phase() is None and store.manifest() is None:
        raise NotFound(
            f"the cluster has no run {name!r}",
            action=f"open run {name}",
            hint="pass the `name` of the optimizer that Paramo returned",
        )
    return store


def _delete_job(cluster: Cluster, name: str) -> None:
    try:
        with contextlib.suppress(NotFound):
            cluster.delete_job(table_name(f"{name}-job"))
    except FailedPrecondition as error:
        error.message = f"run {name!r} has live workers"
        error.hint = "stop them, and wait until their leases have expired"
        raise


class RunStatus:
    """Tells a worker that its run is finished."""

    def __init__(self, store: ModelStore) -> None:
        self._store, self.name = store, store.name
        self._polled_at = time.monotonic()

    def is_finished(self) -> bool:
        action = decide(None, self._store.phase(), Progress.TRAINED)
        return action is Action.REFUSE

    def is_set(self) -> bool:
        """Cancels the wait of a spare worker when the run finishes."""
        if time.monotonic() < self._polled_at + _POLL_SECONDS:
            return False
        self._polled_at = time.monotonic()
        try:
            return self.is_finished()
        except ParamoError:  # the wait reports an outage itself
            return False

    def refusal(self) -> FailedPrecondition:
        name = self._store.name
        return FailedPrecondition(
            f"run {name!r} is finished",
            action=f"join run {name}",
            hint="before starting the workers, call "
            f"paramo.torch.continue_run({name!r}) to train it further, "
            f"or paramo.torch.reset_run({name!r}) to start anew",
        )


class Run:
    """A run without tables. `HybridRun` adds the job that trains those.

    Attributes:
        is_leader: this member had the lowest rank in the last update.
    """

    def __init__(
        self,
        model: BoundModel,
        replica: Replica,
        existing: str | None,
        checkpoint_steps: int | None,
    ) -> None:
        if checkpoint_steps is not None:
            check_count("checkpoint_steps", checkpoint_steps)
        self._model, self._replica, self._existing = model, replica, existing
        self._cluster, self._name = model.cluster, model.name
        self._store, self.status = model.store, RunStatus(model.store)
        self._checkpoint_steps = checkpoint_steps
        self._boundary: int | None = None  # the steps at the last one
        self.iteration = Iteration(replica, bool(checkpoint_steps))
        self.residuals = Residuals(model.store, replica)
        self.is_leader = False
        self._identity = secrets.randbits(62)
        self._has_moments = False  # of a save in the cluster
        self._step_clock = 0  # before this step's pushes
        self._early: list[int] = []  # checksums of a save since the last step
        self._timeout = 0.0
        self._incarnation = ""  # of its group

    def join(self, signature: str, options: Mapping[str, Any]) -> Group:
        """Joins the group; `options` are those of `Cluster.group`.

        Raises:
            FailedPrecondition: the run is finished.
        """
        if self.status.is_finished():
            raise self.status.refusal()
        rank = os.getenv("RANK", "")
        given = {"rank": int(rank) if rank.isdecimal() else None, **options}
        has_begun = self._store.phase() in (Phase.UNFINISHED, Phase.CONTINUED)
        try:
            with siblings.joining(self._name):
                group = self._cluster.group(
                    table_name(f"{self._name}-job"),
                    signature=signature,
                    _cancel=cast(Any, self.status),
                    _takes_over=bool(self._checkpoint_steps),
                    _resumes=has_begun or self._replica.progress.steps > 0,
                    **given,
                )
        except (Cancelled, FailedPrecondition):
            if not self._cluster.closed and self.status.is_finished():
                raise self.status.refusal() from None
            raise
        except InvalidArgument as error:  # name the options as the caller does
            error.message = re.sub(
                r"\b(min_|max_|)size(?= is| must| \d)",
                r"\1workers",
                error.message,
            )
            raise
        self._timeout = options["timeout"]
        self._incarnation = f"{group._core.incarnation():016x}"
        return group

    @property
    def clock(self) -> int:
        """The job's clock; without a job, the steps."""
        return self._replica.progress.steps

    @property
    def identity(self) -> int:
        """The name under which this member owns lanes of the data."""
        return self._identity

    def advance(self, clock: int) -> None:
        """Ends the job's steps below `clock`, without waiting for peers."""

    def has_expired(self) -> bool:
        """Whether the job has given up on this worker."""
        return False

    def renew(self) -> None:
        """Joins the job again if it has. All members are in one round."""

    def has_overflow(self) -> bool:
        """Whether a gradient that the group does not reduce is not finite."""
        return False

    def own_steps(self) -> int:
        """The steps with which a new worker competes for the lead."""
        return self._replica.progress.steps

    def lead(self) -> None:
        """Sets the state that all start from, when no member has one."""
        action, saved = self._begin()
        own = self._replica.progress.steps
        # An untrained save gives way to the module's values, unless requested.
        is_wanted = bool(self._existing or self._store.run().get("adapted"))
        if saved and steps_of(saved) + (is_wanted and not own) > own:
            self._load(saved)
        elif action.keeps and not saved:
            self._load_values()
        if self._existing == "adapt" and not self._replica.progress.data:
            self._take_stored_position()
        self._end_start(action)

    def load_newer_save(self) -> int:
        """For a member that sat out steps of peers that are now gone.

        Returns the steps of the state that it then has.
        """
        with contextlib.suppress(DeadlineExceeded, Unavailable):
            saved = self._read()
            if saved and steps_of(saved) > self._replica.progress.steps:
                self._replica.load(saved[0], saved[1])
        return self._replica.progress.steps

    def at_boundary(self, is_leader: bool) -> None:
        """Called when the replica has the state with which a step begins."""
        self.iteration.begin()
        if self._is_due():
            self.residuals.save()
        if is_leader and self._is_due():
            self._try_save()
        self._boundary, self._early = self._replica.progress.steps, []
        self._step_clock = self.clock

    def end_step(self) -> None:
        fault_point("run.step.updated")
        self.iteration.end_step()
        self._step_clock = self.clock

    def save_early(self) -> None:
        """Makes a save that is due, if the iteration seems to be complete.

        `at_boundary` repeats it if the loop still changes something.
        """
        if self._is_due():
            self.residuals.save()
        if self.is_leader and self._is_due() and not self._early:
            if self.iteration.is_complete():
                self._early = self._try_save()

    def save_last_residuals(self) -> None:
        """Called on each worker that leaves between two steps."""
        if not self.residuals.exist or self._cluster.closed:
            return
        try:
            if self._checkpoint_steps or self._store.has_replica():
                self.residuals.save()
        except ParamoError as error:
            warn(f"the residuals were not saved: {error}")

    def save_last_step(self, shares_buffers: bool = True) -> None:
        """Called before leaving, while the peers cannot begin another save.

        Args:
            shares_buffers: the workers have agreed on them in the last step.
        """
        replica = self._replica
        if not (
            (
                (self._checkpoint_steps and self.is_leader)
                or preemption.is_exiting()
            )
            and self.iteration.is_complete()
            and not self._cluster.closed
            and all(p.isfinite().all() for p in replica.parameters)
        ):
            return
        replica.buffers.update(replica.earlier_buffers)
        try:
            if self._store.run().get("clock", 0) < self._step_clock:
                self._write(replica.save(shares_buffers), self._step_clock)
        except ParamoError as error:
            warn(f"step {replica.progress.steps} was not saved: {error}")

    def save(self) -> None:
        self._write(self._replica.save(in_step=False), self.clock)

    def paused(self) -> contextlib.AbstractContextManager[None]:
        """Lets snapshots proceed; they do not wait for a run without tables."""
        return contextlib.nullcontext()

    def finish(self) -> None:
        """Called on one member when all have finished."""
        self._patiently(self._finish)

    def _finish(self) -> None:
        store = self._store
        if self._checkpoint_steps or store.has_replica() or store.versions():
            self.save()
        steps = self._replica.progress.steps
        store.write(run={"phase": Phase.FINISHED.value, "step": steps})

    def _patiently(self, action: Callable[[], None]) -> None:
        """Repeats `action` while the cluster is unreachable."""
        deadline = time.monotonic() + self._timeout
        while True:
            try:
                return action()
            except (DeadlineExceeded, Unavailable):
                if time.monotonic() >= deadline:
                    raise
                time.sleep(_POLL_SECONDS)

    def guard_writes(self) -> None:
        """Called once the leader has recorded this group as the owner."""
        self._store.check_run = self._check_owner

    def _check_owner(self, run: Mapping[str, Any]) -> None:
        """A worker that was stopped may write before it learns of others."""
        owner = run.get("owner", self._incarnation)
        if owner != self._incarnation or run.get("phase") == Phase.RESET.value:
            raise FailedPrecondition(
                f"run {self._name!r} was reset, or other workers took over, "
                "while this one was silent",
                action=f"save model {self._name}",
                hint="start this worker again",
            )
        is_finished = run.get("phase") == Phase.FINISHED.value
        if is_finished and run.get("step", 0) > self._replica.progress.steps:
            raise self.status.refusal()

    def _begin(self) -> tuple[Action, Save | None]:
        """Resets, adapts or checks the stored model. Returns its last save."""
        model, phase = self._model, self._store.phase()
        model.reload()
        saved = None if phase is Phase.RESET else self._read()
        progress = Progress.TRAINED
        if not (model.stored or phase):
            progress = Progress.NOTHING
        elif phase and not (saved and (steps_of(saved) or self._has_steps())):
            progress = Progress.UNTRAINED
        action = decide(self._existing, phase, progress)
        if action is Action.START and self._existing:
            model.note_start()
        if not action.keeps:
            self._reset(action)
            return action, None
        if self._existing == "adapt" and model.stored:
            self._adapt(Adaptation(model))
            saved = self._read()
        if model.stored:
            checks.check_fit(model.stored, model.parts, "allreduce", ())
        if saved and (found := self._difference(saved[1])):
            raise invalid(
                f"run {self._name!r} has a checkpoint of another model: "
                + found,
                'pass existing="adapt" to keep what still fits, or discard it '
                f"with paramo.torch.reset_run({self._name!r})",
            )
        return action, saved

    def _end_start(self, action: Action) -> None:
        is_unfinished = self._store.phase() is Phase.UNFINISHED
        if self._existing == "reset" and action.keeps and is_unfinished:
            warn(
                f'run {self._name!r} is unfinished, so existing="reset" '
                "resumes it. To start anew, stop all workers and call "
                f"paramo.torch.reset_run({self._name!r})"
            )
        self.residuals.resume(self._has_moments)
        self._model.record(
            run={"phase": Phase.UNFINISHED.value, "owner": self._incarnation}
        )

    def _has_steps(self) -> bool:
        """Whether the run has trained since its last save."""
        return False

    def _reset(self, action: Action) -> None:
        if action is Action.RESET:
            for name in positional_tensors(self._cluster, self._name):
                drop_table(self._cluster, name)
            self._model.reset(list(self._model.entries), with_state=True)

    def _adapt(self, adaptation: Adaptation) -> None:
        adaptation.run({}, {}, self._fits)

    def _fits(self, training: Any) -> bool:
        return not self._difference(training)

    def _difference(self, training: Any) -> str | None:
        ours = self._replica.signature()
        found = difference(ours, training["signature"], "the checkpoint")
        groups = self._replica.groups()  # the run may have added more
        stored = training["groups"][: len(groups)]
        if not found and list(map(set, groups)) != list(map(set, stored)):
            return "the optimizer's groups have other parameters"
        return found

    def _read(self) -> Save | None:
        saved = self._store.replica()
        return saved and (decode(saved[0][0]), decode(saved[0][1]), saved[1])

    def _load(self, saved: Save) -> None:
        moments = self._store.run().get("moments", True)
        optimizer = self._replica.optimizer
        own = [dict(group) for group in optimizer.param_groups]
        self._replica.load(saved[0], saved[1], moments)
        self._has_moments = moments
        if self._existing == "adapt":  # only the rate is state of the run
            for group, options in zip(
                optimizer.param_groups, own, strict=False
            ):
                for key in options.keys() - {"params", "lr", "initial_lr"}:
                    group[key] = options[key]
            self.save()

    def _load_values(self) -> None:
        """Starts from what an adaptation has kept, if there was one."""
        model, replica, run = self._model, self._replica, self._store.run()
        if run.get("adapted") and not replica.progress.steps:
            names = [name for name, _ in model.parts.dense()]
            model.values.load(model.parts, {}, names)
            model.values.forget_loads()
            for name, buffer in replica.buffers.items():
                buffer.copy_(replica.tensors[name])
            position = run.get("progress", {"steps": run.get("step", 0)})
            replica.progress = Position(**position)
            self.save()  # only a save is checked against the next program

    def _take_stored_position(self) -> None:
        """Continues the data of a run that had tables."""
        keeper = StoredKeeper(None, self._model)
        if (ledger := keeper.read()).data:
            keeper.fold(ledger, ledger.lanes)
            progress = self._replica.progress
            progress.epoch, progress.data = (
                ledger.epoch,
                ledger.released().encode(),
            )

    def _write(self, parts: list[bytes], clock: int) -> None:
        progress, records = self._replica.progress, {}
        if progress.data:  # for a successor with another placement
            records[RECORD] = progress.ledger().encode().encode()
        fault_point("run.save.writing")
        self._store.save_replica(
            parts, records, clock=clock, step=progress.steps
        )
        fault_point("run.save.written")
        self.residuals.drop_outdated()

    def _is_due(self) -> bool:
        every, last = self._checkpoint_steps, self._boundary
        if not every or last is None:
            return False
        return self._replica.progress.steps // every > last // every

    def _try_save(self) -> list[int]:
        """Returns the checksums of the save, or none if it failed."""
        parts = self._replica.save(in_step=True)
        checksums = [self.clock, *map(zlib.crc32, parts)]
        try:
            if checksums != self._early:
                self._write(parts, self.clock)
        except (DeadlineExceeded, Unavailable) as error:
            steps = self._replica.progress.steps
            warn(f"skipping the checkpoint of step {steps}: {error}")
            return []
        return checksums


def steps_of(saved: Save) -> int:
    return int(saved[1]["progress"]["steps"])


def check_group_options(options: Mapping[str, Any]) -> None:
    if unknown := options.keys() - _GROUP_OPTIONS:
        raise invalid(
            f"{min(unknown)}= is not an option of replicated training",
            "see docs/collectives.md",
        )
