"""Hands the residuals of compressed pushes from one worker to its successor."""

from __future__ import annotations

from paramo.internal import Link
from paramo.torch.model.bound import BoundModel
from paramo.torch.model.store import RESIDUAL
from paramo.torch.model.values import decode, encode
from paramo.torch.servers.dense_set import DenseSet
from paramo.torch.servers.parameter import RemoteParameter
from paramo.torch.team import team_of


class Residuals:
    """A worker stores them when it closes, and another takes them to step.

    Taking deletes the record. The servers' weights move on from there, so a
    second use of it would apply gradients twice.
    """

    def __init__(self, model: BoundModel, dense: DenseSet) -> None:
        self._model = model
        self._dense = dense
        self._rank = 0

    def take(self, discard: bool) -> None:
        """Adds this rank's records, and its share of those of further ranks."""
        cluster = self._model.cluster
        store = self._model.store
        self._rank = team_of(cluster).rank or 0
        if not (remotes := self._remotes()):
            return
        size = member.workers if (member := Link(cluster).shared) else 1
        keys = {}
        for name in store.names(RESIDUAL):
            rank, _, key = name.removeprefix(RESIDUAL).partition("/")
            if key in remotes and int(rank) % size == self._rank:
                keys[name] = key
        if keys and not store.run().get("moments", True):
            discard = True  # the model is a copy without moments
        for name, data in store.take(keys).items():
            remote = remotes[keys[name]]
            values = decode(data)
            if not discard and values.shape == remote.residual().shape:
                remote.set_residual(remote.residual() + values)

    def store(self) -> None:
        records = {
            f"{RESIDUAL}{self._rank}/{key}": encode(remote.residual())
            for key, remote in self._remotes().items()
        }
        if records:
            self._model.store.await_turn(self._rank)
            self._model.store.write(records, run={"moments": None})

    def _remotes(self) -> dict[str, RemoteParameter]:
        parameters = self._dense.parameters()
        return {
            key: remote
            for index, remote in self._dense.compressed().items()
            if (key := self._dense.naming.key(parameters[index]))
        }
