"""Chooses the worker of a job that saves the state which workers hold."""

from __future__ import annotations

import json
import time

from paramo.internal import Link, Membership
from paramo.torch.model.bound import BoundModel
from paramo.torch.team import launcher_rank, team_of

_LEADER = "leader"  # the record of the session that the launcher's rank 0 has
# Steps go on during a save, so the count of steps alone does not show a stall.
_STALL_SECONDS = 10.0


class SaveLeader:
    """Chooses the team's leader or, without a leader, the lowest live rank.

    Any worker also takes over if the saves have stopped for a long time.

    Args:
        every: the steps between two periodic saves, if there are any.
    """

    def __init__(self, model: BoundModel, every: int | None) -> None:
        self._cluster = model.cluster
        self._store = model.store
        self._every = every
        self._has_taken_over = False
        self._seen = 0, time.monotonic()  # the stored step, and since when
        self._token: object = None  # identifies the last recorded membership

    def record(self) -> None:
        """Stores the session of rank 0, once for each membership."""
        member = Link(self._cluster).shared
        if member and member.token is not self._token:
            if launcher_rank(member.workers) == 0:
                own = json.dumps(_sessions(member, True).get(member.job.rank))
                self._store.write({_LEADER: own.encode()})
            self._token = member.token

    def is_chosen(self, steps: int, is_periodic: bool) -> bool:
        """Returns whether this worker saves its state of step `steps`.

        For a periodic save, it asks the coordinator only if the connection's
        state shows that the leader is gone.
        """
        if team_of(self._cluster).is_leader:
            return True
        stored = self._store.run().get("step", 0)
        now = time.monotonic()
        if stored != self._seen[0]:
            self._seen = stored, now
        if self._every and steps - stored >= 2 * self._every:
            if now >= self._seen[1] + _STALL_SECONDS:
                return True
        member = Link(self._cluster).shared
        self._has_taken_over = bool(
            member
            and (steps > stored or self._has_taken_over)
            and (not is_periodic or self._succeeds(member, fetch=False))
            and self._succeeds(member, fetch=True)
        )
        return self._has_taken_over

    def _succeeds(self, member: Membership, fetch: bool) -> bool:
        """Returns whether the leader is gone and this worker has the lowest
        live rank."""
        live = _sessions(member, fetch)
        if launcher_rank(member.workers) is not None:
            leader = self._store.read([_LEADER]).get(_LEADER)
            if leader and json.loads(leader) in live.values():
                return False
        return member.job.rank == min(live, default=None)


def _sessions(member: Membership, fetch: bool) -> dict[int, list[int]]:
    job_id, sessions = member.sessions(fetch)
    return {x.rank: [job_id, x.id] for x in sessions if x.is_live}
