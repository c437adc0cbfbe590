"""The objects that a run and its placement both work on."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from torch.optim import Optimizer

from paramo.cluster import Cluster
from paramo.torch.data.position import Position
from paramo.torch.messages import check_count
from paramo.torch.model.bound import BoundModel
from paramo.torch.model.finite import SaveGuard
from paramo.torch.run.notice import StartNotice
from paramo.torch.run.roll import Roll
from paramo.torch.run.stopping import Stopping
from paramo.torch.run.timing import Timing
from paramo.torch.step.pipeline import Pipeline


@dataclass(frozen=True)
class Policy:
    """The differences between the optimizers that released programs rely on.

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


class Interval:
    """Tells when the steps have passed a multiple of `checkpoint_steps`."""

    def __init__(self, every: int | None, progress: Position) -> None:
        if every is not None:
            check_count("checkpoint_steps", every)
        self.every, self._progress = every, progress
        self._last: int | None = None

    def is_due(self) -> bool:
        if not self.every or self._last is None:
            return False
        return self._progress.steps // self.every > self._last // self.every

    def restart(self) -> None:
        self._last = self._progress.steps

    def expire(self) -> None:
        """Makes a save due now."""
        self._last = self._progress.steps - (self.every or 0)


@dataclass(frozen=True)
class RunState:
    """Attributes:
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
    interval: Interval
    guard: SaveGuard
    label: str | None
    roll: Roll
    stopping: Stopping
    notice: StartNotice
