"""Tables on the servers, beside dense layers that PyTorch distributes."""

from __future__ import annotations

import functools
from collections.abc import Iterable, Iterator
from typing import Any

import torch
from torch import Tensor, nn
from torch.optim import Optimizer

from paramo.cluster import Cluster
from paramo.rules import BSP, Sync
from paramo.torch import callers
from paramo.torch.data.position import Position
from paramo.torch.data.sampler import sampler_of
from paramo.torch.external.checkpoints import Checkpoints
from paramo.torch.external.placement import External, Options
from paramo.torch.messages import check_existing, invalid
from paramo.torch.model import extras
from paramo.torch.model.bound import BoundModel
from paramo.torch.optimizers import scaling
from paramo.torch.optimizers.base import RunOptimizer
from paramo.torch.run.run import Run
from paramo.torch.run.state import Policy
from paramo.torch.step.prefetcher import unwrap
from paramo.torch.step.table_set import hiding_tables
from paramo.torch.table.checkpoints.moments import MOMENTS

_POLICY = Policy(
    returns_ack=False,
    saves_together=True,
    owns_epoch=True,
    defers_errors=True,
    handles_sigterm=False,
)


class ExternalOptimizer(RunOptimizer):
    """Trains the tables, and steps the wrapped optimizer for everything else.

    `distribute(..., dense="external")` makes it, on all ranks of the default
    process group. DDP, FSDP2, tensor parallelism and pipelining keep the dense
    layers, and the program keeps its checkpoints; see docs/start/from_ddp.md.

    All ranks call `step`, `batches`, `mean`, `load_state_dict`, `checkpoint`,
    `publish` and `close` together. `rank` and `size` count the parts into which
    the data is divided, so ranks that share a batch have the same `rank`.

    Args:
        mesh: the `DeviceMesh` or `ProcessGroup` of the ranks among which this
            rank divides the data. By default, ranks share a batch if they share
            a tensor-parallel layer, or are the stages of one pipeline.
        keep_tables: loading a checkpoint leaves the cluster's tables, their
            step and their data position alone, if they have been trained.
            Otherwise tables that resume without dense layers of their step make
            `step`, `checkpoint`, `publish` and `close` raise FailedPrecondition
            until the program has loaded a checkpoint.
        scheduler, scaler, state: `state_dict` then includes these objects. A
            checkpoint of another `run=` leaves the scheduler as it is.
        lease: seconds for which a rank may be silent. A restart waits this
            long for the ranks that were killed. The default is the
            coordinator's `--worker-lease`.
        timeout: seconds to wait for the servers, or for another rank. A longer
            timeout of the default process group also applies to the latter.
        workers, sync: only checked; the ranks always step together.

    Raises:
        InvalidArgument: the calls are in a wrong order, or the ranks disagree.
        RunFinished: the run of this label has finished.
        FailedPrecondition: a trained model lacks `existing`, or another run is
            alive.
    """

    _paramo_run: Run[External]

    def __init__(
        self,
        model: nn.Module,
        optimizer: Optimizer,
        cluster: Cluster,
        *,
        name: str,
        run: str | None = None,
        existing: str | None = None,
        abandon: bool = False,
        mesh: Any = None,
        keep_tables: bool = False,
        scheduler: Any = None,
        scaler: Any = None,
        state: Iterable[Any] = (),
        lease: float | None = None,
        timeout: float = 1800.0,
        workers: int | None = None,
        sync: Sync | None = None,
        **others: Any,
    ) -> None:
        # The base class would copy what this one shares with `optimizer`.
        if others.get("checkpoint_steps") in (None, 200):  # the default
            others.pop("checkpoint_steps", None)
        given = [f"{key}=" for key, x in others.items() if x is not None]
        if given := given + [f"sync={sync!r}"] * (sync not in (None, BSP())):
            raise invalid(
                f'dense="external" does not take {given[0]}',
                "leave it out; the dense layers and their checkpoints belong "
                "to PyTorch",
            )
        self.optimizer = optimizer
        self.name = name
        options = Options(mesh, workers, bool(keep_tables), lease, timeout)
        made = Run(
            functools.partial(External, options=options),
            _POLICY,
            cluster,
            name,
            optimizer,
            BoundModel.of(cluster, name, model, "external", existing),
            extras.by_argument(scheduler, scaler, state),
            Position(),
            check_existing(existing, "adapt"),
            None,
            run,
            timeout,
            abandon,
        )
        self._paramo_adopt(made)
        self._paramo_checkpoints = Checkpoints(made)

    def __getattr__(self, name: str) -> Any:
        """`param_groups`, `state` and the hooks are the wrapped optimizer's."""
        if name == "optimizer" or name.startswith("__"):
            raise AttributeError(name)
        found = getattr(self.optimizer, name)
        if name == "state" and found and callers.in_distributed_checkpoint():
            tables = self._paramo_run.pipeline.tables.groups()
            keys = {rows.gradient.handle: {MOMENTS: None} for rows in tables}
            return {**found, **keys}  # PyTorch may load only present keys
        return found

    @property
    def tables_ahead(self) -> int:
        """With `keep_tables`, their steps since the loaded checkpoint."""
        return self._paramo_checkpoints.tables_ahead

    @extras.reports_to_schedulers
    @torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
    def step(
        self, closure: Any = None, *, loss: Tensor | float | None = None
    ) -> Any:
        """Steps the dense layers, and pushes the tables' gradients.

        As in DDP, each worker's gradient has the same weight. All ranks skip
        the step if `GradScaler` finds an overflow on one of them.

        Args:
            closure: is evaluated once, and its result is returned.
            loss: shown on the dashboard.

        Raises:
            InvalidArgument: a gradient of some rank is not finite. No rank has
                changed anything, and the loop may continue.
            Aborted: the wrapped optimizer has raised an error on another rank.
        """
        if callers.in_distributed_checkpoint():  # it creates the dense moments
            return self._paramo_run.placement.update.dense.create_moments()
        if not self._paramo_run.is_open:
            raise invalid("the optimizer is closed", "call distribute again")
        return self._paramo_step(closure, None, loss)

    def clip_grad_norm_(
        self, max_norm: float, norm_type: float = 2.0
    ) -> Tensor:
        """As `DistributedOptimizer.clip_grad_norm_`, with an exact dense part.

        PyTorch's function is exact, and exchanges the shared rows.
        """
        parameters = [p for x in self.param_groups for p in x["params"]]
        with self._paramo_run.placement.clipping.approximating():
            return nn.utils.clip_grad_norm_(parameters, max_norm, norm_type)

    def batches(
        self, loader: Iterable[Any], *, accumulate: int | None = None
    ) -> Iterator[Any]:
        """As `DistributedOptimizer.batches`, but all ranks run each iteration.

        A `Sampler` gets `workers=size`. One rank of each worker loads the
        batch, and sends it to the others, so it should be on the CPU. A worker
        whose own loader or stream has run out borrows batches from the others.
        """
        if (sampler := sampler_of(unwrap(loader))) is not None:
            sampler._share_among(self.size)
        return super().batches(loader, accumulate=accumulate)

    def state_dict(self) -> dict[str, Any]:
        """Returns the wrapped optimizer's state, the tables' moments, the step
        and the position in the data. It needs no other rank."""
        if callers.accelerate_prepares():
            with hiding_tables(self.optimizer) as dense:
                return dense.state_dict()
        self._paramo_run.check_latest()
        return self._paramo_checkpoints.save()

    def load_state_dict(self, state_dict: dict[str, Any]) -> None:
        """Loads the result of `state_dict`, on all ranks.

        If it is of a run with another label, the epoch, the position and the
        optimizer's options stay those of a new run.

        Raises:
            InvalidArgument: groups or moments do not fit, a loop over `batches`
                is under way, or `keep_tables` would keep older tables.
        """
        if callers.accelerate_prepares():
            with hiding_tables(self.optimizer) as dense:
                dense.load_state_dict(state_dict)
        else:
            self._paramo_checkpoints.load(state_dict)

    def add_param_group(self, param_group: dict[str, Any]) -> None:
        self.optimizer.add_param_group(param_group)

    def __repr__(self) -> str:
        """Lists the tables."""
        run = self._paramo_run
        lines = [
            f"ExternalOptimizer {self.name!r} of "
            f"{type(self.optimizer).__name__}: worker {self.rank} of "
            f"{self.size} at step {run.state.progress.steps}"
        ]
        lines += (f"  table {x}" for x in run.pipeline.tables.names.values())
        return "\n".join(lines)


scaling.handle_overflows(ExternalOptimizer)
