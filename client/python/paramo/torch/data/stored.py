"""Keeps the ledger in the model's records, and the progress on the shards."""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from typing import Any, NamedTuple, Protocol

import numpy as np

from paramo import _core
from paramo.errors import FailedPrecondition, InvalidArgument
from paramo.job import Job
from paramo.records import Records
from paramo.torch.data import masks
from paramo.torch.data.ledger import WORKERS, Cover, Lane, Ledger
from paramo.torch.data.receipts import Receipts
from paramo.torch.data.source import Team
from paramo.torch.messages import invalid
from paramo.torch.model.bound import BoundModel
from paramo.torch.registry import registry

RECORD = "position"
_MEMBERS_SECONDS = 0.05  # for which a list of the job's members is reused


class Peers(Protocol):
    """The group of a hybrid run."""

    def identities(self, have_finished: bool) -> list[int]:
        """Of the members that wait in `close`, or of the others.

        That is a session, or -1 - rank before the member's first batch.
        """

    def offsets(self, ledger: Ledger) -> dict[int, int]:
        """Returns how far the dense layers have each lane, by its claim."""

    def catch_up(self) -> bool:
        """Returns whether this worker first had to get the group's state."""


class _Session(NamedTuple):
    id: int
    rank: int
    is_live: bool
    is_gone: bool


