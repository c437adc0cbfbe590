"""Notices when an optimizer's results differ from those of plain PyTorch."""

from __future__ import annotations

from paramo.errors import FailedPrecondition
from paramo.internal import Link
from paramo.torch.messages import DenseTrafficWarning, invalid, warn
from paramo.torch.registry import registry
from paramo.torch.run.state import RunState
from paramo.torch.servers import heap
from paramo.torch.servers.buffer_checks import BufferChecks
from paramo.torch.servers.dense_set import DenseSet
from paramo.torch.step import clipping
from paramo.torch.step.table_set import TableSet
from paramo.torch.table.gradients import gradient
from paramo.torch.table.rows import Rows
from paramo.torch.table.rules import translate
from paramo.torch.team import uses_ddp

# About 50 ms of a step for a log that writes 300 to 400 MB/s.
_DENSE_ROUND_BYTES_HIGH = 16_000_000


class StepChecks:
    """Attributes:
    averaged: `average_gradients` was called since the last step.
    clipped: so was `clip_grad_norm_`.
    buffers_checked: the program knows that buffers differ among workers.
    """

    def __init__(self, state: RunState, dense: DenseSet) -> None:
        self._cluster = state.cluster
        self._name = state.name
        self._optimizer = state.optimizer
        self._dense = dense
        self._model = state.model.module if state.model else None
        self._buffers = BufferChecks(state, dense)
        self.averaged = self.buffers_checked = False
        self.clipped = False
        self._watched: Rows | None = None
        self._sized = 0  # dense parameters at the last check of the traffic

    def before_step(self, tables: TableSet, is_first: bool) -> None:
        averaged = self.averaged
        self.averaged = False
        clipped = self.clipped
        self.clipped = False
        remotes = self._dense.remotes
        if tables.adopted and len(list(registry(self._cluster).pipelines)) > 1:
            warn(
                f"of several optimizers, {self._name!r} drives the "
                "embeddings; to choose, put their parameters() into a later "
                "optimizer"
            )
        if (
            is_first
            and self._model is None
            and uses_ddp(self._cluster)
            and heap.under_ddp(remotes)
        ):
            raise invalid(
                "every rank would push the gradient that "
                "DistributedDataParallel has averaged",
                "remove it, and pass sync=paramo.BSP() and workers=",
            )
        if len(remotes) > self._sized:
            self._check_traffic()
        if not (member := Link(self._cluster).shared):
            return
        self._buffers.before_step(member, self.buffers_checked)
        # Under other policies, each worker's gradient is an update of its own.
        if member.is_bsp and not (averaged or clipped):
            if self._has_changed_gradients(tables):
                raise clipping.own_gradient_error()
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

    def before_prediction(self, rows: Rows) -> None:
        """Checks a lookup without gradients, or an export, before the first
        step, or after this thread has started another run of the model."""
        self._watched = self._watched or rows  # one check per forward pass
        if (
            rows is self._watched
            and Link(self._cluster).member is None
            and self._dense.moved()
        ):
            raise FailedPrecondition(
                f"another process trains {self._name!r}, or a later run has, "
                "so this model would mix current rows with old dense layers",
                action="read a model with PyTorch",
                hint="call paramo.torch.attach instead of distribute, or give "
                "each trial its own name=",
            )

    def _has_changed_gradients(self, tables: TableSet) -> bool:
        """The writes of `GradScaler` and of a repeated batch do not count."""
        pushes = registry(self._cluster).pushes
        if pushes and pushes.is_masking:
            return False
        if gradient.any_modified(tables.all_gradients()):
            return True
        watch = self._dense.gradients
        # The first test spares an ordinary step the search for a scaler.
        return watch.has_changes() and watch.has_changes(
            clipping.scaler_writes()
        )

    def _check_traffic(self) -> None:
        """Warns in the step in which the dense layers pass the limit."""
        if (member := Link(self._cluster).member) is None or not member.is_bsp:
            return
        sizes = [4 * parameter.numel() for parameter in self._dense.remotes]
        before = sum(sizes[: self._sized])
        self._sized = len(sizes)
        workers = member.workers
        limit = _DENSE_ROUND_BYTES_HIGH / workers
        if before <= limit < sum(sizes) and not self._dense.compressed():
            warn(
                f"with workers={workers}, the servers receive and log "
                f"{sum(sizes) * workers / 1e6:.0f} MB of dense gradients in "
                f'each step of {self._name!r}; pass dense="allreduce" to '
                "paramo.torch.distribute to keep those layers on the workers",
                DenseTrafficWarning,
            )
