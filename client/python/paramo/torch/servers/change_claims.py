"""Records which worker has stored its changes to the weights when it closed."""

from __future__ import annotations

import secrets
import time
from collections.abc import Mapping
from typing import Any, NamedTuple

from paramo.torch.model.store import ModelStore
from paramo.torch.model.writer import Superseded
from paramo.torch.run.save_facts import Change

_WRITE_SECONDS_MAX = 60.0  # after that, the writer counts as dead
_POLL_SECONDS = 0.02


class Claim(NamedTuple):
    """Describes the weights that a worker stores.

    Attributes:
        change: a `Change`.
        checksum: of the worker's dense parameters. For a usual write, they are
            those from before the write.
        result: the same of the servers' tensors, once the worker has written.
    """

    change: float
    rank: int
    checksum: int
    result: int | None = None
    token: str = ""

    @property
    def priority(self) -> tuple[float, int]:
        return self.change, -self.rank

    @property
    def is_usual(self) -> bool:
        """Whether the worker has stored nothing but its usual write."""
        return self.change <= Change.USUAL


class ChangeClaims:
    """Lets one worker write at a time. The claim is a field of the run's
    record, so the commit of a save can depend on it.

    Args:
        store: None without a model. There are no claims then.
    """

    def __init__(self, store: ModelStore | None, optimizer: str) -> None:
        self._store = store
        self._field = f"changes/{optimizer}"
        self._token = secrets.token_hex(8)
        self._last: Claim | None = None
        self._ignored = {self._token}  # also of earlier runs and dead writers

    def begin(self) -> None:
        """Ignores the claim of a worker that closed before this start."""
        if claim := self._read():
            self._ignored.add(claim.token)

    def of_peer(self) -> Claim | None:
        """Returns a peer's claim since this start, once that peer has written.
        `take` and `check` succeed only while that is the last claim."""
        deadline = time.monotonic() + _WRITE_SECONDS_MAX
        while True:
            claim = self._last = self._read()
            if claim is None or claim.token in self._ignored:
                return None
            if claim.result is not None:
                return claim
            if time.monotonic() > deadline:
                self._ignored.add(claim.token)
            time.sleep(_POLL_SECONDS)

    def is_unchanged(self) -> bool:
        return self._read() == self._last

    def take(self, claim: Claim) -> bool:
        """Writes this worker's claim, unless a peer has written one."""
        claim = claim._replace(token=self._token)
        if self._store:
            # No later save may wait for a round, which idle peers never end.
            run = {self._field: claim, "published": None}
            try:
                self._store.write(run=run, check=self._refuse_other)
            except Superseded:
                return False
            self._last = claim
        return True

    def check(self, run: Mapping[str, Any]) -> None:
        """Is the `Check` of a save that must not overwrite a peer's claim."""
        if not ((claim := self._find(run)) and claim.is_usual):
            self._refuse_other(run)
        if self._store and self._store.check_run:
            self._store.check_run(run)

    def _refuse_other(self, run: Mapping[str, Any]) -> None:
        if self._find(run) != self._last:
            raise Superseded

    def _read(self) -> Claim | None:
        return self._find(self._store.run()) if self._store else None

    def _find(self, run: Mapping[str, Any]) -> Claim | None:
        return Claim(*run[self._field]) if self._field in run else None
