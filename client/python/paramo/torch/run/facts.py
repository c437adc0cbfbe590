"""Defines the facts from which `plan.decide` plans a start and its loads."""

from __future__ import annotations

import enum
from typing import NamedTuple

from paramo.torch.model.store import Phase


class Kind(enum.Enum):
    """Names a placement."""

    SERVERS = enum.auto()
    HYBRID = enum.auto()
    REPLICATE = enum.auto()
    EXTERNAL = enum.auto()


class Occasion(enum.Enum):
    UNKNOWN = enum.auto()  # the run has no label
    RELAUNCH = enum.auto()  # no label, but the launcher has restarted the run
    CONTINUED = enum.auto()  # no label, but `continue_run` was called
    NEW = enum.auto()  # no worker has taken a step with the label
    RESTART = enum.auto()  # the label is that of the last run, if unfinished
    REPLACED = enum.auto()  # the same, but a later run has begun
    FINISHED = enum.auto()  # the run of the label has finished


class Survey(NamedTuple):
    """Describes the stored model, before the start has changed anything.

    Attributes:
        phase: None if no run has recorded one.
        is_under_way: this worker has joined a job that is past its start.
        how_to_end: says how to end the unfinished job or group.
        resets_untrained: the workers can discard an untrained model together.
        is_unrecorded: release 0.2.0 has left trained values, but no manifest.
    """

    is_stored: bool
    phase: Phase | None = None
    is_under_way: bool = False
    how_to_end: str = ""
    resets_untrained: bool = False
    is_unrecorded: bool = False


class Saved(NamedTuple):
    """Describes the cluster's dense layers, after any reset or adaptation.

    Attributes:
        has_rate: the saved state sets the learning rate.
        steps: the step of a group's save, or None if there is no such save.
        is_adapted: an adaptation has written the dense layers.
        tables_steps: the step of a hybrid's tables, if that is known.
    """

    has_weights: bool = True
    has_moments: bool = True
    has_rate: bool = False
    steps: int | None = None
    is_adapted: bool = False
    tables_steps: int | None = None


class Early(NamedTuple):
    """Describes what the script has loaded before the start. A load into a
    plain module leaves no trace, so the dense weights are not listed.

    Attributes:
        has_state: the optimizer has loaded a state.
        steps, epoch: the step and the epoch of the loaded position.
        tables: the number of tables whose modules hold loaded rows.
        has_whole_tables: all tables could start from the loaded states.
    """

    has_state: bool = False
    has_moments: bool = False
    has_position: bool = False
    steps: int = 0
    epoch: int = 0
    tables: int = 0
    has_whole_tables: bool = False


class Checkpoint(NamedTuple):
    """Relates the origin of a checkpoint to the model's starts.

    Attributes:
        last_step: the result of `Starts.last_step` for the checkpoint's start.
        is_forgotten: the checkpoint has steps of this run in this cluster, but
            the trained model does not know that the run has begun.
        discards: the labels of the later runs that have finished.
    """

    model: str
    run: str | None
    steps: int
    last_step: float | None = None
    is_forgotten: bool = False
    discards: tuple[str, ...] = ()


class LateState(NamedTuple):
    """Describes a load of an optimizer's state after the start.

    Attributes:
        model_steps: the model's step before the load.
        steps, epoch: the step and the epoch of the state's position. Without a
            position, `steps` is None.
        data: the kind of data in the position's ledger, or "" without a ledger.
        checkpoint: only a state of dense="external" records its origin.
        is_accepted: the result of `Team.prepare_assign`.
        peers_read: workers that do not load the state are taking batches.
        has_read: a worker that loads the state has taken a batch.
        has_stepped: this worker has taken a step.
        is_of_earlier_run: the state precedes a labelled run that continues a
            model. Only PyTorch's format needs this.
    """

    model_steps: int
    steps: int | None = None
    epoch: int = 0
    data: str = ""
    checkpoint: Checkpoint | None = None
    is_accepted: bool = True
    peers_read: bool = False
    is_in_loop: bool = False
    has_read: bool = False
    has_stepped: bool = False
    is_of_earlier_run: bool = False


class Facts(NamedTuple):
    """Holds all inputs of a plan, in the order in which a run learns them.

    Attributes:
        tables, parameters: the module's numbers of tables and dense parameters.
        is_rerun: the last attempt has failed, or this thread has just ended it.
        abandons: `abandon=True` applies.
        last_run: the label of the model's last run, while a label is admitted.
        is_last_open: that run has trained, and could still continue.
        is_listed: an earlier start has listed the label, and took no step.
        is_trained: the stored model has taken a step. The start checks this
            only if the answer changes the action.
        has_peers: other workers or optimizers train the model. The start
            checks this under the same condition.
        has_dense_layers: a resume takes the dense layers from the cluster.
        saved: None until the start has looked for stored dense layers.
        data: the kind of data in the stored position, or "". The start reads
            the position only if another position may replace it.
        separate: the tables that do not follow the model, because they are
            shared or empty, or their modules have an `existing=` of their own.
        missing: the dense tensors that a resumed model has never stored.
        has_new_scheduler: the servers' save lacks the script's scheduler.
        is_mixed: a hybrid has resumed dense layers of another step than its
            tables.
        keeps_tables: `keep_tables=True` applies.
        checkpoint: the origin of the weights that the script has loaded last.
        loaded_tables, loaded_parameters: the numbers of tables and dense
            parameters that have taken loaded weights.
        has_ignored_rows: the team has not accepted a load into a table.
        lacks_schedule: the script has not loaded its `scheduler=`.
        continues_schedule: the script has loaded its own scheduler.
        has_set_rate: the script has set the rate since the start or its load.
    """

    name: str
    label: str | None
    existing: str | None
    kind: Kind
    tables: int
    parameters: int
    early: Early
    is_rerun: bool = False
    abandons: bool = False
    last_run: str | None = None
    is_last_open: bool = False
    occasion: Occasion = Occasion.UNKNOWN
    is_listed: bool = False
    survey: Survey = Survey(is_stored=False)
    is_trained: bool = True
    has_peers: bool = False
    has_dense_layers: bool = True
    saved: Saved | None = None
    data: str = ""
    separate: tuple[str, ...] = ()
    missing: tuple[str, ...] = ()
    has_new_scheduler: bool = False
    is_mixed: bool = False
    keeps_tables: bool = False
    checkpoint: Checkpoint | None = None
    loaded_tables: int = 0
    loaded_parameters: int = 0
    has_ignored_rows: bool = False
    states: tuple[LateState, ...] = ()
    lacks_schedule: bool = False
    continues_schedule: bool = False
    has_set_rate: bool = False
