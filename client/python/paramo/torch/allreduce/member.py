"""Runs one worker's part of each round."""

from __future__ import annotations

import secrets
import zlib
from collections.abc import Callable
from typing import NamedTuple

import numpy as np

from paramo.errors import Aborted
from paramo.group import Group
from paramo.torch.allreduce.agenda import EXPIRED, Agenda, Header, Kind
from paramo.torch.allreduce.buckets import Buckets
from paramo.torch.allreduce.group_job import GroupJob
from paramo.torch.allreduce.replica import Replica
from paramo.torch.allreduce.rounds import Bytes, Rounds
from paramo.torch.allreduce.saves import Saves, patiently
from paramo.torch.allreduce.shared_buffers import SharedBuffers
from paramo.torch.allreduce.siblings import Seat
from paramo.torch.allreduce.tally import Tally
from paramo.torch.messages import invalid, warn
from paramo.torch.model.extras import rates_of
from paramo.torch.model.values import decode
from paramo.torch.run import preemption


class Request(NamedTuple):
    """Holds what a worker asks of the group; the fields are as in `Header`."""

    kind: Kind
    is_first: bool = False
    weight: float = 1.0
    checksum: int = 0
    data: bytes = b""
    is_outdated: bool = False  # its gradients belong to an earlier state
    is_unsent: bool = False  # a STEP's push follows the round's header
    is_taken: bool = False  # this member takes the STEP


class Outcome(NamedTuple):
    agenda: Agenda
    parts: list[Bytes]  # the `data` of `agenda.ranks`
    has_push: bool  # of a STEP round: some member takes the step


