"""Tells a module whose run has ended that another run has changed the model."""

from __future__ import annotations

import contextlib
import secrets
import time
from collections.abc import Mapping
from typing import Any

from paramo.errors import ParamoError
from paramo.torch.model.store import ModelStore
from paramo.torch.table.rows import all_rows

_TRAINER = "trainer"  # a field of the run's record
# A read of that record takes three round trips, and a lookup takes one.
_TRUSTED_SECONDS = 1.0


class LaterRuns:
    """A closed module keeps its dense layers, but reads the cluster's tables.
    A run that resumes therefore stores a token before it changes those."""

    def __init__(self, store: ModelStore) -> None:
        self._store = store
        self._token = secrets.token_hex(8)
        self._is_marked = False
        self._found: str | None = None  # the token of the run before
        self._own: set[str | None] = set()  # empty if the end is unknown
        self._exist = False
        self._trusted_until = 0.0

    def mark(self) -> None:
        """Makes this run a later one for the modules of the earlier runs."""
        if not self._is_marked:
            self._store.write(run={_TRAINER: self._token})
            self._is_marked = True
            for rows in all_rows():
                rows.role.note_other_run()

    def note_start(self, run: Mapping[str, Any]) -> None:
        self._found = run.get(_TRAINER)

    def note_abrupt_end(self) -> None:
        """Asks no cluster, and so suits only a run without peers."""
        self._own = {None, self._token, self._found}

    def note_end(self, is_outdated: bool) -> None:
        """A missing token shows nothing, because a rename takes it along."""
        self._exist |= is_outdated
        with contextlib.suppress(ParamoError):
            self._own = {None, self._token, self._store.run().get(_TRAINER)}

    def forget(self) -> None:
        self._trusted_until = 0.0

    def exist(self, is_lookup: bool) -> bool:
        """For a lookup, a recent answer suffices."""
        is_trusted = is_lookup and time.monotonic() < self._trusted_until
        if self._own and not (self._exist or is_trusted):
            self._exist = self._store.run().get(_TRAINER) not in self._own
            self._trusted_until = time.monotonic() + _TRUSTED_SECONDS
        return self._exist
