"""Stores what a program loads or writes into dense layers after its last step.

    a worker that closes with changes          a peer
    posts their priority, ends an empty step
    waits, while it watches the tensors        leaves, posts, or takes a step
    claims, uploads, saves, ends the claim
                                               skips its own last save
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterable

from torch import Tensor

from paramo.errors import FailedPrecondition
from paramo.internal import Link
from paramo.torch.messages import (
    changes_conflict,
    changes_overtaken,
    load_overtaken,
)
from paramo.torch.model.store import Check
from paramo.torch.model.writer import Superseded
from paramo.torch.run.changes import Change
from paramo.torch.run.state import RunState
from paramo.torch.servers.change_claims import ChangeClaims, Claim
from paramo.torch.servers.closing_peers import ClosingPeers
from paramo.torch.servers.dense_set import DenseSet
from paramo.torch.servers.parameter import RemoteParameter
from paramo.torch.table.model_load import ModelLoad
from paramo.torch.team import team_of
from paramo.torch.tensor.samples import exact_checksum

Checksums = dict[RemoteParameter, int]


class LateChanges:
    """Tracks the changes since the last step. The next step would upload them.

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
        self.has_load = False
        self.has_sent_load = False  # with its tables
        self._is_declined = False  # `store_at_close` has left them out
        self._seen: Checksums = {}
        self._for_load: Checksums = {}  # of the tensors that it has yet to load

    def begin(self) -> None:
        self._claims.begin()

    def forget(self) -> None:
        """Follows the upload with which a step begins."""
        self.has_load = False
        self.has_sent_load = False
        self._seen = {}
        self._for_load = {}

    def before_load(self, tensors: Iterable[Tensor]) -> None:
        """Is called for each module of a load, which needs only one pull."""
        self.has_load = True
        for remote in filter(None, map(self._dense.remotes.get, tensors)):
            if remote not in self._for_load and self._may_lag():
                self._for_load = self._read()
            if remote in self._for_load:
                self._seen[remote] = self._for_load.pop(remote)

    def upload(self) -> None:
        """Uploads the changes of a worker without peers."""
        self._dense.was_loaded |= self.has_load
        self._dense.upload_changes()
        self.forget()
        self.after_upload()

    def after_upload(self) -> None:
        if self._may_lag():
            self._seen = self._read()

    def are_withheld(self) -> bool:
        """Returns whether the module has weights that the servers lack."""
        # `modified` also lists a NaN that the servers have.
        return self._is_declined or any(
            exact_checksum(x.local()) != exact_checksum(x.base)
            for x in self._dense.modified()
        )

    def exist(self) -> bool:
        return self.has_load or self.are_withheld()

    def error(self) -> FailedPrecondition | None:
        """Returns an error if the servers would refuse a changed parameter."""
        for remote in self._dense.modified():
            if not remote.local().isfinite().all():
                name = self._dense.naming.key(remote.parameter) or remote.name
                return FailedPrecondition(
                    f"{name} holds a NaN or an infinity, so the cluster keeps "
                    "the weights of the last step",
                    action="save the model",
                    hint="load a checkpoint",
                )
        return None

    def check_of_save(self) -> Check:
        """Returns the check for a save that is not periodic.

        Raises:
            Superseded: the cluster holds the changes of a peer that has closed.
        """
        claim = self._claims.of_peer()
        if claim and claim.result == _combine(self._read()):
            raise Superseded
        return self._claims.check

    def describe_later_steps(self) -> str | None:
        """Returns a warning if training has gone on from a peer's changes."""
        claim = self._claims.of_peer()
        if claim is None or claim.result == _combine(self._read()):
            return None
        if not self._claims.is_unchanged():
            return self.describe_later_steps()
        return (
            f"worker {claim.rank} stored the weights that it had loaded or "
            "written when it closed, but training went on. The cluster holds "
            "those weights with the later steps applied to them"
        )

    def store_at_close(self, save: Callable[[], None]) -> str | None:
        """Stores the module as a whole, unless a peer's steps or changes take
        precedence. Returns a warning, if there is one.

        Args:
            save: stores the parts of the module that are not on the servers.
        """
        remotes = self._dense.remotes.values()
        own = {x: exact_checksum(x.local()) for x in remotes}
        seen = {x: exact_checksum(x.base) for x in remotes} | self._seen
        change = Change.LOAD if self.has_load else Change.WRITE
        rank = team_of(self._state.cluster).own_rank
        offer = Claim(change, rank, _combine(own))
        is_alone = self._link.member is not None and not self._link.shared
        self._is_declined = True
        with ClosingPeers(self._state.cluster, offer.priority) as peers:
            while True:
                is_turn = peers.have_yielded()
                claim = self._claims.of_peer()
                held = self._read()
                if not self._claims.is_unchanged():
                    continue
                if claim and claim.result == _combine(held):
                    if claim.priority >= offer.priority:
                        return self._describe_conflict(offer, claim, claim)
                elif not is_alone and any(
                    held[x] not in (seen[x], own[x]) for x in held
                ):
                    if self.has_sent_load:
                        return load_overtaken()
                    return changes_overtaken(self._has_tables())
                if not is_turn:
                    peers.wait()
                elif self._claims.take(offer):
                    self._write([x for x in own if own[x] != held[x]], save)
                    result = _combine(self._read())
                    self._claims.take(offer._replace(result=result))
                    return self._describe_conflict(offer, claim, offer)

    def _write(
        self, differing: list[RemoteParameter], save: Callable[[], None]
    ) -> None:
        """The mark of a load stays until the buffers are stored too."""
        remotes = self._dense.modified().union(differing)
        with ModelLoad():
            with self._link.outside_job():
                self._dense.overwrite(remotes, self.has_load)
            self._is_declined = False
            save()

    def _describe_conflict(
        self, own: Claim, peer: Claim | None, winner: Claim
    ) -> str | None:
        if peer is None or peer.checksum == own.checksum:
            return None
        return changes_conflict(winner.rank, self._has_tables())

    def _has_tables(self) -> bool:
        return bool(self._state.pipeline.tables.names)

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


def _combine(checksums: Checksums) -> int:
    pairs = sorted((remote.name, x) for remote, x in checksums.items())
    return zlib.crc32(repr(pairs).encode())
