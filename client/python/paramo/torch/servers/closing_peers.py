"""Finds out whether the peers of a closing worker have stopped training."""

from __future__ import annotations

import json
import time

from paramo.cluster import Cluster
from paramo.internal import Link, Membership
from paramo.torch.team import JobTeam

# A peer that neither steps nor closes for so long may wait for this worker.
PATIENCE_SECONDS = 10.0
_FIRST_SLOT = 3 << 30  # between those of `JobTeam` and of `Meeting`
_PAUSE_SECONDS_MIN = 0.002
_PAUSE_SECONDS_MAX = 0.5


class ClosingPeers:
    """A worker with changes posts their priority in the job's mailbox. One
    without changes just leaves the job. It serves one call of `close`."""

    def __init__(self, cluster: Cluster, priority: tuple[float, int]) -> None:
        self._cluster = cluster
        self._link = Link(cluster)
        self._member = self._link.shared
        self._priority = priority
        self._deadline = time.monotonic() + PATIENCE_SECONDS
        self._pause = _PAUSE_SECONDS_MIN
        self._has_ended_step = False

    def __enter__(self) -> ClosingPeers:
        self._post(self._priority)
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        if kind is None:
            self._post(())

    def have_yielded(self) -> bool:
        """Returns whether each peer has left, has stored its changes, or has
        changes of a lower priority; or whether the patience has run out."""
        member = self._member
        if member is None or time.monotonic() > self._deadline:
            return True
        peers = self._sessions(member)
        peers.pop(member.job.rank, None)
        slots = (_FIRST_SLOT + rank for rank in peers)
        posts = self._link.mailbox(member.job.name).read(slots)
        yielding = [
            session
            for session, priority in map(json.loads, posts.values())
            if tuple(priority) < self._priority
        ]
        return all(session in yielding for session in peers.values())

    def wait(self) -> None:
        """Pauses. The first call ends an empty step, because a peer that still
        trains may wait for this worker's part of a round. If the peer has used
        that step for a change of its own, it needs one more."""
        member = self._member
        if member and member.policy != "async":
            team = JobTeam(self._cluster, member)
            if not self._has_ended_step or team.step_of_waiting_peer(lead=0):
                self._has_ended_step = True
                member.skip_to(member.job.step + 1)
        time.sleep(self._pause)
        self._pause = min(2 * self._pause, _PAUSE_SECONDS_MAX)

    def _post(self, priority: tuple[float, ...]) -> None:
        if member := self._member:
            rank = member.job.rank
            post = json.dumps([self._sessions(member).get(rank), priority])
            mailbox = self._link.mailbox(member.job.name)
            mailbox.write(_FIRST_SLOT + rank, post.encode())

    def _sessions(self, member: Membership) -> dict[int, list[int]]:
        job_id, sessions = member.sessions(fetch=True)
        return {x.rank: [job_id, x.id] for x in sessions if x.is_live}
