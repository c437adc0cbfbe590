"""Keeps a start from reading a model that has parts of two states."""

from __future__ import annotations

import weakref

from paramo.errors import FailedPrecondition
from paramo.torch.step.table_set import TableSet
from paramo.torch.table.marks import WriteCheck


class MarkMatch:
    """Refuses reads while a table or the dense layers have the mark of an
    unfinished write. It replaces `StepMatch` for dense layers on the servers,
    which have every step."""

    def __init__(self, tables: TableSet, dense: WriteCheck) -> None:
        self._tables = tables
        self._dense = dense
        tables.role.match = weakref.ref(self)
        tables.role.awaits_load = True

    @property
    def is_refused(self) -> bool:
        return self._tables.role.awaits_load and self.error() is not None

    def error(self) -> FailedPrecondition | None:
        checks = self._dense, *(x.write_check for x in self._tables.names)
        errors = (x.find_error("read the model") for x in checks)
        return next(filter(None, errors), None)

    def check_state(self, was_refused: bool) -> None:
        if was_refused:
            raise FailedPrecondition(
                "the checkpoint was saved while the model was incomplete",
                action="load a checkpoint",
                hint="delete it, and load an earlier one",
            )
