"""Adds a feed's progress to the steps of a connection's optimizers."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from paramo.torch.data import masks
from paramo.torch.data.feed import Feed
from paramo.torch.data.masks import Mask
from paramo.torch.data.receipts import Mark
from paramo.torch.data.stored import StoredKeeper
from paramo.torch.registry import registry

Notes = dict[int, tuple[int, int]]


class Pushes:
    """Args:
    main: the optimizer that steps last, and so completes a batch.
    notes: returns further rows for a step of the main or another optimizer.
    """

    def __init__(
        self,
        main: Any,
        keeper: StoredKeeper,
        feed: Feed,
        notes: Callable[[bool], Notes] = lambda _: {},
    ) -> None:
        self.main, self._keeper, self._feed = main, keeper, feed
        self._notes = notes
        self._of_peers: list[Mark] = []

    @property
    def is_in_loop(self) -> bool:
        return self._feed.epoch is not None

    def apply(self, mask: Mask) -> None:
        for optimizer in registry(self.main._cluster).open_optimizers():
            masks.apply(mask, optimizer, self._keeper.part_of(optimizer))

    def share(self, optimizer: Any) -> list[tuple[int, ...]]:
        """Call it before the gradients are mixed with those of the peers."""
        part = self._keeper.part_of(optimizer)
        masks.apply(self._feed.mask, optimizer, part)
        self._feed.unmask(part)
        return [tuple(mark) for mark in self._feed.marks(part)]

    def take(self, shared: Iterable[Iterable[Iterable[int]]]) -> None:
        """The next push has the peers' batches too, even if they die first."""
        self._of_peers = [Mark(*mark) for marks in shared for mark in marks]

    def before_push(self, optimizer: Any, counts: bool) -> list[Any]:
        """Masks the gradients, and returns the push's share of receipts.

        Args:
            counts: the step has trained its batches, or skipped them for good.
        """
        feed, part = self._feed, self._keeper.part_of(optimizer)
        masks.apply(feed.mask, optimizer, part)
        marks = [*self._of_peers, *(feed.marks(part) if counts else ())]
        self._of_peers, is_main = [], optimizer is self.main
        feed.note_step(part, is_main)
        by_slot = {mark.slot: mark for mark in marks}
        return self._keeper.receipts.part(
            by_slot.values(), part, self._notes(is_main)
        )
