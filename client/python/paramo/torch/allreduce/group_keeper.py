"""Keeps the ledger of a run without tables in the state of its workers."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from typing import Any

from paramo.torch.allreduce.agenda import Kind
from paramo.torch.allreduce.member import Member, Request
from paramo.torch.data.ledger import Keeper, Lane, Ledger, Roster


class GroupKeeper(Keeper):
    """A change to the ledger is a round, which the lowest rank wins.

    It needs no fence, because a member that is behind has no part in a round.
    The lanes' states and ends travel in a round that gathers those of all
    workers. Its kind is ROWS, which a run without tables has no other use for.

    Args:
        size, rank: the `workers` and the `rank` that the program has passed.
        catch_up: returns whether this worker first had to get the state.
    """

    def __init__(
        self,
        member: Member,
        size: int,
        rank: int | None,
        catch_up: Callable[[], bool],
    ) -> None:
        self._member = member
        self._tally = member.tally
        self._size = size
        self._rank = rank
        self._catch_up = catch_up
        self._known: str | None = None

    def roster(self) -> Roster:
        me = str(self._member.identity)
        members = tuple(map(str, self._tally.identities(have_finished=False)))
        index = self._member.group.rank if self._rank is None else self._rank
        return Roster(me, members, self._size, index, True)

    def is_gone(self, owner: str) -> bool:
        return owner not in self.roster().members

    def read(self) -> Ledger:
        self._known = self._tally.ledger()
        return Ledger.decode(self._known)

    def commit(self, ledger: Ledger) -> bool:
        if self._catch_up() or self.has_news():
            return False
        data = ledger.encode()
        outcome = self._member.perform(Request(Kind.LEDGER, data=data.encode()))
        if outcome is None or outcome.agenda.root != outcome.agenda.rank:
            return False
        self._known = data
        return True

    def store_state(self, lane: Lane, state: list[Any]) -> bool:
        """Each member's `Tally` adds the gathered states to its ledger."""
        if self._catch_up():
            return False
        return bool(self._gather(states=[[lane.claim, state]]))

    def share_ends(
        self, ledger: Ledger, own: dict[int, int], epoch: int
    ) -> dict[int, int]:
        notes = self._gather(epoch=epoch, ends=list(own.items()))
        same = [note for note in notes if note.get("epoch") == epoch]
        return {claim: end for note in same for claim, end in note["ends"]}

    def has_closed_peer(self) -> bool:
        return bool(self._tally.identities(have_finished=True))

    def has_news(self) -> bool:
        return self._tally.ledger() != self._known

    def fold(self, ledger: Ledger, lanes: Sequence[Lane]) -> None:
        offsets = self._tally.offsets()
        for lane in lanes:
            lane.advance(offsets.get(lane.claim, 0))

    def fold_steps(self, ledger: Ledger, lanes: Sequence[Lane]) -> None:
        for lane in lanes:
            lane.advance(self._member.progress.marks.get(lane.claim, 0))

    def _gather(self, **note: Any) -> list[dict[str, Any]]:
        """Returns the round's notes, or none if this member is behind."""
        request = Request(Kind.ROWS, data=json.dumps(note).encode())
        outcome = self._member.perform(request)
        return [json.loads(bytes(x)) for x in outcome.parts] if outcome else []
