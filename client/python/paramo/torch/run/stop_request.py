"""Holds one run's part in a request to stop training."""

from __future__ import annotations

import contextlib
import enum
import math
from dataclasses import dataclass, field


class RunStopped(SystemExit):
    """`paramo job stop` has stopped the run, so the program exits with 0.

    The run is saved and unfinished. Start the same program to continue the run.
    """

    def __init__(self, code: int = 0) -> None:
        super().__init__(code)

    def __str__(self) -> str:
        return "the job was stopped"


class Cause(enum.Enum):
    SIGTERM = enum.auto()
    JOB_STOP = enum.auto()


@dataclass
class StopRequest:
    """Tracks a stop from its request until the run has saved.

    Attributes:
        cause: is set once the workers stop at the end of this iteration.
        is_voted: the placement sets `cause`, and stops a loop over batches.
        stays_open: the program may still use the run after `paramo job stop`.
        has_saved: `paramo job stop` has saved the run, so it stays unfinished.
        steps_alone: this run's steps since the last step of a later run.
        idle_until: the time at which a worker without batches stops waiting.
        hooks: the hooks that stop the run at the next forward pass.
    """

    cause: Cause | None = None
    is_voted: bool = False
    stays_open: bool = False
    has_saved: bool = False
    steps_alone: int = 0
    idle_until: float = math.inf
    hooks: contextlib.ExitStack | None = field(default=None, repr=False)

    def remove_hooks(self) -> None:
        hooks = self.hooks
        self.hooks = None
        if hooks:
            hooks.close()
