"""Tables on the servers, and dense layers on the workers."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable
from typing import Any, TypeVar

import torch
from torch import Tensor, nn
from torch.optim import Optimizer

from paramo.cluster import Cluster
from paramo.job import Job
from paramo.rules import BSP, Sync
from paramo.torch.messages import invalid, read_ahead_error
from paramo.torch.model import extras
from paramo.torch.optimizers.base import RunOptimizer
from paramo.torch.optimizers.replicated import ReplicatedOptimizer
from paramo.torch.run.batches import Batches
from paramo.torch.step import clipping
from paramo.torch.step.prefetcher import KeysOf, LookupsOf, PrefetchedLoader

T = TypeVar("T")

_UNSUPPORTED = ("local_steps", "outer", "max_workers")


class HybridOptimizer(ReplicatedOptimizer):
    """A `ReplicatedOptimizer` that also trains tables, in a BSP job.

    `distribute(..., dense="allreduce")` makes it.

    Args:
        existing: as for `DistributedOptimizer`.
        sync: None or `BSP()`.
        keep_tables: after all workers were killed, the run goes on with the
            last saved dense layers, although the tables have further steps.
            Otherwise `step`, `checkpoint`, `publish` and `close` raise
            FailedPrecondition until the program has loaded a checkpoint.
        options: those of `ReplicatedOptimizer`, except for `max_workers` and
            local steps.
    """

    _paramo_policy = dataclasses.replace(
        ReplicatedOptimizer._paramo_policy,
        has_tables=True,
        repeats_closure=False,
    )

    def __init__(
        self,
        model: nn.Module,
        optimizer: Optimizer,
        cluster: Cluster,
        *,
        existing: str | None = None,
        sync: Sync | None = None,
        checkpoint_steps: int | None = 200,
        keep_tables: bool = False,
        **options: Any,
    ) -> None:
        given = [f"{x}=" for x in _UNSUPPORTED if options.get(x) is not None]
        if sync not in (None, BSP()):
            given.append(f"sync={sync!r}")
        if given:
            raise invalid(
                f'dense="allreduce" does not support {given[0]}',
                "see the hybrid in docs/strategies/collectives.md",
            )
        options.update(existing=existing, checkpoint_steps=checkpoint_steps)
        options["keep_tables"] = keep_tables
        super().__init__(model, optimizer, cluster, **options)

    @property
    def job(self) -> Job:
        """The job that the steps belong to, for `timed` and `measure`."""
        member = self._paramo_run.placement.team.member.job
        assert member is not None
        return member.job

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
        return self._paramo_step(closure, examples, loss)

    def prefetch(
        self,
        loader: Iterable[T],
        *,
        staleness: int = 0,
        keys: KeysOf | None = None,
        lookups: LookupsOf | None = None,
    ) -> PrefetchedLoader[T]:
        """As `DistributedOptimizer.prefetch`; only rows can be stale.

        It goes inside `batches`: `batches(prefetch(loader))`.
        """
        if getattr(loader, "gi_code", None) is Batches.one_epoch.__code__:
            raise read_ahead_error()
        return RunOptimizer.prefetch(
            self, loader, staleness=staleness, keys=keys, lookups=lookups
        )

    def average_gradients(self, examples: int | None = None) -> None:
        """Replaces the tables' gradients with their mean over the workers.

        All workers call it before they clip the tables' gradients. The weights
        are those of `weigh`; `examples` is accepted as in `step`.
        """
        self._paramo_run.placement.update.average_rows()

    def clip_grad_norm_(
        self,
        max_norm: float,
        norm_type: float = 2.0,
        *,
        examples: int | None = None,
    ) -> Tensor:
        """As `DistributedOptimizer.clip_grad_norm_`.

        The dense layers' part of the norm is exact. The weights are those of
        `weigh`; `examples` is accepted as in `step`.
        """
        run = self._paramo_run
        order = float(norm_type)
        team = run.placement.team
        team.check_open()
        team.backward.before_step()  # averages the dense gradients
        tables = run.pipeline.tables.gradients().values()
        dense = clipping.dense_gradients(run.state.optimizer)
        of_tables = clipping.own_norm(tables, [], order)
        if not run.placement.update.has_mean_rows:
            workers = team.weighted_values(of_tables)
            of_tables = clipping.norm_of_mean(workers, order)
        of_dense = clipping.own_norm([], dense, order)
        norm = clipping.combine([of_tables, of_dense], order)
        clipping.scale(tables, dense, float(max_norm), norm)
        return torch.tensor(norm, device="cpu")
