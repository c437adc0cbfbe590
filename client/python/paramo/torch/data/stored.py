"""Keeps the ledger in the model's records, and the progress on the shards."""

from __future__ import annotations

import functools
import time
from collections.abc import Callable, Sequence
from typing import Any, Protocol

import numpy as np

from paramo.internal import Link, Session
from paramo.torch.data import masks
from paramo.torch.data.lane_rows import LaneRows
from paramo.torch.data.ledger import (
    WORKERS,
    Cover,
    Keeper,
    Lane,
    Ledger,
    Roster,
)
from paramo.torch.data.receipts import Receipts
from paramo.torch.messages import invalid
from paramo.torch.model.bound import BoundModel
from paramo.torch.registry import registry
from paramo.torch.step.pipeline import Pipeline
from paramo.torch.team import launcher_rank

RECORD = "position"
_CLOSED = "position/closed"
_MEMBERS_SECONDS = 0.05  # for which a list of the job's members is reused


class Peers(Protocol):
    """The group of a hybrid run."""

    def identities(self, have_finished: bool) -> list[int]:
        """Of the members that wait in `close`, or of the others.

        That is a session, or -1 - rank before the member's first batch.
        """

    def offsets(self, ledger: Ledger) -> dict[int, int]:
        """Maps each lane's claim to the offset up to which the dense layers
        have been trained."""


