"""Keeps dense layers of another step away from a restart's tables."""

from __future__ import annotations

import weakref

from paramo.errors import FailedPrecondition
from paramo.torch.messages import warn
from paramo.torch.run.plan import Source
from paramo.torch.run.state import RunState

_LOAD = "load a checkpoint of the model and the optimizer after distribute"
_KEEP = "To go on with dense layers of another step, pass keep_tables=True"
_UNLOADED = Source.SCRIPT, Source.CLUSTER


class StepMatch:
    """The cluster has the tables of every step, but dense layers only of a
    save. If that save is of another step, the program must load both from one
    checkpoint.

    Args:
        keeps_tables: the program has asked for dense layers of another step.
    """

    def __init__(self, state: RunState, keeps_tables: bool) -> None:
        self._state = state
        self._keeps_tables = keeps_tables
        self._problem = ""
        state.pipeline.tables.role.match = weakref.ref(self)

    def await_load(self, problem: str) -> None:
        """Notes that the start has resumed no whole state."""
        self._problem = problem
        self._state.pipeline.tables.role.awaits_load = True

    @property
    def is_refused(self) -> bool:
        return self._lacks_load() and not self._keeps_tables

    def check(self) -> bool:
        """Called before a step, a save and the run's end. Returns whether the
        run has only now got a state that it may train.

        Raises:
            FailedPrecondition: the dense layers are not of the tables' step.
        """
        if not self._problem:
            return False
        if self.is_refused:
            raise self.error()
        lacks_load = self._lacks_load()
        problem = self._problem
        self._problem = ""
        self._state.pipeline.tables.role.awaits_load = False
        if lacks_load:
            warn(f"{problem}. keep_tables=True accepts that")
        return True

    def error(self) -> FailedPrecondition:
        return FailedPrecondition(
            self._problem,
            action=f"continue model {self._state.name}",
            hint=f"{_LOAD}. Without a checkpoint, start anew with a new "
            f'run= and existing="reset". {_KEEP}',
        )

    def check_state(self, was_refused: bool) -> None:
        """Raises FailedPrecondition for a state that was saved while
        `is_refused`, whose dense layers therefore do not fit its tables."""
        if was_refused and not self._keeps_tables:
            raise FailedPrecondition(
                "the checkpoint was saved after a restart that had loaded "
                "nothing, so its dense layers are not of its tables' step",
                action=f"load a checkpoint into model {self._state.name}",
                hint=f"delete it, and {_LOAD}. {_KEEP}",
            )

    def _lacks_load(self) -> bool:
        if not self._problem:
            return False
        plan = self._state.decision.plan
        facts = plan.facts
        needs_tables = facts.tables and not self._keeps_tables
        lacks_tables = needs_tables and plan.weights.tables in _UNLOADED
        lacks_dense = facts.parameters and plan.weights.dense in _UNLOADED
        return bool(lacks_tables or lacks_dense)
