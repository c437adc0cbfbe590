"""Connects a table's checkpoints with the run that trains the table."""

from __future__ import annotations

import contextlib
import weakref
from collections.abc import Callable
from typing import Any

from paramo.errors import ParamoError
from paramo.internal import Link
from paramo.torch.messages import warn
from paramo.torch.model import runs, separation
from paramo.torch.model.bound import BoundModel
from paramo.torch.model.starts import Starts
from paramo.torch.run.facts import Checkpoint
from paramo.torch.run.recorder import RunRecorder
from paramo.torch.run.state import RunState
from paramo.torch.table import sharing
from paramo.torch.table.role import Origin, Role
from paramo.torch.table.rows import Rows
from paramo.torch.team import team_of

_LOAD_TOGETHER = (
    "load it on all workers of a BSP job, which gives the model a table of its "
    'own, or load it before distribute and pass existing="reset"'
)


class RunRole(Role):
    """Checks a table's loads against its run. The tables keep the role after
    the run has ended, so the role refers to the module only weakly."""

    def __init__(
        self, state: RunState, model: BoundModel, recorder: RunRecorder
    ):
        super().__init__(state.cluster, model.name)
        self.sharing = model.sharing
        self.starts = Starts(model.store, state.label)
        self._store = model.store
        self._later_runs = model.later_runs
        self._cluster = state.cluster
        self._label = state.label
        self._progress = state.progress
        self._state = weakref.ref(state)
        self._model = weakref.ref(model)
        self._recorder = weakref.ref(recorder)
        self._has_dense = any(True for _ in model.parts.dense())
        self._steps_at_start = self._run_steps = 0
        self._has_peers = self._is_open = self._has_ended = False
        self._known: tuple[object, Checkpoint] | None = None
        self._loaded: set[int] = set()  # the numbers of tables
        self._not_reset: set[str] = set()  # tables that have ignored a reset

    @property
    def steps(self) -> int:
        return self._progress.steps

    def is_untrained(self) -> bool:
        is_new = self._steps_at_start == 0
        return is_new and bool(self._loops_before_first_step())

    def has_later_run(self, is_lookup: bool) -> bool:
        return self.is_detached and self._later_runs.exist(is_lookup)

    def note_other_run(self) -> None:
        self._later_runs.forget()

    def begin(self, has_peers: bool) -> None:
        """Opens the role, at the end of the start."""
        self._steps_at_start = self.steps
        self._has_peers = has_peers
        self._is_open = True
        self.starts.begin()
        self.sharing.forget()
        if (
            self._label
            and (recorder := self._recorder())
            and not recorder.steps
        ):
            team_of(self._cluster).allow_loads()

    def end(self) -> None:
        if recorder := self._recorder():
            self._run_steps = recorder.steps
        self._is_open = False
        self._has_ended = True
        self.is_detached = self._has_dense

    def origin(self) -> Origin | None:
        """Returns the origin, and lists this start once it has taken steps."""
        if self._is_open and (recorder := self._recorder()):
            self._run_steps = recorder.steps
        self.list_start()
        match = self.match()
        return {
            **({"is_mixed": True} if match and match.is_refused else {}),
            "cluster": f"{Link(self._cluster).native.id:x}",
            "model": self.model,
            "run": self._label,
            "start": self.starts.start,
            "steps": self.steps,
            "run_steps": self._run_steps,
        }

    def list_start(self) -> None:
        if self.steps != self._steps_at_start:
            with contextlib.suppress(ParamoError):
                self.starts.list_start(self._has_peers)

    def note_snapshot(self, url: str) -> None:
        self.starts.note_store(url)

    def admit(self, origin: Origin | None) -> None:
        """Lets even a restarted hybrid load its model's own checkpoint."""
        if origin and not self._has_ended and self._recorder():
            self.look_up(origin)
            if origin.get("model") == self.model:
                team_of(self._cluster).allow_loads()

    def look_up(self, origin: Origin) -> Checkpoint:
        """Relates a checkpoint to the model's starts. A stored checkpoint
        may have only the label and the steps.

        Raises:
            FailedPrecondition: the checkpoint's training has been undone, or
                the load would discard finished runs.
        """
        start = origin.get("start")
        run = origin["run"]
        steps = origin["steps"]
        if (match := self.match()) and start != self.starts.start:
            match.check_state("is_mixed" in origin)
        if self._known and self._known[0] == (start, run, steps):
            return self._known[1]
        state = self._state()
        recorder = self._recorder()
        assert state and recorder
        cluster = f"{Link(self._cluster).native.id:x}"
        is_forgotten = bool(
            recorder.label
            and run == self._label
            and origin["run_steps"]
            and origin.get("cluster", cluster) == cluster
            and self._steps_at_start
            and recorder.label.is_new()
        )
        model = origin.get("model", self.model)
        last = self.starts.last_step(start)
        is_reset = state.decision.plan.facts.existing == "reset"
        is_own = origin.get("model") == self.model and run != self._label
        later = runs.finished_after(self._store, run) if is_own else ()
        later = () if is_reset else later
        checkpoint = Checkpoint(model, run, steps, last, is_forgotten, later)
        state.decision.consider(checkpoint=checkpoint)
        if later:
            runs.forget(self._store, later)
        self._known = (start, run, steps), checkpoint
        return checkpoint

    def after_rows(self, rows: Rows, is_taken: bool) -> None:
        """Reports a table's load to the plans of all the model's optimizers."""
        state = self._state()
        if self._has_ended or not (state and self._recorder()):
            return
        origin = rows.loaded_origin
        checkpoint = None
        # `dcp.load` fills a state of this start, and leaves that origin.
        if origin and origin.get("start") != self.starts.start:
            checkpoint = self.look_up(origin)
        for run in state.model_runs():
            if rows in run.pipeline.tables.names:
                run.role._loaded |= {rows.number} if is_taken else set()
                run.state.decision.learn(
                    checkpoint=checkpoint,
                    loaded_tables=len(run.role._loaded),
                    has_ignored_rows=not is_taken,
                )

    def claim(self, rows: Rows, differs: Callable[[], bool]) -> bool:
        model = self._model()
        team = team_of(self._cluster)
        keys = (
            {x: key for key, x in model.parts.tables.items()} if model else {}
        )
        if model is None or rows not in keys or not self._is_open:
            return super().claim(rows, differs)
        if not team.load_together():
            # Refuses at the first table, so that no table changes.
            for each in keys:
                if each is not rows and each.gradient.handle.requires_grad:
                    self.sharing.check(each.name, "the load", _LOAD_TOGETHER)
            if (user := self.sharing.user_of(rows.name)) and differs():
                raise sharing.refusal(
                    rows.name, user, "the load", _LOAD_TOGETHER
                )
            return user is None
        shared = rows.name
        declared = rows.spec.declared
        other = team.agree_on(declared, lambda: self.sharing.user_of(shared))
        if other is None:
            return True

        def separate() -> None:
            if differs():
                separation.copy_own(model, keys[rows], other)

        team.write_once(declared, separate)
        separation.follow(model, keys[rows])
        return rows.name != shared

    def admit_reset(self, table: str) -> bool:
        if self.ignores_write(table, is_reset=True):
            return False
        if any(x.epoch for x in self._loops_before_first_step()):
            team_of(self._cluster).allow_loads()
        return True

    def ignores_write(self, table: str, is_reset: bool) -> bool:
        """A restart repeats the code that precedes its epoch's loop. A reset in
        that code is due only if the epoch has not begun. The writes that follow
        it, as in `normal_().mul_(0.1)`, would change the trained rows."""
        if not (is_reset or table in self._not_reset):
            return False
        loops = self._loops_before_first_step()
        begun = [x for x in loops if x.resumes_within_epoch()]
        if begun and table not in self._not_reset:
            warn(
                f"the run resumes within epoch {begun[0].epoch}, so {table} "
                "ignores this reset, which would erase that epoch's training, "
                "and further writes before the loop. To reset the table now, "
                "start a new run="
            )
            self._not_reset.add(table)
        return bool(begun)

    def _loops_before_first_step(self) -> list[Any]:
        """Returns the `Batches` of the model's runs until this process takes a
        step. `steps` would also count those of a loaded checkpoint."""
        state = self._state()
        runs = state.model_runs() if state and self._is_open else []
        has_stepped = any(run.pipeline.steps.count for run in runs)
        return [] if has_stepped else [run.batches for run in runs]

    def await_versions(self) -> None:
        if model := self._model():
            model.publisher.wait()

    def before_load(self) -> None:
        if model := self._model():
            model.note_load()
            if self._steps_at_start:
                self._later_runs.mark()

    def before_write(self) -> None:
        model = self._model()
        state = self._state()
        has_stepped = self._is_open and self.steps != self._steps_at_start
        if not (model and state and has_stepped and self._has_dense):
            return
        model.note_load()
        for run in state.model_runs():
            if dense := run.pipeline.dense:
                dense.mark_until_upload()
