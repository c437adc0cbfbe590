"""Loads the dense layers that the servers have."""

from __future__ import annotations

from torch import Tensor

from paramo.internal import Link
from paramo.row_state import State
from paramo.torch.data.stored import RECORD
from paramo.torch.model.adapt import has_rule
from paramo.torch.run.plan import Source, StartPlan
from paramo.torch.run.start import warn_of_untrained
from paramo.torch.run.start_table import TRAINED, Action
from paramo.torch.run.state import RunState
from paramo.torch.servers.dense_set import DenseSet
from paramo.torch.table.checkpoints import checkpoint
from paramo.torch.table.checkpoints.model_load import ModelLoad
from paramo.torch.table.marks import Marks
from paramo.torch.table.rows import Rows
from paramo.torch.table.rules import translate
from paramo.torch.table.spec import Winner
from paramo.torch.team import team_of


class Startup:
    """Weights that never trained give way to the model's own.

    Outside a job, that happens only at the first step, so that a process that
    merely predicts writes nothing.

    Attributes:
        holds_own: the model has weights that only its first step uploads.
    """

    def __init__(self, state: RunState, dense: DenseSet) -> None:
        self._state = state
        self._model = state.model
        self._dense = dense
        self._tables = state.pipeline.tables
        self._loaded: set[Rows] = set()  # the tables that the script has loaded
        self.holds_own = self.has_loaded_moments = self._resumed = False
        self._has_stepped = False
        self._moments: dict[Tensor, dict[str, State]] = {}

    def share_early_state(self) -> None:
        """Gives a new model the moments and the position that the leader has
        loaded. A later upload would wait for peers that have loaded nothing."""
        cluster = self._state.cluster
        states = self._state.optimizer.state
        remotes = self._dense.remotes.items()
        loaded = [(remote, states.pop(p, None)) for p, remote in remotes]
        if self._resumed or not team_of(cluster).is_leader:
            return
        with Link(cluster).outside_job():
            for remote, state in loaded:
                if state and translate.is_started(state, remote.rule):
                    remote.assign(state)
        self.store_position()

    def store_position(self) -> None:
        """Stores a position that was loaded before the start. The leader calls
        it while the peers wait, because they may have loaded nothing."""
        if self._model and self._state.decision.plan.position is Source.EARLY:
            ledger = self._state.progress.ledger()
            self._model.store.write({RECORD: ledger.encode().encode()})

    def hold_moments(self) -> None:
        """Reads them from tensors that are about to be replaced."""
        cluster = self._state.cluster
        rules = self._dense.rules()
        tables = {table["name"]: table for table in cluster.tables()}
        for name, parameter, _ in self._dense.listed():
            rule = rules[parameter]
            if name in tables and tables[name]["rule"] == rule.name:
                if not has_rule(cluster.table(name), rule):
                    values, states = Link(cluster).open_tensor(name).read()
                    if values[""].shape == (parameter.shape or (1,)):
                        self._moments[parameter] = states

    def return_moments(self) -> None:
        link = Link(self._state.cluster)
        with link.outside_job():
            while self._moments:
                parameter, states = self._moments.popitem()
                if remote := self._dense.remotes.get(parameter):
                    tensor = link.open_tensor(remote.name)
                    for key in "step", "count", "last_use":  # blocks may differ
                        states[""][key] = states[""][key].max()
                    tensor.assign(tensor.pull(codec="f32"), states)

    def load_values(self, plan: StartPlan) -> None:
        """Sets the parts of the model that no pull updates."""
        model = self._model
        dense = self._dense
        survey = plan.facts.survey
        if plan.action is Action.GIVE_WAY:
            self.holds_own = plan.weights.dense is Source.SCRIPT
        if plan.action is Action.RESET:
            if model:
                model.values.undo_load(dense.parameters())
        elif not survey.is_stored:
            if survey.is_unrecorded:  # only positions name frozen layers
                dense.open(frozen=dense.stored_names())
        elif not self.holds_own:
            dense.load_values()

    def open(self) -> None:
        self._dense.open()
        self._resumed = self._dense.was_updated()

    def load_weights(self) -> None:
        """Binds the tables, and gives the model the weights to start from."""
        dense = self._dense
        if self.holds_own:
            self._compare_own()
        else:
            dense.refresh()
            self._tables.bind()
        for parameter in dense.remotes if self._resumed else ():
            self._state.optimizer.state.pop(parameter, None)
        if not self.holds_own:
            dense.upload_changes()
        dense.record_names()

    def before_step(self) -> None:
        if not self._has_stepped:
            self._dense.check_defined()
            self._has_stepped = True

    def settle(self) -> None:
        """Uploads or discards the weights that `holds_own` refers to."""
        if not self.holds_own:
            return
        self.holds_own = False
        self._loaded.update(x for x in self._tables.groups() if x.was_loaded)
        if not self.is_untrained():  # another process has begun since
            self.holds_own = True
            raise TRAINED.error(self._state.decision.plan.facts)
        with ModelLoad(self._dense.remotes):
            for rows in self._tables.groups():
                if (staged := rows.local.take()) is not None:
                    checkpoint.replace_rows(rows, *staged)

    def _compare_own(self) -> None:
        own = {
            rows: rows.local.staged
            for rows in self._tables.groups()
            if rows.local.staged is not None and rows.spec.is_bounded
        }
        others = (x for x in self._tables.groups() if x not in own)
        self._loaded.update(x for x in others if x.is_preloaded)
        for rows in own:
            rows.drive(rows.owner, Winner.CLUSTER)
        self._tables.bind()
        for rows, (keys, values) in own.items():
            if not rows.pull(keys).equal(values):
                rows.local.staged = keys, values
        for remote, values in self._dense.pull():
            remote.base = values
        has_rows = any(rows.local.staged for rows in own)
        self.holds_own = has_rows or bool(self._dense.modified())
        if self.holds_own:
            warn_of_untrained(self._state.name)

    def is_untrained(self) -> bool:
        """Whether the cluster has this model, exactly as it was uploaded.
        This worker's own loads do not count as training."""
        model = self._model
        if not (model and model.stored and model.stored.dense == "servers"):
            return False
        run = model.store.run()
        if run.get("step") or run.get("adapted") or self._dense.was_trained():
            return False
        exists = bool(self._dense.stored_names())
        marks = Marks(self._state.cluster)
        for rows in self._tables.groups():
            table = rows.target.find()
            uploads = int(rows.local.is_whole)  # they count as one update
            exists |= table is not None
            # Each repetition of an unfinished upload counts as another update.
            if rows in self._loaded or marks.is_uploading(rows.name):
                continue
            if table and any(
                batch.state["count"].max() > uploads
                for batch in table.scan(state=True)
            ):
                return False
        return exists
