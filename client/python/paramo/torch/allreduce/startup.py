"""Sets the state that a group starts from, on the member that leads it."""

from __future__ import annotations

import sys
from typing import Any

from paramo.model_state import difference
from paramo.torch.allreduce.group_job import GroupJob
from paramo.torch.allreduce.replica import Replica
from paramo.torch.allreduce.saves import Save, Saves
from paramo.torch.data.position import PLACEMENT, Position
from paramo.torch.data.stored import RECORD, StoredKeeper
from paramo.torch.messages import invalid, warn
from paramo.torch.model.bound import BoundModel
from paramo.torch.model.store import REPLICA, Phase
from paramo.torch.run import notice
from paramo.torch.run.plan import StartPlan, Survey
from paramo.torch.run.state import RunState
from paramo.torch.table import binding, combined


class Startup:
    """Chooses between the last save and the worker's own checkpoint."""

    def __init__(
        self,
        state: RunState,
        model: BoundModel,
        replica: Replica,
        saves: Saves,
        job: GroupJob | None,
    ) -> None:
        self._model, self._replica, self._saves = model, replica, saves
        self._pipeline, self._progress = state.pipeline, state.progress
        self._job, self._notice = job, state.notice
        # From a checkpoint that the program has loaded into its optimizer.
        self._loaded = state.optimizer.param_groups[0].pop(PLACEMENT, None)
        self._saved: Save | None = None  # from `survey` to `load`
        self._reset_run = f"paramo.torch.reset_run({model.name!r})"

    @property
    def has_save(self) -> bool:
        """Whether `survey` has found one."""
        return self._saved is not None

    def survey(self) -> Survey:
        model, phase = self._model, self._model.store.phase()
        if phase is Phase.FINISHED:
            raise self._saves.status.refusal()
        model.reload()
        saved = self._saved = (
            None if phase is Phase.RESET else self._saves.read()
        )
        has_clock = self._job and self._job.first_clock
        is_trained = not phase or bool(
            saved and (saved.steps or has_clock) and not self._is_spare()
        )
        unfinished = (
            f"run {model.name!r} is unfinished. To start anew, pass a new "
            f"run=, or stop all workers and call {self._reset_run}"
        ) * (phase is Phase.UNFINISHED)
        is_stored = bool(model.stored or phase)
        return Survey(is_stored, lambda: is_trained, phase, False, unfinished)

    def difference(self, plan: StartPlan, training: Any) -> str | None:
        """Returns why the replica cannot load this part of a save."""
        training = self._replica.renewed(training) if plan.renews else training
        ours = self._replica.signature()
        found = difference(ours, training["signature"], "the checkpoint")
        groups = self._replica.groups()  # the run may have added more
        stored = training["groups"][: len(groups)]
        if not found and list(map(set, groups)) != list(map(set, stored)):
            return "the optimizer's groups have other parameters"
        return found

    def check(self, plan: StartPlan, saved: Save | None) -> None:
        if saved and (found := self.difference(plan, saved.training)):
            raise invalid(
                f"run {self._model.name!r} has a checkpoint of another model: "
                + found,
                'pass existing="adapt" to keep what still fits, or discard it '
                f'with existing="reset" in a new run=, or {self._reset_run}',
            )

    def load(self, plan: StartPlan) -> None:
        model, saves, own = self._model, self._saves, self._progress.steps
        saved, self._saved, has_moments = self._saved, None, False
        saved = (saves.read() if plan.adapts else saved) if plan.keeps else None
        is_meant = plan.winner is not None or plan.renews
        if saved and not is_meant and self._is_spare():
            self._discard_spare(saved)
            saved = None
        self.check(plan, saved)
        if saved and plan.renews:
            saved = saved._replace(
                training=self._replica.renewed(saved.training)
            )
        run = model.store.run()
        # An untrained save gives way to the module's values, unless requested.
        is_wanted = not own and (plan.is_requested or run.get("adapted"))
        is_loaded = bool(
            saved and saved.steps + bool(self._job or is_wanted) > own
        )
        if saved and is_loaded:
            has_moments = run.get("moments", True)
            self._load_save(saved, has_moments, plan.adapts)
            if not has_moments:
                self._notice.moments = notice.NEW
        elif plan.keeps and not (saved or own) and run.get("adapted"):
            self._load_adapted(run, plan.renews)
        elif plan.keeps and plan.renews and not (saved or own):
            lack = f"the last run of {model.name!r} has left no save"
            if plan.is_requested:
                raise invalid(
                    lack, 'load your checkpoint, with existing="reset"'
                )
            warn(f"{lack}, so the dense layers start from the module's values")
        if plan.keeps and not (is_loaded or run.get("adapted")):
            self._note_own_state(own)
        if self._loaded and not is_loaded:
            self._replica.load_own(self._loaded, takes_residuals=True)
        if self._job:
            self._check_tables(self._job, plan, saved, own)
            self._pipeline.tables.bind()
        elif plan.adapts and not self._progress.data:
            self._take_stored_position()
            if plan.renews:
                self._progress.assign(self._progress.renewed())
        # A job that has begun anew needs a save, which a new run makes anyway.
        is_current = saved and (plan.renews or saves.clock() >= saved.clock)
        with model.store.combining():
            if self._job and not (is_loaded and is_current):
                saves.save()
            saves.residuals.resume(has_moments)
            model.record(
                run={"phase": Phase.UNFINISHED.value, "owner": saves.owner}
            )

    def _note_own_state(self, steps: int) -> None:
        """The dense layers keep the values and moments of this worker."""
        source = notice.MIXED if self._job else "{}"
        own = notice.CHECKPOINT if steps else notice.NEW
        self._notice.weights = source.format(notice.SCRIPT)
        self._notice.moments = source.format(own)
        self._notice.position = own if steps else self._notice.position

    def _is_spare(self) -> bool:
        return bool(self._model.store.run().get("spare"))

    def _discard_spare(self, saved: Save) -> None:
        """A program that never asked for a save starts as it would without."""
        print(
            f"paramo: {self._model.name!r} starts from this program's values, "
            f"although its last run ended at step {saved.steps}. To continue "
            'an interrupted run, pass run= or existing="resume"',
            file=sys.stderr,
        )
        fields = dict.fromkeys(["spare", "clock", "step"])
        self._model.store.write(dict.fromkeys([*REPLICA, RECORD]), run=fields)

    def _load_save(self, saved: Save, has_moments: bool, adapts: bool) -> None:
        optimizer = self._replica.optimizer
        own = [dict(group) for group in optimizer.param_groups]
        self._replica.load(saved.tensors, saved.training, has_moments)
        if adapts:  # only the rate is state of the run
            kept = {"params", "lr", "initial_lr", combined.WARMUP}
            for group, given in zip(optimizer.param_groups, own, strict=False):
                for key in given.keys() - kept:
                    group[key] = given[key]
            self._saves.save()

    def _load_adapted(self, run: dict[str, Any], renews: bool) -> None:
        """Starts from the values that an adaptation has kept."""
        model, replica = self._model, self._replica
        model.values.load(model.parts, {}, dict(model.parts.dense()))
        model.values.forget_loads()
        for name, buffer in replica.buffers.items():
            buffer.copy_(replica.tensors[name])
        position = run.get("progress", {"steps": run.get("step", 0)})
        loaded = Position(**position)
        self._progress.assign(loaded.renewed() if renews else loaded)
        self._saves.save()  # only a save is checked against the next program

    def _take_stored_position(self) -> None:
        """Continues the data of a run that had tables."""
        keeper = StoredKeeper(self._pipeline, self._model)
        if (ledger := keeper.read()).data:
            keeper.fold(ledger, ledger.lanes)
            self._progress.epoch = ledger.epoch
            self._progress.data = ledger.released().encode()

    def _check_tables(
        self, job: GroupJob, plan: StartPlan, saved: Save | None, own: int
    ) -> None:
        """Warns if the tables may be of another step than the dense layers.

        They stay, unless this worker's checkpoint is newer than the save and
        has them.
        """
        if saved is None:
            for rows in self._pipeline.tables.own_rows() if own else ():
                if rows.local.staged is None and not rows.local.pending:
                    warn(
                        "the dense layers start from this worker's checkpoint "
                        f"of step {own}, but {rows.name} does not, and may be "
                        "from another step. Load it too, before distribute"
                    )
            return
        name, now, steps = self._model.name, job.first_clock, saved.steps
        is_continued = plan.survey.phase is Phase.CONTINUED
        tables: int | None = None  # their step, if it is known
        if self._model.store.run().get("unsaved_load"):
            tables = None
        elif is_continued or (self._model.is_copy and not now):
            tables = steps
        elif not now and self._model.store.run().get("left_at") == steps:
            tables = steps
        elif now >= max(saved.clock, 1):
            tables = steps + now - saved.clock
        self._pipeline.tables.keep_rows()
        if tables != own > steps and self._take_loaded_rows():
            tables = own
        if tables != max(own, steps):
            source = "their save" if own <= steps else "this worker's file"
            cause = "a new run" if plan.renews else "a deleted job"
            if self._model.store.run().get("unsaved_load"):
                cause = "a load without a save"
            doubt = (
                f"may have other steps, of which {cause} leaves no record"
                if tables is None
                else f"are at step {tables}"
            )
            warn(
                f"the dense layers of {name!r} resume from {source} of step "
                f"{max(own, steps)}, but the tables {doubt}. To make them "
                f"agree, restore a snapshot, or call {self._reset_run} and "
                "load a checkpoint that includes the tables"
            )

    def _take_loaded_rows(self) -> bool:
        """Returns whether this worker's checkpoint replaces all tables."""
        tables = self._pipeline.tables
        own = [rows for rows in tables.own_rows() if rows in tables.names]
        if not all(
            rows.is_preloaded
            and (rows.local.staged is not None or rows.local.pending)
            and binding.can_upload(rows, tables.loaded_moments(rows))
            for rows in own
        ):
            return False
        for rows in own:
            rows.role.admit(rows.loaded_origin)
            rows.prefer_loaded()
        self._notice.moments = notice.CHECKPOINT
        return bool(own)
