"""Tables on the servers, and dense layers on the workers."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterable, Iterator
from typing import Any, TypeVar

import torch
from torch import Tensor, nn
from torch.optim import Optimizer

from paramo.cluster import Cluster
from paramo.errors import FailedPrecondition
from paramo.job import Job
from paramo.rules import BSP, Sync
from paramo.torch.allreduce.agenda import Agenda, Kind
from paramo.torch.allreduce.batches import Batches, HybridBatches
from paramo.torch.allreduce.hybrid_run import HybridRun
from paramo.torch.allreduce.loop_checks import read_ahead_error
from paramo.torch.allreduce.member import Request
from paramo.torch.allreduce.replicated import ReplicatedOptimizer
from paramo.torch.data.position import without_position
from paramo.torch.messages import invalid, warn
from paramo.torch.model import extras
from paramo.torch.model.values import decode, encode
from paramo.torch.registry import registry
from paramo.torch.step import combined
from paramo.torch.step.pipeline import Pipeline
from paramo.torch.step.prefetcher import KeysOf, PrefetchedLoader
from paramo.torch.tensor import samples

T = TypeVar("T")

_UNSUPPORTED = ("local_steps", "outer", "max_workers")


class HybridOptimizer(ReplicatedOptimizer):
    """A `ReplicatedOptimizer` that also trains tables, in a BSP job.

    `distribute(..., dense="allreduce")` makes it.

    Args:
        existing: as for `DistributedOptimizer`.
        sync: None or `BSP()`.
        options: those of `ReplicatedOptimizer`, except for `max_workers` and
            local steps.
    """

    _run: HybridRun
    _batches: HybridBatches

    def __init__(
        self,
        model: nn.Module,
        optimizer: Optimizer,
        cluster: Cluster,
        *,
        existing: str | None = None,
        sync: Sync | None = None,
        checkpoint_steps: int | None = 200,
        **options: Any,
    ) -> None:
        given = [f"{x}=" for x in _UNSUPPORTED if options.get(x) is not None]
        if sync not in (None, BSP()):
            given.append(f"sync={sync!r}")
        if isinstance(optimizer, combined.Combined):
            given.append("a CombinedOptimizer of several optimizers")
        if given:
            raise invalid(
                f'dense="allreduce" does not support {given[0]}',
                "see the hybrid in docs/collectives.md",
            )
        self._pipeline = Pipeline(cluster, self, optimizer, existing)
        self._tables = self._pipeline.tables
        self._thread = threading.get_ident()
        super().__init__(
            model,
            optimizer,
            cluster,
            existing=existing,
            checkpoint_steps=checkpoint_steps,
            **options,
        )

    @property
    def job(self) -> Job:
        """The job that the steps belong to, for `timed` and `measure`."""
        return self._run.job

    @extras.reports_to_schedulers
    @torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
    def step(
        self,
        closure: Any = None,
        examples: int | None = None,
        *,
        loss: Tensor | float | None = None,
    ) -> Any:
        """Pushes the tables' gradients and steps the dense layers.

        Args:
            closure: is evaluated once, and its result is returned.
            examples: only checked; `weigh` weights the gradients.
            loss: shown on the dashboard.
        """
        self._check_open()
        if self._run.job._spec["examples"]:
            raise invalid(
                "job.shards() needs servers of release 0.4.0 in the hybrid",
                "upgrade them, or loop over optimizer.batches(loader)",
            )
        if closure is not None and not callable(closure):
            closure, examples = None, closure
        with torch.enable_grad():
            result = closure() if closure else None
        self._pipeline.steps.catch_up()
        self._backward.before_step()
        if not self._member.is_current:
            self._count_step()
            return result
        is_finite = self._unscale()
        self._tables.bind()
        weight = self._backward.weight if self._backward.is_counted else 0
        self._checks.is_pushing = True
        try:
            self._pipeline.push(
                bool(is_finite and weight),
                _round_weight(weight),
                result if loss is None else loss,
                lambda: self._end_step(is_finite, examples),
                counts=not self._member.tally.offered.is_void,
            )
        finally:
            self._checks.is_pushing = False
        self._run.save_early()
        self._sigterm_stop.after_step()
        return result

    def prefetch(
        self,
        loader: Iterable[T],
        *,
        staleness: int = 0,
        keys: KeysOf | None = None,
    ) -> PrefetchedLoader[T]:
        """As `DistributedOptimizer.prefetch`; only rows can be stale.

        It goes inside `batches`: `batches(prefetch(loader))`.
        """
        if getattr(loader, "gi_code", None) is Batches.run.__code__:
            raise read_ahead_error()
        return self._pipeline.prefetch(loader, staleness, keys)

    @torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
    def zero_grad(self, set_to_none: bool = True) -> None:
        self._pipeline.zero_grad(set_to_none)
        super().zero_grad(set_to_none)

    def average_gradients(self, examples: int | None = None) -> None:
        """Replaces the tables' gradients with their mean over the workers.

        All workers call it before they clip the tables' gradients. The weights
        are those of `weigh`; `examples` is accepted as in `step`.
        """
        self._backward.before_step()
        weight = self._backward.weight if self._backward.is_counted else 0
        marks = self._pipeline.share_marks() if weight else []
        own = self._pipeline.gradients() if weight else {}
        request = Request(Kind.ROWS, weight=weight, data=encode((own, marks)))
        if outcome := self._perform(request):
            ranks, agenda = list(map(decode, outcome.parts)), outcome.agenda
            weights = [agenda.headers[x].weight for x in agenda.ranks]
            self._pipeline.set_mean(ranks, weights)

    def _make_batches(self, *options: Any) -> HybridBatches:
        return HybridBatches(self, *options)

    def _takes_loads(self) -> bool:
        return bool(self._checks.steps) or not self._joined_at

    def _save_moments(self) -> dict[str, Any]:
        return self._pipeline.save_moments()

    def _load_moments(self, state_dict: dict[str, Any]) -> None:
        if not self._pipeline.is_just_saved(without_position(state_dict)):
            self._pipeline.load_moments(state_dict)

    def _make_run(
        self, existing: str | None, checkpoint_steps: int | None
    ) -> HybridRun:
        self._tables.converted = set(self._bound_model.parts.tables.values())
        return HybridRun(
            self._bound_model,
            self._replica,
            existing,
            checkpoint_steps,
            self._tables,
            is_scaled=self._scaler is not None,
        )

    def _start(self, cleanup: contextlib.ExitStack) -> None:
        cleanup.enter_context(self._run.in_job())
        cleanup.enter_context(self._registered())
        own = self.steps
        self._member.start()
        if own > self.steps:
            raise FailedPrecondition(
                f"this worker has a checkpoint of step {own}, but the others "
                f"are training the tables at step {self.steps}",
                action=f"join run {self.name}",
                hint="to continue from the checkpoint, restart all workers",
            )
        self._run.open_tables()
        self._pipeline.adopt_bags()

    @contextlib.contextmanager
    def _registered(self) -> Iterator[None]:
        self._pipeline.open(self.name)
        registry(self._cluster).before_assign = self._before_assign
        try:
            yield
        finally:
            registry(self._cluster).before_assign = None
            self._pipeline.close(self.name)

    def _finish(self) -> None:
        self._cluster._before_write()
        super()._finish()
        self._run.is_finished = True

    def _save_training(self) -> None:
        """A save needs the peers, so only `close` and `leave` make one."""

    def _end_step(self, is_finite: bool, examples: int | None) -> None:
        """Waits until all have pushed, and then updates the dense layers."""
        grads = [p.grad for p in self._replica.parameters if is_finite]
        checksum = samples.checksum(x for x in grads if x is not None)
        weight = self._backward.weight
        ratio = examples / weight if examples and weight else 0.0
        outcome = self._perform(Request(Kind.STEP, False, ratio, checksum))
        problem = self._reconcile(outcome.agenda) if outcome else None
        if is_finite and self._member.is_current:
            with self._replica.dense_optimizer():
                self._update()
        self._count_step()
        if problem:
            warn(problem)

    def _reconcile(self, agenda: Agenda) -> str | None:
        """Returns a warning if the workers' steps differ."""
        headers = [agenda.headers[rank] for rank in agenda.ranks]
        if len({header.checksum for header in headers}) > 1:
            self._backward.reduce()
            return (
                "the workers changed the dense gradients differently, so they "
                "were averaged again. To clip by a norm that includes tables, "
                "call optimizer.average_gradients() after backward()"
            )
        if len({header.weight for header in headers} - {0}) > 1:
            return (
                "step(examples=) comes too late to weight the gradients; call "
                "optimizer.weigh(examples) before backward()"
            )
        return None

    def _before_assign(self) -> bool:
        """Takes the place of the empty step of `assigns.prepare`."""
        if self._cluster._job is None:  # while the tables are opened
            return True
        if not self._takes_loads():
            warn(
                f"this worker joined run {self.name!r} at step "
                f"{self._joined_at}, so what it loads into the tables before "
                "its first step is ignored; load checkpoints before distribute "
                "instead"
            )
            return False
        return self._perform(Request(Kind.MEET)) is not None

    @contextlib.contextmanager
    def _around_snapshot(self) -> Iterator[None]:
        """The training thread cannot pause for a snapshot that it waits for."""
        if threading.get_ident() != self._thread:
            yield
            return
        self.checkpoint()
        with self._run.paused():
            yield


def _round_weight(weight: float) -> int:
    """Returns the `examples` of a push, which servers take as an integer."""
    if weight != round(weight):
        raise invalid(
            f"weigh got {weight}, but tables need a whole number",
            "pass the number of examples",
        )
    return round(weight)