class StoredKeeper:
    """An owner is named SCOPE/JOB/SESSION. The scope is the cluster and the
    table of receipts, so the workers of a copy's source are never fenced."""

    def __init__(
        self,
        optimizer: Any,
        model: BoundModel,
        peers: Peers | None = None,
        rank: int | None = None,
    ) -> None:
        self._optimizer, self._model, self._peers = optimizer, model, peers
        self._cluster, self._rank = model.cluster, rank
        self._records = Records(model.cluster, model.store.table)
        self._receipts: Receipts | None = None
        self._version = 0
        self._parts: dict[int, int] = {}  # by the id of an optimizer
        self._membership: Any = None  # that the next three belong to
        self._job_id = self._session = 0
        self._sessions: list[_Session] = []
        self._listed_at = 0.0
        self._gone_at: dict[int, int] = {}  # this worker's clock, by session
        job = self._cluster._job
        if not peers and job and job._core and job._core.first_clock:
            gone = [x.id for x in self._list(fetch=True)[1] if x.is_gone]
            self._gone_at = dict.fromkeys(gone, -(2**62))

    @property
    def receipts(self) -> Receipts:
        if self._receipts is None:
            self._receipts = Receipts(self._cluster, self._model.name)
        return self._receipts

    @property
    def scope(self) -> str:
        return f"{self._cluster._core.id:x}.{self.receipts.id}"

    def part_of(self, optimizer: Any) -> int:
        """Numbers the connection's optimizers, the oldest first."""
        if id(optimizer) not in self._parts:
            for each in registry(self._cluster).open_optimizers():
                self._parts.setdefault(id(each), len(self._parts))
        return self._parts[id(optimizer)]

    def check_policy(self) -> None:
        job = self._cluster._job
        if job is None and os.getenv("WORLD_SIZE", "1") != "1":
            raise invalid(
                "several workers take batches without a job",
                "pass sync=paramo.BSP() or paramo.Async(), and workers=",
            )
        if job and _drops_steps(job):
            raise invalid(
                f"sync {job.sync.text()} drops late steps, so their batches "
                "would be lost",
                "use BSP(), SSP(n) or Async(), or take job.shards()",
            )

    def is_supported(self) -> bool:
        """Whether the policy and the cluster's release keep a position."""
        if self._cluster._job and _drops_steps(self._cluster._job):
            return False
        try:
            return bool(self.receipts)
        except (FailedPrecondition, InvalidArgument):  # they lack its rule
            return False

    def team(self) -> Team:
        if (job := self._cluster._job) is None:
            me = f"{self.scope}/0/{self.receipts.own_session()}"
            return Team(me, (me,), 1, 0, False)
        members, finished = self._members(), self._finished()
        live = {
            x.id: x.rank for x in members if x.is_live and x.id not in finished
        }
        live[self._session] = job.rank
        prefix, size = f"{self.scope}/{self._job_id}/", job._spec["workers"]
        index = job.rank if self._rank is None else self._rank
        if self._rank is None and os.getenv("WORLD_SIZE") == str(size):
            index = int(os.getenv("RANK", index))
        return Team(
            f"{prefix}{self._session}",
            tuple(f"{prefix}{x}" for x in sorted(live, key=live.__getitem__)),
            size,
            index,
            job.sync.text() != "async",
        )

    def session(self) -> int:
        """Returns that of this worker's membership in the job."""
        self._members()
        return self._session

    def is_gone(self, owner: str) -> bool:
        scope, job_id, session = _parse(owner)
        job = self._cluster._job
        if job is None or scope != self.scope:
            return True
        members = {x.id: x for x in self._members()}
        if not job._core.member or job_id > self._job_id:
            return False  # this worker is the one that is gone
        if job_id != self._job_id or session in self._finished():
            return True
        if session not in members or not members[session].is_gone:
            return False
        if self._peers:  # its gradients may still reach the dense layers
            return session not in self._peers.identities(have_finished=False)
        if not job.sync.text().startswith("bsp"):
            return True
        # It may have left with steps in rounds that have yet to close.
        clock = self._gone_at.setdefault(session, job.step)
        return bool(job.step > clock + self._optimizer._pipeline.steps.lead)

    def settle(self) -> None:
        for optimizer in registry(self._cluster).open_optimizers():
            optimizer._pipeline.steps.drain()
        job = self._cluster._job
        if job and self._receipts and job.sync.text().startswith("bsp"):
            self._receipts.await_rounds()

    def read(self) -> Ledger:
        found = self._records.get([RECORD]).get(RECORD)
        self._version = found.version if found else 0
        return Ledger.decode(found.value if found else None)

    def commit(self, ledger: Ledger) -> bool:
        if self._peers and self._peers.catch_up():
            return False
        self._model.store.write()  # raises if the name has moved
        ledger.layout = self._layout()
        text, expected = ledger.encode().encode(), {RECORD: self._version}
        return bool(self._records.commit({RECORD: text}, expected))

    def load(self, text: str, only_if_absent: bool = False) -> None:
        """Takes the position of a checkpoint, unless peers are training."""
        ledger = self.read()
        members = self.team().members
        if not (only_if_absent and ledger.data) and not any(
            lane.owner in members for lane in ledger.lanes
        ):
            self._records.commit(
                {RECORD: text.encode()}, {RECORD: self._version}
            )

    def has_news(self) -> bool:
        return False

    def fence(self, owner: str) -> None:
        scope, _, session = _parse(owner)
        if scope == self.scope and session not in self._finished():
            self.receipts.fence(session)

    def fold(self, ledger: Ledger, lanes: Sequence[Lane]) -> None:
        if not (lanes and (layout := ledger.layout)):
            return
        dense = self._peers.offsets(ledger) if self._peers else {}
        found = self.receipts.offsets(lanes, layout)
        for lane, parts in zip(lanes, found, strict=True):
            source, offset = lane.owner or "", int(parts[layout["main"]].min())
            covers = [Cover(dense.get(lane.claim, 0), source, WORKERS, [0], {})]
            for part, shards in enumerate(parts):
                for upto in np.unique(shards[shards > offset]).tolist():
                    have = np.flatnonzero(shards == upto).tolist()
                    covers.append(Cover(upto, source, part, have, layout))
            lane.covers += [x for x in covers if x not in lane.covers]
            lane.advance(offset)

    def _layout(self) -> dict[str, Any]:
        tables: dict[str, int] = {}
        for optimizer in registry(self._cluster).open_optimizers():
            tables |= masks.table_ids(optimizer, self.part_of(optimizer))
        return {
            "shards": self._cluster.shards,
            "receipts": self.receipts.id,
            "main": self.part_of(self._optimizer),
            "parts": len(self._parts),
            "tables": tables,
        }

    def _finished(self) -> set[int]:
        found = (
            self._peers.identities(have_finished=True) if self._peers else ()
        )
        return {
            x.id
            for x in (self._members() if found else ())
            if x.is_live and (x.id in found or -1 - x.rank in found)
        }

    def _members(self) -> list[_Session]:
        job = self._cluster._job
        assert job is not None
        if job._joined() is not self._membership:
            self._job_id, self._sessions = self._list(fetch=True)
            own = [x.id for x in self._sessions if x.rank == job.rank]
            self._membership, self._session = job._core, max(own)
        elif time.monotonic() > self._listed_at + _MEMBERS_SECONDS:
            job_id, sessions = self._list(fetch=False)
            self._listed_at = time.monotonic()
            # The connection's state may be older than the first response.
            if job_id == self._job_id and _age(sessions) >= _age(
                self._sessions
            ):
                self._sessions = sessions
        return self._sessions

    def _list(self, fetch: bool) -> tuple[int, list[_Session]]:
        job = self._cluster._job
        assert job is not None
        job_id, rows = _core.job_sessions(self._cluster._core, job.name, fetch)
        return job_id, [_Session(*row) for row in rows]


def _drops_steps(job: Job) -> bool:
    return job.sync.text().startswith(("round", "bsp+"))


def _age(sessions: list[_Session]) -> int:
    """Grows with each join and each departure."""
    return sum(1 + (not x.is_live) + x.is_gone for x in sessions)


def _parse(owner: str) -> tuple[str, int, int]:
    """The owner may also be that of a run without tables."""
    scope, job, session = (owner + "/0/0").split("/")[:3]
    return scope, int(job), int(session)