class Member:
    """Takes part in rounds until its own request is served.

    Meanwhile it contributes zeros to the rounds of others. If one of those
    updates the model, this member stops being current until it gets a copy.

    Attributes:
        is_leader: it leads the start, or had the last update's lowest rank.
    """

    def __init__(
        self,
        group: Group,
        replica: Replica,
        buckets: Buckets,
        saves: Saves,
        job: GroupJob | None,
        in_lockstep: bool,
        timeout: float,
    ) -> None:
        self.group = group
        self.buckets = buckets
        self.job = job
        self.saves = saves
        self.replica = replica
        self.progress = replica.progress
        self._timeout = timeout
        self._identity = secrets.randbits(62)
        self._in_lockstep = in_lockstep
        self._checks_weights = True
        self._buffers = SharedBuffers(replica)
        self._parameters = len(buckets.trained())
        # A trailer is `Buckets.held` and a byte for an overflow or a push.
        self._rounds = Rounds(group, self._parameters + 1)
        self._lead: Callable[[], None] | None = None  # until it has a state
        self.is_leader = False
        self._joined_in = 0
        self.is_late = False  # it has joined peers that were already training
        self.seat = Seat(saves.status.name, self)
        self.tally = Tally(replica)

    @property
    def identity(self) -> int:
        return self.job.identity if self.job else self._identity

    @property
    def is_current(self) -> bool:
        return self._rounds.is_current

    @property
    def has_reported_divergence(self) -> bool:
        return not self._checks_weights

    @property
    def is_open(self) -> bool:
        return not self.group._closed

    def start(self, lead: Callable[[], None]) -> None:
        """Returns when this member has the state and may begin a step.

        `lead` sets the state that all start from, if no member has one.
        """
        self._lead = lead
        with self.seat.waiting(Kind.JOIN):
            self.recover(reform=False)
        self.perform(Request(Kind.START, is_first=True))
        self._joined_in = self.group.generation
        self.seat.open()

    def fall_behind(self) -> None:
        self._rounds.is_current = False

    def perform(
        self, request: Request, agenda: Agenda | None = None
    ) -> Outcome | None:
        """Serves a request, and re-forms the group as often as necessary.

        Args:
            agenda: the result of `announce`, if the round has begun.

        Returns:
            None if the others went on without this member. It gets their state
            with its next request that `is_first`.
        """
        if self.seat.is_rehearsing and not self.is_current:
            request = request._replace(is_first=False)
        while self.is_current or request.is_first or request.kind <= Kind.EPOCH:
            self.seat.reclaim(self._kind(request))
            agenda = agenda or self._try_announce(request)
            if agenda and (outcome := self.end_round(request, agenda)):
                if request.kind == Kind.IDLE or agenda.serves(request.kind):
                    return outcome
                if agenda.rank in agenda.behind:
                    request = request._replace(weight=0.0, is_outdated=True)
            agenda = None
        return None

    def begin_round(self, request: Request) -> Agenda | None:
        """Takes part in rounds until the header of one that serves the request.

        The caller passes the result to `end_round` or `perform`. It is None if
        the others went on without this member.
        """
        while self.is_current:
            self.seat.reclaim(self._kind(request))
            if agenda := self._try_announce(request):
                if agenda.serves(request.kind):
                    return agenda
                self.end_round(request, agenda)
        return None

    def end_round(self, request: Request, agenda: Agenda) -> Outcome | None:
        """Completes a round whose header is known; None if it has failed."""
        trailer: Bytes | None
        parts: list[Bytes] = []
        try:
            parts = self._exchange(agenda, request.data)
            own = self._trailer(agenda, request.is_taken)
            trailer = self._rounds.commit(own)
        except Aborted:
            with self.seat.waiting(self._kind(request)):
                trailer = self.recover()
        finally:
            self.buckets.reset()
        if trailer is None:
            return None
        self._apply(agenda, parts, trailer)
        return Outcome(agenda, parts, bool(trailer[-1]))

    def attend(self, sits_out: bool) -> Kind:
        """Takes part in one round for a thread that waits in another run.

        Args:
            sits_out: lets the round take place, and so gives up the state.

        Returns:
            What the peers asked for, if the round did not take place.
        """
        if sits_out:
            self.fall_behind()
        header = self.header(Request(Kind.JOIN))
        agenda = self.announce(
            header if sits_out else header._replace(kind=Kind.AWAY)
        )
        try:
            self._exchange(agenda, b"")
            self._rounds.commit(self._trailer(agenda))
        finally:
            self.buckets.reset()
        if agenda.kind == Kind.GRADIENTS:
            self.buckets.deliver(None)
        if agenda.kind != Kind.AWAY:
            return Kind.JOIN
        asked = {x.kind for x in agenda.headers if x.is_current} - {Kind.AWAY}
        return Kind(max(asked, default=Kind.JOIN))

    def share(self, data: bytes, weight: float) -> list[tuple[Bytes, float]]:
        """Returns those of the members that ask for a mean in this round."""
        outcome = self.perform(Request(Kind.MEAN, weight=weight, data=data))
        if outcome is None:
            return []
        agenda = outcome.agenda
        weights = [agenda.headers[x].weight for x in agenda.ranks]
        return list(zip(outcome.parts, weights, strict=True))

    def header(self, request: Request) -> Header:
        kind = self._kind(request)
        checksum = request.checksum
        weight = request.weight
        size = len(request.data)
        marks = b""
        flags = bytes(self._parameters + len(self._buffers))
        weights = 0
        if kind == Kind.GRADIENTS:
            # The gradients may depend on the model of an outdated sibling.
            marks = self.tally.offer(
                request.is_outdated or self.seat.has_outdated_sibling()
            )
            size = len(self.tally.extra)
            if self.tally.offered.is_void or self.tally.offered.is_replay:
                weight = 0.0
            has_peers = self.group.size > 1
            flags = self.buckets.trained() + self._buffers.changed(has_peers)
            rates = rates_of(self.replica.optimizer.param_groups)
            checksum = zlib.crc32(repr(rates).encode())
            weights = self.replica.checksum() if self._checks_weights else 0
        elif kind == Kind.STEP:
            size = request.is_unsent
        has_expired = self.job and self.job.has_expired()
        return Header(
            kind,
            self.is_current,
            request.is_first,
            self.progress.steps,
            self._joined_in,
            EXPIRED if has_expired else self.saves.clock(),
            weight,
            checksum,
            weights,
            size,
            self.identity,
            preemption.level(),
            self.buckets.offers_nccl(),
            marks,
            flags,
        )

    def announce(self, header: Header) -> Agenda:
        """Begins a round. Threads: any one."""
        while True:
            rows = self._rounds.headers(header.pack())
            headers = [Header.unpack(row) for row in rows]
            if not any(x.is_current for x in headers):
                self.group.abort()  # recovery chooses whose state counts
                raise Aborted("no worker has the current state")
            agenda = Agenda(headers, self.group.rank, self._in_lockstep)
            if not agenda.misfits:
                reduces = agenda.kind == Kind.GRADIENTS
                self._rounds.begin(self.layout(agenda) if reduces else b"")
                return agenda
            if agenda.rank not in agenda.misfits:
                continue
            if self.seat.has_outdated_sibling():  # its loop is not aligned yet
                self.fall_behind()
                header = self.header(Request(Kind.JOIN))
            else:
                raise self.refuse_loop(len(agenda.misfits) < len(headers))

    def refuse_loop(self, has_peers: bool) -> Exception:
        """Returns the error of a misfit. Its peers, if any, go on alone."""
        self.is_leader = False  # its state is not worth saving
        if has_peers:
            self.group.close()
        return invalid(
            "the workers run different numbers of backward passes in one step, "
            "or only some assign a grad that no pass has computed",
            "run all but a step's last pass under optimizer.no_sync(), and "
            "also the last one if you assign gradients after it. Of several "
            "optimizers, wrap the one that steps last",
        )

    def layout(self, agenda: Agenda) -> bytes:
        """Returns the parameters that any member of the round trains."""
        return bytes(agenda.flags()[:, : self._parameters].max(0))

    def recover(self, reform: bool = True) -> Bytes | None:
        """Continues in the next generation; see `Rounds.recover`."""
        steps = self.progress.steps
        was_current = self.is_current
        lead = self._lead
        if lead and self.job:  # running members are training the tables
            steps -= 1 << 62
        trailer = self._rounds.recover(steps, reform)
        if lead or (self.is_current and not was_current):
            self.saves.status.check()
        if self.is_current and lead:
            self._lead = None
            self.is_leader = True
            lead()
            self.is_leader = False
        elif self.is_current and not was_current:
            self.tally.note_state()
            self.saves.load_newer()
            steps = self.progress.steps
            warn(f"the workers that were ahead are gone; back to step {steps}")
        return trailer

    def _try_announce(self, request: Request) -> Agenda | None:
        """Returns None if the group had to re-form."""
        agenda = None
        try:
            with self.seat.waiting(self._kind(request)):
                agenda = self.announce(self.header(request))
        except Aborted:
            with self.seat.waiting(self._kind(request)):
                self.recover()
        finally:
            if agenda is None:
                self.buckets.reset()
        return agenda

    def _kind(self, request: Request) -> Kind:
        is_behind = not self.is_current and request.kind > Kind.EPOCH
        return Kind.JOIN if is_behind else request.kind

    def _exchange(self, agenda: Agenda, data: bytes) -> list[Bytes]:
        """Runs the body of a round, which changes nothing in the replica."""
        kind = agenda.kind
        is_root = agenda.rank == agenda.root
        if (
            kind == Kind.RENEW
        ):  # no peer pulls; the next round aligns the clocks
            if self.job and self.job.has_expired():
                patiently(self.job.renew, self._timeout)
            return []
        if self.job:
            self.job.advance(agenda.clock)
        if kind == Kind.GRADIENTS:
            self.buckets.arrange(self.layout(agenda))
            self.buckets.reduce(agenda)
            if changed := len(self._buffers):
                shares = agenda.flags()[:, -changed:].T * agenda.shares
                self._buffers.exchange(self.group, shares)
            if any(agenda.headers[rank].size for rank in agenda.ranks):
                is_own = agenda.rank in agenda.ranks
                return self._gather(agenda, self.tally.extra * is_own)
        elif kind in (Kind.ROWS, Kind.MEAN):
            return self._gather(agenda, data)
        elif kind == Kind.LEDGER:
            return self._rounds.broadcast([data * is_root], agenda.root)
        elif kind == Kind.SCHEDULE:
            own = self.replica.save_schedule() if is_root else b""
            return self._rounds.broadcast([own], agenda.root)
        elif kind == Kind.FINISH and is_root:
            patiently(self.saves.finish, self._timeout)
        if not agenda.behind:
            return []
        in_step = kind == Kind.ADMIT
        state = self.replica.save(in_step) if is_root else [b"", b""]
        return self._rounds.broadcast(state, agenda.root)

    def _gather(self, agenda: Agenda, data: bytes) -> list[Bytes]:
        sizes = np.array([header.size for header in agenda.headers])
        parts = self._rounds.gather(data, sizes)
        return [parts[rank] for rank in agenda.ranks]

    def _trailer(self, agenda: Agenda, has_push: bool = False) -> bytes:
        if agenda.kind == Kind.GRADIENTS and agenda.share:
            has_overflow = bool(self.job and self.job.has_overflow())
            return self.buckets.held() + bytes([has_overflow])
        has_push &= agenda.kind == Kind.STEP
        return bytes(self._parameters) + bytes([has_push])

    def _apply(
        self, agenda: Agenda, parts: list[Bytes], trailer: Bytes
    ) -> None:
        kind = agenda.kind
        rank = agenda.rank
        own = agenda.headers[rank]
        if rank in agenda.behind:
            self.replica.load(*map(decode, parts))
            if self._lead:
                self.is_late = agenda.headers[agenda.root].joined_in > 0
                self.seat.is_late = self.is_late
            self._rounds.is_current = True
            self._lead = None
        elif kind == Kind.FINISH and own.kind == Kind.JOIN:
            raise self.saves.status.refusal()
        elif kind == Kind.SCHEDULE and rank in agenda.ranks:
            self.replica.load_schedule(*decode(parts[0]))
            warn(
                "the workers' learning rates differ, so all take those of the "
                "lowest rank. Pass the scheduler as scheduler=, step it on "
                "all workers, and give it optimizer.mean(metric)"
            )
        elif kind == own.kind and own.is_first:
            saves = rank == agenda.root
            if saves and self.job and self.group._core.snapshot_pending():
                with self.saves.timing.saving():
                    saves = not self.job.admit_snapshot(self.saves.try_save)
                    if not saves:
                        self.saves.end_snapshot()
            self.saves.at_boundary(saves)
        self.tally.note_round(agenda, parts)
        if kind == Kind.GRADIENTS:
            self.is_leader = rank == agenda.root
            self._rounds.is_current = rank in agenda.ranks
            held = trailer[:-1] if self.is_current else None
            self.buckets.deliver(held, is_alone=len(agenda.headers) == 1)
            if self.is_current:
                self._buffers.deliver()
                if trailer[-1]:
                    self.buckets.mark_overflow()
                self._compare_weights(agenda)
                self._buffers.warn_of_traffic()

    def _compare_weights(self, agenda: Agenda) -> None:
        sums = {agenda.headers[x].weights_checksum for x in agenda.ranks}
        if self._checks_weights and len(sums - {0}) > 1:
            self._checks_weights = False
            warn(
                "the workers' parameters differ. Load checkpoints before "
                "joining, and change parameters alike on all workers. If each "
                "worker edits a grad in its own way, run backward() under "
                "optimizer.no_sync(), so that step() averages the result"
            )
