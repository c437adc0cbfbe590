"""Steps an optimizer's tables, wherever its dense layers are."""

from __future__ import annotations

import weakref
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, TypeVar

from torch.optim import Optimizer

from paramo.cluster import Cluster
from paramo.connection import Ack
from paramo.errors import ParamoError
from paramo.torch.registry import registry
from paramo.torch.servers.dense_set import DenseSet
from paramo.torch.step import optimizer_state
from paramo.torch.step.accelerated import RoundTrip
from paramo.torch.step.prefetcher import KeysOf, PrefetchedLoader, prefetched
from paramo.torch.step.steps import Steps
from paramo.torch.step.table_set import TableSet
from paramo.torch.tensor import gradient
from paramo.torch.tensor.gradient import Sparse

T = TypeVar("T")


class Pipeline:
    """Args:
    owner: the optimizer that Paramo returns.
    optimizer: the one that it wraps.
    dense: the dense layers, if they are on the servers.
    """

    def __init__(
        self,
        cluster: Cluster,
        owner: Any,
        optimizer: Optimizer,
        existing: str | None,
        dense: DenseSet | None = None,
    ) -> None:
        self._cluster, self._owner = cluster, weakref.ref(owner)
        self._optimizer, self.dense = optimizer, dense
        self.tables = TableSet(cluster, owner, optimizer, existing)
        self.steps = Steps(cluster)
        self._round_trip = RoundTrip()

    @property
    def is_open(self) -> bool:
        return self._owner in registry(self._cluster).optimizers

    def open(self, name: str) -> None:
        """Makes the optimizer known to its connection's modules."""
        registry(self._cluster).names.add(name)
        registry(self._cluster).optimizers.append(self._owner)

    def close(self, name: str) -> bool:
        """Returns whether it discarded a gradient of an adopted table."""
        shared = registry(self._cluster)
        if shared.pushes and shared.pushes.main is self._owner():
            shared.pushes = None
        registry(self._cluster).optimizers.remove(self._owner)
        registry(self._cluster).names.discard(name)
        unsent = self.tables.close()
        self.adopt_bags()
        return unsent

    def adopt_bags(self) -> None:
        """Gives each `EmbeddingBags` to the oldest open optimizer."""
        for module in registry(self._cluster).bags:
            module._attach()

    def prefetch(
        self, loader: Iterable[T], staleness: int, keys: KeysOf | None
    ) -> PrefetchedLoader[T]:
        return prefetched(self._cluster, self.steps, loader, staleness, keys)

    def zero_grad(self, set_to_none: bool) -> None:
        self.steps.catch_up()
        self.tables.zero_grad(set_to_none)

    def gradients(self) -> dict[str, Sparse | None]:
        return gradient.by_name(self.tables.gradients())

    def share_marks(self) -> list[tuple[int, ...]]:
        """Returns the batches in the gradients. Call it before `gradients`."""
        pushes = registry(self._cluster).pushes
        return pushes.share(self._owner()) if pushes else []

    def set_mean(
        self,
        shares: Sequence[tuple[Mapping[str, Sparse | None], Any]],
        weights: Sequence[Any],
    ) -> None:
        """Takes the weighted mean of workers' `gradients` and `share_marks`."""
        ranks = [gradients for gradients, _ in shares]
        gradient.set_means(self.tables.gradients(), ranks, weights)
        if pushes := registry(self._cluster).pushes:
            pushes.take(marks for _, marks in shares)

    def push(
        self,
        is_valid: bool,
        examples: int,
        loss: Any,
        after_push: Any = None,
        counts: bool = True,
    ) -> Ack:
        """Sends a step; see `Steps.send`. An invalid one has no gradients.

        Args:
            counts: its batches are then trained.
        """
        dense, pushes = self.dense, registry(self._cluster).pushes
        parts = pushes.before_push(self._owner(), counts) if pushes else []
        if is_valid:
            parts += self.tables.push_parts()
            parts += dense.push_parts() if dense else []
        if job := self._cluster._job:
            job._examples = examples
        pull = dense.plan_pull() if dense else None
        try:
            ack = self.steps.send(parts, pull, loss, after_push)
        except ParamoError as error:
            if model := getattr(self._owner(), "_bound_model", None):
                model.name_parameter(error)
            raise
        for rows in self.tables.adopted:  # the program may never zero them
            rows.gradient.mark_sent()
        return ack

    def save_moments(self) -> dict[str, Any]:
        self.steps.drain()
        self.tables.bind()
        state = optimizer_state.save(
            self._cluster, self._optimizer, self.dense, self.tables
        )
        self._round_trip.after_save(state, bool(self.steps.count))
        return state

    def is_just_saved(self, state: dict[str, Any]) -> bool:
        """Whether Accelerate hands back the moments that it has read."""
        return self._round_trip.is_completed_by(state, bool(self.steps.count))

    def load_moments(self, state: dict[str, Any]) -> None:
        self.steps.drain()
        self.tables.bind()
        optimizer_state.load(
            self._cluster, self._optimizer, self.dense, self.tables, state
        )
