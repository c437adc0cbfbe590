"""Sets the state that a group starts from, on the member that leads it."""

from __future__ import annotations

from typing import Any

from paramo.internal import Link
from paramo.model_state import difference
from paramo.torch.allreduce.saves import Save
from paramo.torch.allreduce.team import GroupTeam
from paramo.torch.data.position import PLACEMENT, Position
from paramo.torch.data.stored import StoredKeeper
from paramo.torch.messages import invalid
from paramo.torch.model.bound import BoundModel
from paramo.torch.model.store import NEEDS_LABEL, Phase
from paramo.torch.names import positional_tensors
from paramo.torch.run.facts import Saved, Survey
from paramo.torch.run.placement import StartPlacement
from paramo.torch.run.plan import Source, StartPlan
from paramo.torch.run.state import RunState
from paramo.torch.table.rules import combined
from paramo.torch.table.spec import Winner

# The run's field that says how its dense layers differ from its tables. It
# outlasts saves and restarts, until the program repairs or accepts that state.
MIXED = "mixed"


class Startup(StartPlacement):
    """Loads the last save, or keeps the worker's own state, as planned."""

    def __init__(self, state: RunState, model: BoundModel, team: GroupTeam):
        super().__init__(state)
        self._model = model
        self._team = team
        self._job = team.member.job
        self._replica = team.member.replica
        self._saves = team.member.saves
        self._pipeline = state.pipeline
        self._progress = state.progress
        # From a checkpoint that the program has loaded into its optimizer.
        self._loaded = state.optimizer.param_groups[0].pop(PLACEMENT, None)
        self._saved: Save | None = None  # from `survey` to `load`
        self._reset_run = f"paramo.torch.reset_run({model.name!r})"

    @property
    def team(self) -> GroupTeam:
        return self._team

    def has_dense_layers(self) -> bool:
        return self._saved is not None

    def survey(self) -> Survey:
        model = self._model
        phase = self._model.store.phase()
        is_reserved = phase is Phase.CONTINUED and not self._state.label
        is_reserved = is_reserved and model.store.run().get(NEEDS_LABEL, False)
        if phase is Phase.FINISHED or is_reserved:
            raise self._saves.status.refusal()
        model.reload()
        self._saved = None if phase is Phase.RESET else self._saves.read()
        how_to_end = f"stop all workers and call {self._reset_run}"
        is_stored = bool(model.stored or phase)
        return Survey(is_stored, phase, False, how_to_end)

    def is_trained(self) -> bool:
        saved = self._saved
        has_clock = self._job and self._job.first_clock
        return not self._model.store.phase() or bool(
            saved and (saved.steps or has_clock)
        )

    def reset(self, plan: StartPlan) -> None:
        model = self._model
        tensors = positional_tensors(model.cluster, model.name)
        Link(model.cluster).drop_tables(tensors)
        model.reset(list(model.entries), with_state=True)

    def before_new_rules(self, plan: StartPlan) -> None:
        if not plan.adapts:
            self.check(plan, self._saves.read())

    def can_load(self, plan: StartPlan, training: Any) -> bool:
        return not self.difference(plan, training)

    def renew(self) -> None:
        self._saves.save(left_at=self._state.progress.steps)

    def difference(self, plan: StartPlan, training: Any) -> str | None:
        """Returns why the replica cannot load this part of a save."""
        training = self._fitted(plan, training)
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
                "use that run's model, optimizer, scheduler=, scaler= and "
                "state=, or evaluate with paramo.torch.attach. To change the "
                'stored model, pass existing="adapt"; to discard it, pass '
                f'existing="reset" in a new run=, or call {self._reset_run}',
            )

    def find_saved(self, plan: StartPlan) -> Saved:
        if not plan.keeps:
            self._saved = None
        elif plan.adapts:
            self._saved = self._saves.read()
        saved = self._saved
        run = self._model.store.run()
        return Saved(
            has_moments=run.get("moments", True),
            has_rate=not (saved and self._is_changed(plan, saved.training)),
            steps=saved.steps if saved else None,
            is_adapted=bool(run.get("adapted")),
            tables_steps=self._tables_steps(plan, saved),
        )

    def load(self, plan: StartPlan) -> None:
        model = self._model
        saves = self._saves
        saved = self._saved
        self._saved = None
        self.check(plan, saved)
        has_moments = plan.moments.dense is Source.CLUSTER
        is_loaded = saved is not None and plan.weights.dense is Source.CLUSTER
        if saved and is_loaded:
            self._load_save(saved, has_moments, plan)
        elif plan.weights.dense is Source.CLUSTER:
            self._load_adapted(model.store.run(), plan.renews)
        if self._loaded and not is_loaded:
            self._replica.load_own(self._loaded, takes_residuals=True)
        run: dict[str, Any] = {NEEDS_LABEL: None}
        if self._job:
            run[MIXED] = self._choose_rows(plan, saved)
            self._pipeline.tables.bind()
        elif plan.adapts and not self._progress.data:
            self._take_stored_position()
            if plan.renews:
                self._progress.assign(self._progress.renewed())
        # A job that has begun anew needs a save, which a new run makes anyway.
        is_current = saved and (plan.renews or saves.clock() >= saved.clock)
        with model.store.combining():
            if self._job and not (is_loaded and is_current):
                saves.save(left_at=self._progress.steps)
            saves.residuals.resume(has_moments)
            run |= {"phase": Phase.UNFINISHED.value, "owner": saves.owner}
            model.record(run=run)

    def _is_changed(self, plan: StartPlan, saved: Any) -> bool:
        return plan.adapts and saved["signature"] != self._replica.signature()

    def _fitted(self, plan: StartPlan, saved: Any) -> Any:
        """Other extras restart the schedule, but keep moments and position."""
        if self._is_changed(plan, saved) and not plan.renews:
            renewed = self._replica.renewed(saved)
            return renewed | {"progress": saved["progress"]}
        return self._replica.renewed(saved) if plan.renews else saved

    def _load_save(self, saved: Save, moments: bool, plan: StartPlan) -> None:
        optimizer = self._replica.optimizer
        own = [dict(group) for group in optimizer.param_groups]
        training = self._fitted(plan, saved.training)
        self._replica.load(saved.tensors, training, moments)
        if plan.adapts:  # only the rate is state of the run
            kept = {"params", "lr", "initial_lr", combined.WARMUP}
            for group, given in zip(optimizer.param_groups, own, strict=False):
                for key in given.keys() - kept:
                    group[key] = given[key]
            self._saves.save()

    def _load_adapted(self, run: dict[str, Any], renews: bool) -> None:
        """Starts from the values that an adaptation has kept."""
        model = self._model
        replica = self._replica
        model.values.load(model.parts, {}, dict(model.parts.dense()))
        model.values.load_extra(model.parts)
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

    def _tables_steps(self, plan: StartPlan, saved: Save | None) -> int | None:
        """Returns the step of a hybrid's tables, if that is known."""
        run = self._model.store.run()
        if not (saved and self._job) or run.get("unsaved_load"):
            return None
        now = self._job.first_clock
        steps = saved.steps
        if plan.facts.survey.phase is Phase.CONTINUED:
            return steps
        if not now and run.get("left_at") == steps:
            return steps
        return steps + now - saved.clock if now >= max(saved.clock, 1) else None

    def _choose_rows(self, plan: StartPlan, saved: Save | None) -> str | None:
        """Gives the tables their planned rows. If those rows may be of another
        step than the dense layers, it returns a description of that."""
        own = plan.facts.early.steps
        has_layers = any(x.requires_grad for x in self._replica.parameters)
        if saved is None:
            for rows in self._pipeline.tables.own_rows():
                is_loaded = rows.local.staged is not None or rows.local.pending
                if own and has_layers and not is_loaded:
                    return (
                        f"start from a checkpoint of step {own}, but table "
                        f"{rows.name} does not"
                    )
            return None
        assert plan.facts.saved is not None
        tables = plan.facts.saved.tables_steps
        self._pipeline.tables.keep_rows()
        if plan.weights.tables is not Source.CLUSTER:
            for rows in self._pipeline.tables.own_rows():
                if rows in self._pipeline.tables.names:
                    rows.role.admit(rows.loaded_origin)
                    rows.winner = Winner.LOCAL  # undoes `keep_rows`
            return None
        steps = max(own, saved.steps)
        if tables == steps or not has_layers:
            return self._model.store.run().get(MIXED)
        found = "may have others" if tables is None else f"are at step {tables}"
        return f"resume at step {steps}, but the tables {found}"
