"""Warns when an optimizer's results differ from those of plain PyTorch."""

from __future__ import annotations

import warnings

import torch
from torch import nn

from paramo.cluster import Cluster
from paramo.torch import peers
from paramo.torch.legacy import heap
from paramo.torch.messages import DenseTrafficWarning, invalid, warn
from paramo.torch.registry import registry
from paramo.torch.servers.dense_set import DenseSet
from paramo.torch.step import translate
from paramo.torch.step.table_set import TableSet
from paramo.torch.table.rows import Rows

# About 50 ms of a step for a log that writes 300 to 400 MB/s.
_DENSE_ROUND_BYTES_HIGH = 16_000_000


class StepChecks:
    """Attributes:
    averaged: `average_gradients` was called since the last step.
    buffers_checked: the program knows that buffers differ among workers.
    """

    def __init__(
        self,
        cluster: Cluster,
        name: str,
        optimizer: torch.optim.Optimizer,
        dense: DenseSet,
        tables: TableSet,
        model: nn.Module | None,
    ) -> None:
        self._cluster, self._name, self._optimizer = cluster, name, optimizer
        self._dense, self._tables, self._model = dense, tables, model
        self.averaged = self.buffers_checked = self._is_stale = False
        self._watched: Rows | None = None
        self._sized = 0  # dense parameters at the last check of the traffic

    def before_step(self, is_first: bool) -> None:
        averaged, self.averaged = self.averaged, False
        remotes = self._dense.remotes
        if (
            self._tables.adopted
            and len(registry(self._cluster).open_optimizers()) > 1
        ):
            warn(
                f"of several optimizers, {self._name!r} drives the "
                "embeddings; to choose, put their parameters() into a later "
                "optimizer"
            )
        if (
            is_first
            and self._model is None
            and peers.uses_ddp(self._cluster)
            and heap.under_ddp(remotes)
        ):
            raise invalid(
                "every rank would push the gradient that "
                "DistributedDataParallel has averaged",
                "remove it, and pass sync=paramo.BSP() and workers=",
            )
        if len(remotes) > self._sized:
            self._check_traffic()
        if not peers.shared_job(self._cluster):
            return
        if not averaged and (
            self._dense.gradients.has_changes()
            or any(x.gradient.modified() for x in self._tables.groups())
        ):
            warn(
                "each worker clips or scales its own gradient, not the mean; "
                "call optimizer.average_gradients() after backward()"
            )
        if not averaged and any(
            p.requires_grad
            and p.grad is None
            and group.get("weight_decay")
            and translate.rule_of(self._optimizer, group).name != "adamw"
            for _, p, group in self._dense.listed()
        ):
            warn(
                "a parameter that only some workers use gets less weight "
                "decay; call optimizer.average_gradients() after backward()"
            )
        if not self.buffers_checked and any(
            isinstance(x, nn.modules.batchnorm._NormBase)
            and x.training
            and x.track_running_stats
            and (
                x.weight is None
                or not x.weight.requires_grad
                or x.weight in remotes
            )
            for x in (
                heap.normalizations()
                if self._model is None
                else self._model.modules()
            )
        ):
            warn(
                "running statistics differ between workers; call "
                "optimizer.broadcast(model) before evaluating or saving"
            )
        self.buffers_checked = True

    def before_prediction(self, rows: Rows) -> None:
        """Checks a lookup without gradients in a process that never stepped."""
        self._watched = self._watched or rows  # one check per forward pass
        if (
            rows is self._watched
            and not self._is_stale
            and self._cluster._job is None
            and self._dense.moved()
        ):
            self._is_stale = True
            warn(
                f"another process trains {self._name!r}, so this model mixes "
                "current rows with old dense layers; to serve it, call "
                "paramo.torch.attach and refresh()"
            )

    def _check_traffic(self) -> None:
        """Warns in the step in which the dense layers pass the limit."""
        job = self._cluster._job
        if job is None or not job.sync.text().startswith("bsp"):
            return
        sizes = [4 * parameter.numel() for parameter in self._dense.remotes]
        before, self._sized = sum(sizes[: self._sized]), len(sizes)
        workers = job._spec["workers"]
        limit = _DENSE_ROUND_BYTES_HIGH / workers
        if before <= limit < sum(sizes) and not self._dense.compressed():
            warnings.warn(
                f"with workers={workers}, the servers receive and log "
                f"{sum(sizes) * workers / 1e6:.0f} MB of dense gradients in "
                f'each step of {self._name!r}; pass dense="allreduce" to '
                "paramo.torch.distribute to keep those layers on the workers",
                DenseTrafficWarning,
                stacklevel=2,
            )
