"""Keeps the ledger of a run without tables in the state of its workers."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from paramo.torch.allreduce.agenda import Kind
from paramo.torch.allreduce.member import Member, Request
from paramo.torch.data.ledger import Keeper, Lane, Ledger, Roster


class GroupKeeper(Keeper):
    """A change to the ledger is a round, which the lowest rank wins.

    It needs no fence, because a member that is behind has no part in a round.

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
        self._member, self._tally = member, member.tally
        self._size, self._rank, self._catch_up = size, rank, catch_up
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
        if self._catch_up():
            return False
        data = ledger.encode()
        outcome = self._member.perform(Request(Kind.LEDGER, data=data.encode()))
        if outcome is None or outcome.agenda.root != outcome.agenda.rank:
            return False
        self._known = data
        return True

    def has_news(self) -> bool:
        return self._tally.ledger() != self._known

    def fold(self, ledger: Ledger, lanes: Sequence[Lane]) -> None:
        offsets = self._tally.offsets()
        for lane in lanes:
            lane.advance(offsets.get(lane.claim, 0))
