"""Begins a run whose dense layers are on the servers."""

from __future__ import annotations

import os

from paramo.cluster import Cluster
from paramo.errors import ParamoError
from paramo.job import Job
from paramo.torch import peers
from paramo.torch.messages import warn, warn_resumed
from paramo.torch.model import checks
from paramo.torch.model.adapt import Adaptation
from paramo.torch.model.bound import BoundModel
from paramo.torch.model.decision import Action, Progress, decide
from paramo.torch.model.store import Phase
from paramo.torch.names import find_table
from paramo.torch.servers.dense_set import DenseSet
from paramo.torch.step.table_set import TableSet


class Startup:
    """Weights that never trained give way to the model's own.

    Outside a job, that happens only at the first step, so that a process that
    merely predicts writes nothing.

    Attributes:
        action: valid after `open`.
    """

    def __init__(
        self, cluster: Cluster, name: str, dense: DenseSet, tables: TableSet
    ) -> None:
        self._cluster, self._name = cluster, name
        self._dense, self._tables, self._model = dense, tables, dense.model
        self._holds_own = self._resumed = False
        self._replaced_at: int | None = None  # see `_writes`
        self.has_loaded_moments = False
        self.action = Action.START

    def open(self, job: Job | None) -> bool:
        """Opens the dense tensors; returns whether they were trained.

        Args:
            job: the job that the optimizer has joined itself.
        """
        cluster, dense, tables = self._cluster, self._dense, self._tables
        model, existing = self._model, tables.existing
        dense.load_names()
        phase = model.store.phase() if model and dense.is_first else None
        phase = phase if phase is Phase.RESET else None
        action = self.action = decide(
            existing,
            phase,
            self._progress(existing),
            peers_train=peers.is_rejoining(cluster),
        )
        if action is Action.REJOIN and existing == "reset":
            warn(f'existing="reset" resumes, because {self._job_remedy()}')
        if action is Action.GIVE_WAY and job is not None:
            action = Action.RESET
            self._warn()
        elif action is Action.GIVE_WAY and not peers.shared_job(cluster):
            self._holds_own = os.getenv("RANK", "0") == "0"
        if action is Action.RESET:
            tables.existing = "reset"
            peers.once(cluster, lambda: self._reset(everything=bool(phase)))
            dense.load_names()
            if model:
                model.values.undo_load(dense.parameters())
        else:
            tables.existing = existing and "resume"
            if model and model.stored:
                self._resume(model, existing)
            elif dense.was_trained():  # only positions name its frozen layers
                dense.open(frozen=dense.stored_names())
            elif model and existing and peers.is_first(cluster):
                model.note_start()
        if job is not None and action is not Action.REJOIN:
            peers.once(cluster, self._create)
            dense.load_names()
        dense.open()
        resumed = dense.was_updated()
        if resumed and tables.existing is None:
            warn_resumed(self._name)
        self._resumed = resumed
        return resumed

    def load(self) -> None:
        """Binds the tables, and gives the model the weights to start from."""
        if not self._holds_own:
            pull = self._dense.pull()
            replaced = self._resumed and any(
                remote.differs_from_base(values) for remote, values in pull
            )
            pull.accept()
            self._tables.bind()
            self._replaced_at = self._writes() if replaced else None
            return
        own = {
            rows: rows.staged
            for rows in self._tables.groups()
            if rows.staged is not None and rows.is_bounded
        }
        for rows in own:
            rows.drive(rows.owner, "resume")
        self._tables.bind()
        for rows, (keys, values) in own.items():
            if not rows.pull(keys).equal(values):
                rows.stage((keys, values))
        for remote, values in self._dense.pull():
            remote.base = values
        self._holds_own = any(rows.staged for rows in own) or bool(
            self._dense.modified()
        )
        if self._holds_own:
            self._warn()

    @property
    def holds_own(self) -> bool:
        """Whether the model has weights that only its first step uploads."""
        return self._holds_own

    def before_step(self) -> None:
        self.settle()
        writes, self._replaced_at = self._replaced_at, None
        if (
            writes is not None
            and self.has_loaded_moments
            and (writes == self._writes())
        ):
            warn(
                f"{self._name!r} resumed the cluster's weights, but has loaded "
                'the moments of a checkpoint. Pass existing="reset" to start '
                "from the checkpoint's weights too"
            )

    def settle(self) -> None:
        """Uploads or discards the weights that `holds_own` refers to."""
        if not self._holds_own:
            return
        self._holds_own = False
        wins = self._is_untrained()  # another process may have begun since
        for rows in self._tables.groups():
            staged = rows.stage(None)
            if staged is not None and wins:
                rows.replace(*staged)
        if not wins:
            self._dense.refresh()
            self._dense.load_values()

    def _resume(self, model: BoundModel, existing: str | None) -> None:
        dense, rejoins = self._dense, self.action is Action.REJOIN
        if existing == "adapt" and not rejoins:
            peers.once(
                self._cluster,
                lambda: Adaptation(model).run(
                    dense.rules(), self._tables.rules()
                ),
            )
            dense.load_names()
        assert model.stored is not None
        held = set(dense.parameters())
        try:
            checks.check_fit(model.stored, model.parts, "servers", held)
        except ParamoError as error:
            if rejoins:
                error.hint += f"; but {self._job_remedy()}"
            raise
        if existing == "resume":
            present = {table["name"] for table in self._cluster.tables()}
            checks.check_complete(model.stored, model.parts, held, present)
        model.resume_tables()
        if not self._holds_own:
            dense.load_values()

    def _job_remedy(self) -> str:
        name = self._cluster._job.name if self._cluster._job else ""
        return (
            f"job {name!r} is unfinished. To start again, stop all workers and "
            f"call cluster.delete_job({name!r})"
        )

    def _writes(self) -> int:
        """Grows when the program loads dense parameters."""
        return sum(parameter._version for parameter in self._dense.remotes)

    def _reset(self, everything: bool) -> None:
        """Drops nothing if the new weights could not be created."""
        for rows in self._tables.groups():
            rows.check_options()
        self._dense.drop(everything)
        self._tables.reset_moments()

    def _create(self) -> None:
        self._dense.open()
        self._dense.record_names()

    def _progress(self, existing: str | None) -> Progress:
        if not (self._model and self._model.stored):
            return Progress.NOTHING
        if existing is None and self._is_untrained():
            return Progress.UNTRAINED
        return Progress.TRAINED

    def _is_untrained(self) -> bool:
        """Whether the cluster has this model, exactly as it was uploaded."""
        model, groups = self._model, self._tables.groups()
        if not (model and model.stored and model.stored.dense == "servers"):
            return False
        run = model.store.run()
        if run.get("step") or run.get("adapted") or self._dense.was_trained():
            return False
        exists = bool(self._dense.stored_names())
        for rows in groups:
            table = find_table(self._cluster, rows.name)
            uploads = int(rows.is_uploaded)  # they count as one update
            exists |= table is not None
            if table and any(
                batch.state["count"].max() > uploads
                for batch in table.scan(state=True)
            ):
                return False
        return exists

    def _warn(self) -> None:
        warn(
            f"the cluster's weights for {self._name!r} never trained, so this "
            'run starts from the model\'s. Pass existing="reset" to confirm, '
            'or existing="resume" to keep the cluster\'s'
        )
