"""Gathers values from the workers of a BSP job that call at the same step."""

from __future__ import annotations

import time
import weakref
from typing import Any

from paramo.cluster import Cluster
from paramo.errors import DeadlineExceeded
from paramo.internal import Link
from paramo.job import Job
from paramo.records import Mailbox
from paramo.torch.model.values import decode, encode
from paramo.torch.team import PATIENCE_SECONDS, PATIENCE_SECONDS_MIN, JobTeam

_FIRST_SLOT = 1 << 32  # those below belong to `JobTeam.gather`
_STEPS = 32  # more than the staleness of `prefetch`
_PAUSE_SECONDS_MIN = 0.0005
_PAUSE_SECONDS_MAX = 0.05
# The step of a job's last call, and the call's number within it. The optimizers
# of a job share its slots.
_last_calls = weakref.WeakKeyDictionary[Job, tuple[int, int]]()


class Meeting:
    """A barrier would wait for workers that have no batch, or have just joined.

    Each rank has two slots for each of the last steps, and one for `excuse`.
    """

    def __init__(self, cluster: Cluster, timeout: float) -> None:
        self._cluster = cluster
        self._link = Link(cluster)
        self._timeout = timeout
        self._job_id: int | None = None

    def prepare(self) -> None:
        """Makes the requests to the coordinator that `excuse` would need."""
        member = self._link.shared
        if member and member.is_bsp and self._job_id is None:
            self._mailbox().write(_FIRST_SLOT - 1 - member.job.rank, b"")
            self._job()

    def excuse(self) -> None:
        """Tells the peers that this worker makes no call in this step."""
        if (member := self._link.shared) and member.is_bsp:
            message = encode((self._job(), member.job.step))
            self._mailbox().write(_slot(member.job.rank), message)

    def gather(self, value: Any) -> list[Any]:
        patience = PATIENCE_SECONDS
        while (values := self._try_gather(value, patience)) is None:
            patience = PATIENCE_SECONDS_MIN
        return values

    def _try_gather(self, value: Any, patience: float) -> list[Any] | None:
        """Returns None if it has instead caught up with a peer that changes
        weights alone. It looks for one every `patience` seconds."""
        member = self._link.shared
        assert member is not None
        step = member.job.step
        rank = member.job.rank
        mailbox = self._mailbox()
        if member.is_rejoining:
            return [value]
        earlier, number = _last_calls.get(member.job, (-1, 0))
        call = _last_calls[member.job] = step, (number + 1) * (earlier == step)
        tag = (self._job(), *call)
        found = {rank: value}
        absent = {rank}
        mailbox.write(_slot(rank, call), encode((tag, value)))
        deadline = time.monotonic() + self._timeout
        look_at = time.monotonic() + patience
        pause = _PAUSE_SECONDS_MIN
        while True:
            # A peer posts its value before its mark, so the mark is read first.
            ahead = None
            if time.monotonic() > look_at:
                ahead = JobTeam(self._cluster, member).step_of_waiting_peer()
                look_at = time.monotonic() + patience
            live = {
                x.rank for x in member.sessions(fetch=False)[1] if x.is_live
            }
            missing = live - found.keys() - absent
            # A peer posts its value before it is excused from a later step.
            excuses = mailbox.read(map(_slot, missing))
            posts = mailbox.read(_slot(x, call) for x in missing)
            for peer in missing:
                post = posts.get(_slot(peer, call))
                if post and (message := decode(post))[0] == tag:
                    found[peer] = message[1]
                elif excuse := excuses.get(_slot(peer)):
                    job, last = decode(excuse)
                    absent |= (
                        {peer} if job == tag[0] and last >= step else set()
                    )
            if not (missing := missing - found.keys() - absent):
                return [found[x] for x in sorted(found)]
            if ahead:
                JobTeam(self._cluster, member).catch_up(ahead)
                return None
            if time.monotonic() > deadline:
                raise DeadlineExceeded(
                    f"ranks {sorted(missing)} have not called mean() or "
                    "clip_grad_norm_()",
                    action=f"average in job {member.job.name}",
                    hint="call it at the same point on all workers",
                )
            time.sleep(pause := min(2 * pause, _PAUSE_SECONDS_MAX))

    def _job(self) -> int:
        if self._job_id is None and (member := self._link.shared):
            self._job_id = member.sessions(fetch=True)[0]
        return self._job_id or 0

    def _mailbox(self) -> Mailbox:
        member = self._link.shared
        assert member is not None
        return self._link.mailbox(member.job.name)


def _slot(rank: int, call: tuple[int, int] | None = None) -> int:
    within = 1 + 2 * (call[0] % _STEPS) + call[1] % 2 if call else 0
    return _FIRST_SLOT + rank * (2 * _STEPS + 1) + within
