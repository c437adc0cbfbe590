"""Bounds the wait for a lost worker's replacement at the end of an epoch."""

from __future__ import annotations

import time

from paramo.errors import FailedPrecondition
from paramo.torch.data.ledger import Keeper
from paramo.torch.data.loader import LoaderSource
from paramo.torch.messages import say


class Absence:
    """No other worker has the examples of a worker's own loader, so the epoch
    stays open until a replacement has trained them.

    Args:
        timeout: seconds to wait for that replacement.
    """

    def __init__(self, keeper: Keeper, timeout: float) -> None:
        self._keeper = keeper
        self._timeout = timeout
        self._since: float | None = None

    def forget(self) -> None:
        self._since = None

    def check(self, source: LoaderSource, epoch: int) -> None:
        """Called before each wait of a worker that has no batch.

        Raises:
            FailedPrecondition: no replacement has come.
        """
        if not source.absent:
            return self.forget()
        source.skips_absent = self._keeper.has_closed_peer()
        if source.skips_absent:
            return
        problem = (
            f"epoch {epoch} lacks the rest of the loaders of ranks "
            f"{source.absent}, whose workers are gone"
        )
        if self._since is None:
            self._since = time.monotonic()
            say(f"{problem}. Waiting {self._timeout:g} s for replacements")
        if time.monotonic() > self._since + self._timeout:
            raise FailedPrecondition(
                problem,
                action="loop over batches",
                hint="start all workers again, each with its earlier $RANK. "
                "With a paramo.torch.Sampler, the others take over their data",
            )
