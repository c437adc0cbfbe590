"""Holds the objects that a run and its placement both work on."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from torch.optim import Optimizer

from paramo.cluster import Cluster
from paramo.torch.data.position import Position
from paramo.torch.model.bound import BoundModel
from paramo.torch.model.finite import SaveGuard
from paramo.torch.registry import registry
from paramo.torch.run.decision import Decision
from paramo.torch.run.epochs import EpochSchedule
from paramo.torch.run.job_listing import JobListing
from paramo.torch.run.last_step import LastStep
from paramo.torch.run.periodic import PeriodicSaves
from paramo.torch.run.stop_request import StopRequest
from paramo.torch.run.timing import Timing
from paramo.torch.step.pipeline import Pipeline


@dataclass(frozen=True)
class Policy:
    """Lists the differences between the optimizers that programs rely on.

    The defaults are those of `DistributedOptimizer`.

    Attributes:
        has_tables: otherwise the run sends no steps and shares nothing with the
            other runs of its connection.
        repeats_closure: the wrapped optimizer evaluates a step's closure.
        returns_ack: `step` returns the push's `Ack` unless it has a closure.
        saves_together: a save that the program asks for needs the peers.
            Otherwise only a worker that has stepped saves.
        resumes_all: "resume" refuses a stored model that lacks a parameter.
        owns_epoch: the workers count the epochs, and `state_dict` always has
            the position. Otherwise the ledger has it.
        stops_at_forward: outside `batches`, SIGTERM waits for the next forward
            pass, which shows that the loop has stepped its scheduler.
        defers_errors: as with a label, a step that may have reached a shard is
            completed, and the next call raises its error.
        handles_sigterm: otherwise that signal is left to the program.
    """

    has_tables: bool = True
    repeats_closure: bool = False
    returns_ack: bool = True
    saves_together: bool = False
    resumes_all: bool = True
    owns_epoch: bool = False
    stops_at_forward: bool = False
    defers_errors: bool = False
    handles_sigterm: bool = True


@dataclass(frozen=True)
class RunState:
    """Holds the objects of one run.

    Attributes:
        optimizer: the one that the program has built.
        model: None for a `DistributedOptimizer` without `model=`.
        extras: `scheduler=`, `scaler=` and `state=`, by their arguments' names.
        label: of the run, if it has one.
    """

    policy: Policy
    cluster: Cluster
    name: str
    optimizer: Optimizer
    model: BoundModel | None
    extras: dict[str, Any]
    pipeline: Pipeline
    timing: Timing
    progress: Position
    periodic: PeriodicSaves
    guard: SaveGuard
    label: str | None
    listing: JobListing
    stop: StopRequest
    decision: Decision
    epochs: EpochSchedule
    last_step: LastStep

    def model_runs(self) -> list[Any]:
        """Returns the model's open runs, one for each optimizer."""
        found = registry(self.cluster).runs
        return [run for run in found if run.state.model is self.model]

    def check_copies(self) -> None:
        """Raises InvalidArgument if a write to the model's state dict has left
        the module with parts of two states."""
        for rows in self.pipeline.tables.names:
            rows.checks.copies.check()

    @property
    def records_origin(self) -> bool:
        """Whether the model's state names this run in its metadata."""
        return bool(self.pipeline.tables.names) or not self.policy.has_tables
