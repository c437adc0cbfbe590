"""The arguments of one call of `batches`."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any

from paramo.torch.data.counting import ExampleCounter
from paramo.torch.data.loader import LoaderSource, index_sampler_of
from paramo.torch.data.masks import mask_of
from paramo.torch.data.reading import Reading
from paramo.torch.data.sampler import DatasetSource, sampler_of
from paramo.torch.data.source import Source, Ticket
from paramo.torch.data.stream import Stream, StreamSource
from paramo.torch.messages import check_count
from paramo.torch.step.prefetcher import PrefetchedLoader, unwrap


class Loop:
    """Attributes:
    loader: without its prefetching.
    accumulate: the batches of a step, if the loop takes lists of them.
    tap: sees the loop's items as they are read.
    """

    def __init__(self, loader: Any, accumulate: int | None) -> None:
        if accumulate is not None:
            check_count("accumulate", accumulate)
        self._wrapped = loader
        self.loader = unwrap(loader)
        self.accumulate = accumulate
        self.tap: Callable[[Iterator[Any]], Iterator[Any]] = iter
        self._examples = 0
        self._counter: ExampleCounter | None = None
        self.source: Source
        if isinstance(self.loader, Stream):
            self.reading = Reading(Stream)  # partitions have their own names
            self.source = StreamSource(self.loader)
        elif sampler := sampler_of(self.loader):
            self.reading = Reading(getattr(self.loader, "dataset", sampler))
            self.source = DatasetSource(self.loader, sampler)
        else:
            self.reading = Reading(self.loader, index_sampler_of(self.loader))
            self.source = LoaderSource(self.loader, self.reading)
            self._counter = ExampleCounter(self.loader)

    def note_examples(self, examples: int) -> None:
        """Adds a batch whose size the source knows to the next item."""
        self._examples += examples

    def take_examples(self, item: Any) -> int:
        """Returns the examples of the loop's next item, or 0 if unknown."""
        if self._counter:
            batches = item if self.accumulate else [item]
            return sum(map(self._counter.count, batches))
        examples = self._examples
        self._examples = 0
        return examples

    def group(
        self, batches: Iterable[tuple[Ticket, Any]]
    ) -> Iterator[tuple[list[Ticket], Any]]:
        """Makes the loop's items. The same shards lack all batches of one."""
        tickets: list[Ticket] = []
        values: list[Any] = []
        for ticket, batch in batches:
            if self.accumulate is None:
                yield [ticket], batch
                continue
            if tickets and mask_of(ticket.covers) != mask_of(tickets[0].covers):
                yield tickets, values
                tickets = []
                values = []
            tickets.append(ticket)
            values.append(batch)
            if len(values) == self.accumulate:
                yield tickets, values
                tickets = []
                values = []
        if values:
            yield tickets, values

    def prefetched(self, items: Iterator[Any]) -> Iterator[Any]:
        items = self.tap(items)
        if isinstance(self._wrapped, PrefetchedLoader):
            return self._wrapped.over(items, self.accumulate is not None)
        return items
