"""Adds a feed's progress to the steps of a connection's optimizers."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from paramo.torch.data import masks
from paramo.torch.data.cursor import Cursor
from paramo.torch.data.receipts import Mark
from paramo.torch.data.stored import StoredKeeper
from paramo.torch.registry import registry
from paramo.torch.step.pipeline import Pipeline

Notes = dict[int, tuple[int, int]]


class Pushes:
    """Args:
    main: that of the optimizer that steps last, and so completes a batch.
    notes: returns further rows for a step of the main or another optimizer.
    """

    def __init__(
        self,
        main: Pipeline,
        keeper: StoredKeeper,
        cursor: Cursor,
        notes: Callable[[bool], Notes],
    ) -> None:
        self.main = main
        self._keeper = keeper
        self._cursor = cursor
        self._notes = notes
        self._of_peers: list[Mark] = []

    @property
    def is_in_loop(self) -> bool:
        return self._cursor.epoch is not None

    @property
    def is_masking(self) -> bool:
        """Whether some shards already have the batches of the current step."""
        return bool(self._cursor.mask)

    def apply(self) -> None:
        for each in registry(self.main.cluster).pipelines:
            masks.apply(self._cursor.mask, each, self._keeper.part_of(each))

    def share(self, pipeline: Pipeline) -> list[tuple[int, ...]]:
        """Call it before the gradients are mixed with those of the peers."""
        part = self._keeper.part_of(pipeline)
        masks.apply(self._cursor.mask, pipeline, part)
        self._cursor.unmask(part)
        return [tuple(mark) for mark in self._cursor.marks(part)]

    def take(self, shared: Iterable[Iterable[Iterable[int]]]) -> None:
        """The next push has the peers' batches too, even if they die first."""
        self._of_peers = [Mark(*mark) for marks in shared for mark in marks]

    def before_push(self, pipeline: Pipeline, counts: bool) -> list[Any]:
        """Masks the gradients, and returns the push's share of receipts."""
        cursor = self._cursor
        part = self._keeper.part_of(pipeline)
        masks.apply(cursor.mask, pipeline, part)
        marks = [*self._of_peers, *(cursor.marks(part) if counts else ())]
        self._of_peers = []
        is_main = pipeline is self.main
        cursor.note_step(part, is_main)
        by_slot = {mark.slot: mark for mark in marks}
        return self._keeper.receipts.part(
            by_slot.values(), part, self._notes(is_main)
        )
