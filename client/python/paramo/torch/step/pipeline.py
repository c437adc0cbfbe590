"""Steps an optimizer's tables, wherever its dense layers are."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from torch.optim import Optimizer

from paramo import _core
from paramo.cluster import Cluster
from paramo.errors import ParamoError, ResourceExhausted
from paramo.internal import Link
from paramo.torch.messages import rejected_gradient
from paramo.torch.registry import registry
from paramo.torch.step.pending import PendingStep
from paramo.torch.step.reads import reads
from paramo.torch.step.steps import Steps
from paramo.torch.step.table_set import TableSet, hiding_tables
from paramo.torch.table.gradients import gradient
from paramo.torch.table.gradients.gradient import Sparse
from paramo.torch.table.rows import Rows

# A worker's row gradients by table, and the batches that they come from.
Share = tuple[Mapping[str, Sparse | None], Sequence[Any]]


class Push(NamedTuple):
    """Describes what a step pushes.

    Attributes:
        examples: the weight of the gradients in their round.
        has_gradients: otherwise the push only ends the step.
        counts: the step has trained its batches, or has skipped them for good.
        receipts: the parts that count the step, unless a feed does so.
    """

    examples: int
    has_gradients: bool = True
    counts: bool = True
    receipts: Sequence[Any] = ()


class Pipeline:
    """Prepares the pushes of one optimizer. It sends nothing until it is
    opened.

    Args:
        optimizer: the one that the program has built.
        names: the tables of its model, with the names of their weights.

    Attributes:
        dense: the `DenseSet`, if dense layers travel with the steps.
        is_sending: `prefetch` may be reading the loader for a step.
    """

    def __init__(
        self, cluster: Cluster, optimizer: Optimizer, names: Mapping[Rows, str]
    ) -> None:
        self.cluster = cluster
        self.optimizer = optimizer
        self._shared = registry(cluster)
        self.tables = TableSet(cluster, optimizer, names)
        self.steps = Steps(cluster)
        self.dense: Any = None
        self.is_sending = False
        self.reads = reads(cluster)
        self._native = Link(cluster).native
        self._plan = _core.StepPlan({}, [])
        self._planned: tuple[Any, Any] = None, None  # its arguments

    def open(self, name: str) -> None:
        """Makes it known to its connection's modules."""
        self._shared.names.add(name)
        self._shared.pipelines.add(self)

    def close(self, name: str) -> None:
        if self._shared.pushes and self._shared.pushes.main is self:
            self._shared.pushes = None
        self._shared.pipelines.remove(self)
        self._shared.names.discard(name)
        self.tables.close()

    def zero_grad(self, set_to_none: bool = True) -> None:
        self.steps.catch_up()
        self.tables.zero_grad(set_to_none)
        if set_to_none:
            with hiding_tables(self.optimizer, with_state=False):
                self.optimizer.zero_grad(set_to_none)
        else:
            self.optimizer.zero_grad(set_to_none)

    def share(self) -> Share:
        """Returns the row gradients, before they are mixed with those of
        peers."""
        marks = self._shared.pushes.share(self) if self._shared.pushes else []
        return gradient.by_name(self.tables.gradients()), marks

    def set_mean(self, shares: Sequence[Share], weights: Sequence[Any]) -> None:
        ranks = [gradients for gradients, _ in shares]
        gradient.set_means(self.tables.gradients(), ranks, weights)
        if pushes := self._shared.pushes:
            pushes.take(marks for _, marks in shares)

    def start_downloads(self) -> None:
        """Queues the copies of the gradients with their checks, so that the
        step's next wait for a device is its only one. Follows `tables.bind`.
        The gradients must then not be changed in place before `prepare`."""
        if self.reads.has_devices:
            self.tables.push_plan.start_download()
        if self.dense:
            self.dense.push.start_download()

    def forget_downloads(self) -> None:
        self.tables.forget_download()
        if self.dense:
            self.dense.push.forget_download()

    def prepare(self, push: Push, loss: Any) -> PendingStep:
        """Makes the step's push. This is the only place that decides whether
        a step is refused for lack of room; the shards accept all others."""
        dense = self.dense
        pushes = self._shared.pushes
        self.steps.settle()  # a timeout must not leave the batch marked
        receipts = list(push.receipts)
        if pushes:
            receipts = pushes.before_push(self, push.counts)
        overlaps = self.steps.staleness > 0
        call = _core.PendingStep(self._native, receipts, overlaps)
        examples = push.examples
        rejection: ParamoError | None = None
        refusal: ParamoError | None = None
        if push.has_gradients:
            if name := self._add_gradients(call):
                what = f"the gradient of table {name}"
                rejection = rejected_gradient(what, name)
            elif refusal := _admit(call):
                call.clear()  # the batch is not trained
            if rejection or refusal:
                examples = 0
                self._forget_step_counts()
        pull = dense.plan_pull() if dense else None
        self.is_sending = True
        try:
            pending = self.steps.prepare(call, pull, examples, loss)
        finally:
            self.is_sending = False
        pending.rejection = rejection or refusal
        pending.is_refused = refusal is not None
        return pending

    def discard(self, pending: PendingStep) -> None:
        """Leaves a prepared push nothing but the end of the job's step."""
        pending.discard()
        self._forget_step_counts()

    def mark_sent(self) -> None:
        for rows in self.tables.adopted:  # the program may never zero them
            rows.gradient.handle.mark_sent()

    def _add_gradients(self, call: _core.PendingStep) -> str | None:
        """Returns the name of a table whose gradient is not finite."""
        tables = self.tables.push_plan
        rows = tables.collect()
        dense = self.dense.push if self.dense else None
        grads, rates, are_finite = dense.collect() if dense else ([], [], True)
        tensors = dense and dense.tensors
        planned = self._planned
        if planned[0] is not tables.rates_of or planned[1] is not tensors:
            self._plan = _core.StepPlan(tables.rates_of, tensors or [])
            self._planned = tables.rates_of, tensors
        are_finite &= rows.are_finite
        return self._plan.add_gradients(
            call, *rows[:3], grads, rates, are_finite
        )

    def _forget_step_counts(self) -> None:
        for rows in self.tables.groups():
            rows.pusher.step_count.forget()


def _admit(call: _core.PendingStep) -> ParamoError | None:
    """Returns the error of a step for which the servers have no room."""
    try:
        call.admit()
    except ResourceExhausted as refusal:
        return refusal
    return None
