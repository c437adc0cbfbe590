"""What a feed needs of a data set, a stream or a loader."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Protocol

from paramo.torch.data.ledger import Cover, Lane, Ledger, Roster


@dataclass
class Held:
    """A lane of this worker: offset <= `handed` <= `read`.

    Attributes:
        handed: the end of the last batch that the loop has received.
        stepped: the same at the last step.
        is_drained: the lane has nothing after `read` in this epoch.
        marked: the last `handed` that each optimizer has pushed.
    """

    lane: Lane
    handed: int
    read: int
    stepped: int
    is_drained: bool = False
    marked: dict[int, int] = field(default_factory=dict)

    def covers(self) -> list[Cover]:
        """Returns those that have the next batch."""
        return [x for x in self.lane.covers if x.upto > self.read]

    def limit(self) -> int | None:
        """A batch must end here, so that a shard has all of it or none."""
        return min((x.upto for x in self.covers()), default=None)

    def urgency(self) -> tuple[bool, str, int]:
        """Sorts interrupted steps first, and each worker's in their order."""
        covers = self.covers()
        source = max((x.source for x in covers), default="")
        return not covers, source, -sum(len(x.shards) for x in covers)

    def take(self, end: int, examples: int = 0) -> Ticket:
        ticket = Ticket(self, end, self.covers(), examples)
        self.read = end
        return ticket


class Ticket(NamedTuple):
    """Goes with a batch from its reading to the loop."""

    held: Held
    end: int
    covers: list[Cover]
    examples: int = 0  # of the batch; 0 if the source does not know


class Turn(NamedTuple):
    """The worker's side of a change to the ledger. Its steps are applied.

    Attributes:
        held: by claim.
        is_idle: it has nothing more to read.
        is_between_steps: each batch that the loop has received is in a step.
        ends: the `Source.ends` of this worker and of its peers.
        starts_anew: the progress is that of a loader which it has left.
    """

    roster: Roster
    held: dict[int, Held]
    epoch: int
    is_idle: bool
    is_between_steps: bool
    ends: Mapping[int, int]
    starts_anew: bool = False


class Source(Protocol):
    """Attributes:
    data: what must not change while an epoch is under way.
    """

    data: dict[str, Any]

    def ends(self, ledger: Ledger, turn: Turn) -> dict[int, int]:
        """Returns the worker's finished lanes that the ledger has as open.

        Each claim has the number with which any worker's `plan` ends the lane.
        """

    def plan(self, ledger: Ledger, turn: Turn) -> None:
        """Assigns lanes without an owner, adds lanes, and ends the epoch.

        The ledger is not past the turn's epoch.
        """

    def is_due(self, held: Iterable[Held], ledger: Ledger) -> bool:
        """Whether to `plan` again. `ledger` is as of the last time."""

    def read(
        self, held: dict[int, Held], epoch: int
    ) -> Iterator[tuple[Ticket, Any]]:
        """Yields the batches that exist now. `held` may grow meanwhile."""

    def close(self) -> None: ...
