"""Stores what a program loads or writes into dense layers after its last step.

    a worker that closes with changes          a peer
    posts their priority, ends an empty step
    waits, while it watches the tensors        leaves, posts, or takes a step
    claims, uploads, saves, ends the claim
                                               skips its own last save

A write that follows every step needs no wait, because a peer that trains on
makes that write again.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterable

from torch import Tensor

from paramo.internal import Link
from paramo.torch.model.store import Check
from paramo.torch.model.writer import Superseded
from paramo.torch.run.save_facts import Change, Changes, Outcome, Peers
from paramo.torch.run.state import RunState
from paramo.torch.servers.change_claims import ChangeClaims, Claim
from paramo.torch.servers.closing_peers import ClosingPeers
from paramo.torch.servers.dense_set import DenseSet
from paramo.torch.servers.parameter import RemoteParameter
from paramo.torch.table.checkpoints.model_load import ModelLoad
from paramo.torch.team import team_of
from paramo.torch.tensor.samples import exact_checksum

Checksums = dict[RemoteParameter, int]


class ChangeUpload:
    """Uploads the changes since the last step, in agreement with the peers.

    A peer has stepped since a change if a tensor on the servers differs from
    what this worker saw: at the tensor's load, or else in its last step.
    """

    def __init__(self, state: RunState, dense: DenseSet) -> None:
        self._state = state
        self._dense = dense
        self._link = Link(state.cluster)
        store = state.model.store if state.model else None
        name = "first" if dense.naming.is_first else state.name
        self._claims = ChangeClaims(store, name)
        self._last_step = state.last_step
        self._has_rows = False  # the load has reached the servers with tables
        self._seen: Checksums = {}
        self._for_load: Checksums = {}  # of the tensors that it has yet to load
        self._steps = 0  # the model's, after this worker's last step

    def begin(self) -> None:
        self._claims.begin()

    def after_upload_of_step(self) -> None:
        dense = self._dense
        if dense.uploaded:
            self._last_step.note_uploaded(x.parameter for x in dense.uploaded)
        usual = [x.tensor for x in self._last_step.usual]
        dense.usual = set(filter(None, map(dense.remotes.get, usual)))
        self._forget()

    def after_step(self) -> None:
        self._steps = self._state.progress.steps

    def before_load(self, tensors: Iterable[Tensor]) -> None:
        """Is called for each module of a load, which needs only one pull."""
        for remote in filter(None, map(self._dense.remotes.get, tensors)):
            if remote not in self._for_load and self._may_lag():
                self._for_load = self._read()
            if remote in self._for_load:
                self._seen[remote] = self._for_load.pop(remote)

    def after_load_of_tables(self) -> None:
        """Follows the upload of the dense layers that belong to that load."""
        self._has_rows = True
        self._after_upload()

    def describe(self) -> Changes:
        changes = self._last_step.describe(self._dense.remotes)
        remotes = self._dense.modified() if changes.differ else ()
        refused = (
            self._dense.naming.key(x.parameter) or x.name
            for x in remotes
            if x.base.isfinite().all() and not x.local().isfinite().all()
        )
        return changes._replace(
            has_rows=self._has_rows, non_finite=min(refused, default="")
        )

    def upload(self) -> None:
        """Uploads the changes of a worker without peers."""
        self._dense.was_loaded |= bool(self._last_step.loads)
        self._dense.upload_changes()
        self._last_step.note_state()
        self._forget()
        self._after_upload()

    def check_of_save(self) -> Check:
        """Returns the check for a save that is not periodic.

        Raises:
            Superseded: the cluster holds the changes of a peer that has closed.
        """
        claim = self._claims.of_peer()
        if claim and not claim.is_usual:
            if claim.result == _combine(self._read()):
                raise Superseded
        return self._claims.check

    def find_later_steps(self) -> Outcome:
        """Finds out whether training has gone on from a peer's changes."""
        claim = self._claims.of_peer()
        if (
            not claim
            or claim.is_usual
            or claim.result == _combine(self._read())
        ):
            return Outcome()
        if not self._claims.is_unchanged():
            return self.find_later_steps()
        return Outcome(Peers.TRAINED_ON, claim.rank, claim.change)

    def store_usual(self) -> None:
        """Uploads a usual write at once, unless a peer has stepped or written
        since this worker's last step."""
        if self._steps != self._state.progress.steps:  # it has sat out steps
            return
        seen = self._checksums_seen()
        rank = team_of(self._state.cluster).own_rank
        offer = Claim(Change.USUAL, rank, _combine(seen))
        claim = self._claims.of_peer()
        held = self._read()
        is_taken = claim and claim.result == _combine(held)
        if is_taken or not (self._is_alone() or held == seen):
            return
        if self._claims.take(offer):
            self._write([], lambda: None)
            self._claims.take(offer._replace(result=_combine(self._read())))

    def store_at_close(self, save: Callable[[], None]) -> Outcome:
        """Stores the module as a whole, unless a peer's steps or changes take
        precedence.

        Args:
            save: stores the parts of the module that are not on the servers.
        """
        own = {
            x: exact_checksum(x.local()) for x in self._dense.remotes.values()
        }
        seen = self._checksums_seen()
        change = Change.LOAD if self._last_step.loads else Change.WRITE
        rank = team_of(self._state.cluster).own_rank
        offer = Claim(change, rank, _combine(own))
        with ClosingPeers(self._state.cluster, offer.priority) as peers:
            while True:
                is_turn = peers.have_yielded()
                claim = self._claims.of_peer()
                held = self._read()
                if not self._claims.is_unchanged():
                    continue
                if claim and self._replaces_step(claim, held):
                    if claim.priority >= offer.priority:
                        return _conflict(Peers.OUTVOTED, offer, claim)
                elif not self._is_alone() and any(
                    held[x] not in (seen[x], own[x]) for x in held
                ):
                    return Outcome(Peers.OVERTAKEN)
                if not is_turn:
                    peers.wait()
                elif self._claims.take(offer):
                    self._write([x for x in own if own[x] != held[x]], save)
                    result = _combine(self._read())
                    self._claims.take(offer._replace(result=result))
                    return _conflict(Peers.PREVAILED, offer, claim)

    def _replaces_step(self, claim: Claim, held: Checksums) -> bool:
        """Returns whether the servers hold a peer's changes, and not its later
        steps with their usual write."""
        if claim.result != _combine(held):
            return False
        bases = {x: exact_checksum(x.base) for x in held}
        known = _combine(bases), _combine(bases | self._seen)
        return not claim.is_usual or claim.checksum in known

    def _write(
        self, differing: list[RemoteParameter], save: Callable[[], None]
    ) -> None:
        """The mark of a load stays until the buffers are stored too."""
        remotes = self._dense.modified().union(differing)
        with ModelLoad():
            with self._link.outside_job():
                self._dense.overwrite(remotes, bool(self._last_step.loads))
            save()

    def _forget(self) -> None:
        self._has_rows = False
        self._seen = {}
        self._for_load = {}

    def _after_upload(self) -> None:
        if self._may_lag():
            self._seen = self._read()

    def _checksums_seen(self) -> Checksums:
        remotes = self._dense.remotes.values()
        return {x: exact_checksum(x.base) for x in remotes} | self._seen

    def _is_alone(self) -> bool:
        return self._link.member is not None and not self._link.shared

    def _may_lag(self) -> bool:
        """Returns whether a peer may have stepped since this worker's last
        pull, and a pull now would not race with this worker's own steps."""
        steps = self._state.pipeline.steps
        member = self._link.member
        if member and (member.workers == 1 or member.policy == "bsp"):
            return False
        is_settled = not (steps.staleness or steps.is_late)
        return steps.count > 0 and is_settled and not self._state.cluster.closed

    def _read(self) -> Checksums:
        with self._link.outside_job():  # a round may be open
            pull = self._dense.pull()
        return {remote: exact_checksum(values) for remote, values in pull}


def _conflict(peers: Peers, own: Claim, peer: Claim | None) -> Outcome:
    if peer is None or peer.checksum == own.checksum:
        return Outcome()
    winner = own if peers is Peers.PREVAILED else peer
    return Outcome(peers, winner.rank, peer.change)


def _combine(checksums: Checksums) -> int:
    pairs = sorted((remote.name, x) for remote, x in checksums.items())
    return zlib.crc32(repr(pairs).encode())