class StoredKeeper(Keeper):
    """An owner is named SCOPE/JOB/SESSION. The scope is the cluster and the
    table of receipts, so the workers of a copy's source are never fenced."""

    def __init__(
        self,
        pipeline: Pipeline,
        model: BoundModel,
        peers: Peers | None = None,
        catch_up: Callable[[], bool] = lambda: False,
        rank: int | None = None,
    ) -> None:
        """`catch_up` gets the group's state, and tells if that was needed."""
        self._pipeline = pipeline
        self._model = model
        self._peers = peers
        self._cluster = model.cluster
        self._rank = rank
        self._link = Link(model.cluster)
        self._catch_up = catch_up
        self._records = model.store.records
        self._receipts: Receipts | None = None
        self._version = 0
        self._parts: dict[int, int] = {}  # by the id of a pipeline
        self._token: object = None  # of the membership that has the next three
        self._job_id = self._session = 0
        self._sessions: list[Session] = []
        self._listed_at = 0.0
        self._gone_at: dict[int, int] = {}  # this worker's clock, by session
        # The servers have all steps of members that left before this start.
        self._at_start: list[Session] = []
        member = self._link.member
        if not peers and member and member.token and member.first_clock:
            self._at_start = member.sessions(fetch=True)[1]

    @property
    def receipts(self) -> Receipts:
        if self._receipts is None:
            self._receipts = Receipts(self._cluster, self._model.name)
        return self._receipts

    @functools.cached_property
    def _rows(self) -> LaneRows:
        return LaneRows(self.receipts)

    @property
    def scope(self) -> str:
        return f"{self._link.native.id:x}.{self.receipts.id}"

    def part_of(self, pipeline: Pipeline) -> int:
        """Numbers the connection's optimizers, the oldest first."""
        if id(pipeline) not in self._parts:
            for each in registry(self._cluster).pipelines:
                self._parts.setdefault(id(each), len(self._parts))
        return self._parts[id(pipeline)]

    def check_policy(self) -> None:
        member = self._link.member
        if member and member.drops_steps:
            raise invalid(
                f"sync {member.policy} drops late steps, so their batches "
                "would be lost",
                "use BSP(), SSP(n) or Async(), or take job.shards()",
            )

    def roster(self) -> Roster:
        if (member := self._link.member) is None:
            me = f"{self.scope}/0/{self.receipts.own_session()}"
            return Roster(me, (me,), 1, 0, False)
        self.receipts.own_session()  # later, the coordinator may be away
        members = self._members()
        finished = self._finished()
        live = {
            x.id: x.rank for x in members if x.is_live and x.id not in finished
        }
        live[self._session] = member.job.rank
        prefix = f"{self.scope}/{self._job_id}/"
        ranks = self._rank, launcher_rank(member.workers), member.job.rank
        return Roster(
            f"{prefix}{self._session}",
            tuple(f"{prefix}{x}" for x in sorted(live, key=live.__getitem__)),
            member.workers,
            next(x for x in ranks if x is not None),
            member.policy != "async",
        )

    def session(self) -> int:
        """Returns that of this worker's membership in the job."""
        self._members()
        return self._session

    def job_id(self) -> int:
        self._members()
        return self._job_id

    def is_gone(self, owner: str) -> bool:
        scope, job_id, session = _parse(owner)
        if (member := self._link.member) is None or scope != self.scope:
            return True
        members = self._members()
        if not member.is_live or job_id > self._job_id:
            return False  # this worker is the one that is gone
        if job_id != self._job_id or session in self._finished():
            return True
        if not _has_gone(session, members):
            return False
        if self._peers:  # its gradients may still reach the dense layers
            return session not in self._peers.identities(have_finished=False)
        if not member.is_bsp or member.workers == 1:
            return True
        if _has_gone(session, self._at_start):
            return True
        # It may have left with steps in rounds that have yet to close.
        step = member.job.step
        lead = self._pipeline.steps.lead
        if session not in self._gone_at:
            listed = {x.id for x in members}
            self._gone_at = {
                other: clock
                for other, clock in self._gone_at.items()
                if other in listed or step <= clock + lead
            } | {session: step}
        return step > self._gone_at[session] + lead

    def note_close(self) -> None:
        if self._link.shared and not self._peers:  # a group meets in `close`
            self._records.commit({_CLOSED: self._job_name()})

    def has_closed_peer(self) -> bool:
        if self._peers:
            return bool(self._peers.identities(have_finished=True))
        found = self._records.get([_CLOSED]).get(_CLOSED)
        return found is not None and found.value == self._job_name()

    def settle(self) -> None:
        for pipeline in registry(self._cluster).pipelines:
            pipeline.steps.drain()
        if self._receipts and (member := self._link.member) and member.is_bsp:
            self._receipts.await_rounds()

    def read(self) -> Ledger:
        found = self._records.get([RECORD]).get(RECORD)
        self._version = found.version if found else 0
        return Ledger.decode(found.value if found else None)

    def commit(self, ledger: Ledger) -> bool:
        if self._catch_up():
            return False
        self._model.store.write()  # raises if the name has moved
        ledger.layout = self._layout()
        text = ledger.encode().encode()
        expected = {RECORD: self._version}
        return bool(self._records.commit({RECORD: text}, expected))

    def store_state(self, lane: Lane, state: list[Any]) -> bool:
        self._model.store.check_name()
        self._rows.store_state(lane, state)
        return True

    def share_ends(
        self, ledger: Ledger, own: dict[int, int], epoch: int
    ) -> dict[int, int]:
        return self._rows.share_ends(ledger.lanes, own, epoch)

    def peers_read(self, ledger: Ledger) -> bool:
        """Returns whether other live workers own lanes. A lane of this worker
        may be left from an earlier run on the same connection."""
        if not (owners := {x.owner for x in ledger.lanes if x.owner}):
            return False
        roster = self.roster()
        return not owners.isdisjoint(set(roster.members) - {roster.me})

    def release_own_lanes(self) -> None:
        """Releases the lanes of this worker's earlier runs in a BSP job. Peers
        would otherwise conclude that this worker is already reading."""
        member = self._link.shared
        if self._peers or not (member and member.is_bsp):
            return
        while (ledger := self.read()).lanes:
            me = self.roster().me
            if not (own := [x for x in ledger.lanes if x.owner == me]):
                return
            self.settle()
            self.fold(ledger, own)
            for lane in own:
                lane.give(None)
            text = ledger.encode().encode()
            expected = {RECORD: self._version}
            self._records.commit({RECORD: text}, expected)

    def load(self, text: str, only_if_absent: bool = False) -> None:
        """Stores the position of a checkpoint. Peers that have loaded the same
        checkpoint may already be reading, and their lanes stay."""
        while (ledger := self.read()) != Ledger.decode(text):
            if (only_if_absent and ledger.data) or self.peers_read(ledger):
                return
            expected = {RECORD: self._version}
            if self._records.commit({RECORD: text.encode()}, expected):
                return

    def renew(self) -> None:
        """Begins a new run, while no worker trains."""
        if (ledger := self.read()) != Ledger():
            self.fold(ledger, [x for x in ledger.lanes if x.owner])
            self._records.commit({RECORD: ledger.renewed().encode().encode()})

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
            source = lane.owner or ""
            offset = int(parts[layout["main"]].min())
            covers = [Cover(dense.get(lane.claim, 0), source, WORKERS, [0], {})]
            for part, shards in enumerate(parts):
                for upto in np.unique(shards[shards > offset]).tolist():
                    have = np.flatnonzero(shards == upto).tolist()
                    covers.append(Cover(upto, source, part, have, layout))
            lane.covers += [x for x in covers if x not in lane.covers]
            lane.advance(offset)
        if ledger.data.get("kind") == "loader":
            self._rows.load_states(lanes)

    def _layout(self) -> dict[str, Any]:
        tables: dict[str, int] = {}
        blocks: dict[str, int] = {}
        for pipeline in registry(self._cluster).pipelines:
            tables |= masks.table_ids(pipeline, self.part_of(pipeline))
            blocks |= masks.tensor_blocks(pipeline, self.part_of(pipeline))
        return {
            "shards": self._cluster.shards,
            "receipts": self.receipts.id,
            "main": self.part_of(self._pipeline),
            "parts": len(self._parts),
            "tables": tables,
        } | ({"blocks": blocks} if blocks else {})

    def _job_name(self) -> bytes:
        return self.roster().me.rpartition("/")[0].encode()

    def _finished(self) -> set[int]:
        found = (
            self._peers.identities(have_finished=True) if self._peers else ()
        )
        return {
            x.id
            for x in (self._members() if found else ())
            if x.is_live and (x.id in found or -1 - x.rank in found)
        }

    def _members(self) -> list[Session]:
        member = self._link.member
        assert member is not None
        rank = member.job.rank  # joins the job
        if member.token is not self._token:
            self._job_id, self._sessions = member.sessions(fetch=True)
            own = [x.id for x in self._sessions if x.rank == rank]
            self._token = member.token
            self._session = max(own)
        elif time.monotonic() > self._listed_at + _MEMBERS_SECONDS:
            job_id, found = member.sessions(fetch=False)
            self._listed_at = time.monotonic()
            # The connection's state may be older than the first response.
            if job_id == self._job_id and _age(found) >= _age(self._sessions):
                self._sessions = found
        return self._sessions


def _age(sessions: list[Session]) -> tuple[int, int, int]:
    """Grows with each join and departure, even if members are omitted."""
    return (
        max((x.id for x in sessions), default=0),
        -sum(x.is_live for x in sessions),
        -sum(not x.is_gone for x in sessions),
    )


def _has_gone(session: int, sessions: list[Session]) -> bool:
    """The list omits former members after a while, but never the newest one."""
    for listed in sessions:
        if listed.id == session:
            return listed.is_gone
    return any(x.id > session for x in sessions)


def _parse(owner: str) -> tuple[str, int, int]:
    """The owner may also be that of a run without tables."""
    scope, job, session = (owner + "/0/0").split("/")[:3]
    return scope, int(job), int(session)
