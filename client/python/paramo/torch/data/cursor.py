"""How far a worker has read, handed out and trained each of its lanes."""

from __future__ import annotations

from paramo.torch.data.ledger import Ledger
from paramo.torch.data.masks import Mask, mask_of
from paramo.torch.data.receipts import Mark
from paramo.torch.data.source import Held, Ticket
from paramo.torch.messages import warn


class Cursor:
    """It makes no request.

    Attributes:
        held: this worker's lanes, by claim.
        owner: the name under which it got them.
        mask: what already has all the batches of the current step.
        unstepped: the batches that the loop has received since its last step.
        epoch: of the loop that is under way, if there is one.
        has_held: it has had a lane at some time.
    """

    def __init__(self) -> None:
        self.held: dict[int, Held] = {}
        self.owner = ""
        self.unstepped = 0
        self.mask: Mask = frozenset()
        self.epoch: int | None = None
        self.has_held = False

    def marks(self, part: int) -> list[Mark]:
        """Returns how far a step of this optimizer takes which lanes."""
        return [
            Mark(held.lane.slot, claim, held.handed)
            for claim, held in self.held.items()
            if held.handed > held.marked.get(part, held.lane.offset)
        ]

    def handed(self) -> dict[int, int]:
        """Returns the end of each lane's last batch, by its claim."""
        return {
            claim: held.handed
            for claim, held in self.held.items()
            if held.handed > held.lane.offset
        }

    def hand_out(self, ticket: Ticket) -> None:
        own = mask_of(ticket.covers)
        self.mask = own & self.mask if self.unstepped else own
        if self.mask != own:
            warn(
                "a batch of an interrupted step is repeated in the middle of a "
                "step, so some parameters get it twice. Pass accumulate= to "
                "batches"
            )
        ticket.held.handed = ticket.end
        self.unstepped += 1

    def note_step(self, part: int, is_last: bool) -> None:
        for held in self.held.values():
            held.marked[part] = held.handed
            held.stepped = held.handed if is_last else held.stepped
        self.unmask(part)
        if is_last:
            self.mask = frozenset()
            self.unstepped = 0

    def unmask(self, part: int) -> None:
        self.mask = frozenset(x for x in self.mask if x.part != part)

    def clear(self) -> None:
        """Forgets all lanes, because the ledger has been replaced."""
        self.held.clear()
        self.mask = frozenset()
        self.unstepped = 0

    def rewind(self) -> None:
        """Forgets the batches that were read ahead."""
        for held in self.held.values():
            held.read = held.handed
            held.is_drained = False

    def go_back(self, to_ledger: bool) -> bool:
        """Takes back the batches after the last step, or all that the ledger
        lacks. Returns whether their gradients must be discarded."""
        discards = to_ledger
        for held in self.held.values():
            offset = held.lane.offset if to_ledger else held.stepped
            if held.handed > offset:
                held.handed = held.stepped = offset
                held.marked = {}
                discards = True
        if discards:
            self.mask = frozenset()
            self.unstepped = 0
        return discards

    def take_lanes(self, ledger: Ledger, owner: str, epoch: int) -> bool:
        """Updates the held lanes from the ledger. Returns whether reading must
        restart."""
        self.owner = owner
        restarts = False
        own = {
            lane.claim: lane
            for lane in ledger.lanes
            if lane.owner == owner and lane.epoch <= epoch
        }
        for claim in self.held.keys() - own.keys():
            held = self.held.pop(claim)
            restarts |= held.read > held.handed
        for claim, lane in own.items():
            if claim in self.held:
                self.held[claim].lane = lane
            else:
                at = lane.offset
                self.held[claim] = Held(lane, at, at, at)
                restarts |= bool(lane.covers)
                self.has_held = True
        return restarts
