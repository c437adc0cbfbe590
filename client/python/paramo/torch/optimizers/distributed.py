"""An optimizer whose updates run on the servers."""

from __future__ import annotations

import contextlib
import functools
import inspect
from collections.abc import Iterable
from typing import Any

import torch
from torch import Tensor, nn

from paramo import _core
from paramo.cluster import Cluster
from paramo.default_cluster import default_cluster
from paramo.internal import Link
from paramo.job import Job
from paramo.rules import BSP, Sync
from paramo.torch import foreign
from paramo.torch.data.position import Position
from paramo.torch.messages import check_existing, invalid
from paramo.torch.model import extras
from paramo.torch.model.bound import BoundModel
from paramo.torch.optimizers import wrapped
from paramo.torch.optimizers.base import RunOptimizer
from paramo.torch.registry import default_model_name, registry
from paramo.torch.run import process
from paramo.torch.run.label import label_of
from paramo.torch.run.run import Run
from paramo.torch.run.state import Policy
from paramo.torch.servers.placement import OnServers, untrained
from paramo.torch.step import optimizer_state
from paramo.torch.table.rules import combined, translate
from paramo.torch.team import count_workers, team_of

_DENSE_OPTIONS = inspect.signature(Cluster.dense).parameters.keys()


class DistributedOptimizer(RunOptimizer):
    """Pushes all gradients and pulls the parameters in one call at `step`.

    In a job, all workers start from the values of rank 0, which is $RANK if
    $WORLD_SIZE is the number of workers.

    It rejects `dampening`, `lr_decay`, `amsgrad`, `centered` and RMSprop's
    `momentum`. `SparseAdam` keeps its step count in a second table,
    `TABLE.steps`; include that in a snapshot of selected tables. Gradient hooks
    see only the worker's own gradient.

    Dense weights that the program loads or writes are uploaded by the next step
    or by `close`, and with one worker also by `checkpoint` and `publish`. A
    load that includes tables is uploaded at once. With several workers, an
    upload takes one extra step, and warns under BSP if a peer trains meanwhile.
    After `close`, a load or a write changes only the local model.

    Args:
        optimizer: supplies the rule, the moments and the shared `param_groups`.
            It may be TorchRec's `CombinedOptimizer`.
        cluster: by default, a connection to $PARAMO_ADDRESS.
        sync: joins a job with this policy. Without it, steps belong to the
            enclosing `cluster.job`, or else several workers use BSP.
        name: of the job and the tensors. A connection's open optimizers are
            called "dense", "dense-2" and so on by default.
        workers, timeout: as for `Cluster.job`. `workers` is $WORLD_SIZE, or the
            size of the process group, so pass 1 if each process trains alone.
        run: a label of at most 200 characters; by default $PARAMO_RUN. The same
            label resumes everything. A new one applies `existing` once, and
            takes the epoch, the schedule and all options from the script.
            With a label, a step that raises an error changes nothing. One that
            waits for the servers longer than `timeout`, or 600 s, returns and
            is completed later; other calls raise DeadlineExceeded until then.
        existing: "resume" or "reset" weights that the cluster already has, or
            "adapt" them to a changed `model`. A trained model needs this
            argument, except in a restart or while the job's workers train it.
        abandon: lets a new label resume although the last run is unfinished,
            which then cannot continue. It also lets a checkpoint discard later
            runs that have finished, whose labels become new again.
        compress: "topk:RATIO" or "sign", for dense gradients. `state_dict`
            then includes this worker's residuals, and `close` stores them.
        model: makes this module a model in the cluster, with its buffers and
            frozen parameters. Without it, parameters are matched by position.
        checkpoint_steps: steps between saves of the buffers, the frozen
            parameters and `steps`. They are also saved by `close`.
        scheduler, scaler, state: a learning-rate scheduler, a `GradScaler` and
            further objects with a `state_dict`. They are saved with `model`,
            and loaded when it resumes.
        options: `block`, `durability` and `codec`, as for `Cluster.dense`.

    Raises:
        InvalidArgument: the servers have no rule for the optimizer.
        SchemaMismatch: existing weights have another shape, rule or block.
        RunFinished: the run of this label has finished.
        FailedPrecondition: a trained model lacks `existing`, a reset without a
            label may be the restart of killed workers, or another run is alive,
            is unfinished or has replaced this one.
    """

    _paramo_run: Run[OnServers]
    profile_hook_step: Any = staticmethod(wrapped.with_hooks)

    def __init__(
        self,
        optimizer: torch.optim.Optimizer,
        cluster: Cluster | None = None,
        *,
        sync: Sync | None = None,
        name: str | None = None,
        workers: int | None = None,
        timeout: float = 1800.0,
        existing: str | None = None,
        abandon: bool = False,
        compress: str | None = None,
        model: nn.Module | None = None,
        checkpoint_steps: int | None = 200,
        scheduler: Any = None,
        scaler: Any = None,
        state: Iterable[Any] = (),
        run: str | None = None,
        **options: Any,
    ) -> None:
        check_existing(existing, *["adapt"] * (model is not None))
        if unknown := options.keys() - _DENSE_OPTIONS:
            raise invalid(
                f"{min(unknown)}= is not an option of the optimizer",
                'check its spelling, leave it out with dense="servers", or '
                "pass options of tables in table_options={...}",
            )
        if not isinstance(sync, Sync | None):
            raise invalid(f"sync is {sync!r}", "pass sync=paramo.BSP()")
        if compress not in (None, "none"):
            _core.PushCompressor(str(compress), 0)  # raises before joining
            options["compress"] = compress
        optimizer = combined.unwrap(optimizer, "servers")
        for group in optimizer.param_groups:
            foreign.check_whole(group["params"])
            translate.rule_of(optimizer, group)
        given = extras.by_argument(scheduler, scaler, state)
        label = label_of(run)
        if (given or label) and model is None:
            raise invalid(
                "scheduler=, scaler=, state= and run= are saved with a model",
                "pass model=, or call distribute",
            )
        super().__init__(optimizer.param_groups, optimizer.defaults)
        self.param_groups = optimizer.param_groups
        self.optimizer = optimizer
        vars(self)["state"] = optimizer_state.AbsentState(optimizer)
        cluster = cluster or default_cluster()
        sync, workers = _choose_job(cluster, sync, workers)
        if model is not None:
            is_alone = workers == team_of(cluster).size == 1
            foreign.check_batch_norm(model, "servers", is_alone)
        process.prepare(
            cluster, name, label, optimizer, timeout, existing, abandon
        )
        self.name = name or default_model_name(cluster)
        self._reasons: dict[Tensor, str] = {}  # why embeddings are dense
        loaded = Position.found_in(self.param_groups)
        bound = None
        if model is not None:
            bound = BoundModel.of(
                cluster, self.name, model, "servers", existing
            )
        self._paramo_adopt(
            made := Run(
                functools.partial(
                    OnServers,
                    sync=sync,
                    workers=workers,
                    timeout=timeout,
                    options=options,
                ),
                Policy(),
                cluster,
                self.name,
                optimizer,
                bound,
                given,
                Position(data=loaded.data if loaded else None),
                existing,
                checkpoint_steps,
                label,
                timeout,
                abandon,
            )
        )
        wrapped.link(self, made.pipeline.tables)

    @property
    def job(self) -> Job | None:
        """The job that the steps belong to, for `timed` and `measure`."""
        member = Link(self._paramo_run.state.cluster).member
        return member.job if member else None

    @property
    def state(self) -> Any:
        """Empty; `state_dict` returns the moments."""
        return vars(self)["state"]

    @state.setter
    def state(self, value: Any) -> None:
        if "state" in vars(self):
            self.state.clear()  # refuses, unless no rule has moments
        else:
            vars(self)["state"] = value

    @extras.reports_to_schedulers
    @torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
    def step(
        self,
        closure: Any = None,
        examples: int = 1,
        *,
        loss: Tensor | float | None = None,
    ) -> Any:
        """Applies the gradients, which are a mean over `examples` examples.

        Returns the closure's result, or the push's `Ack` without a closure. In
        a job, `loss` or the closure's result is shown on the dashboard.

        A step that Ctrl-C interrupts is still applied. If a gradient is not
        finite, the step applies none and raises InvalidArgument. It is counted,
        and the loop may continue.
        """
        return self._paramo_step(closure, examples, loss)

    def no_sync(self) -> contextlib.AbstractContextManager[None]:
        """Does nothing, since only `step` sends gradients. One loop then serves
        every placement."""
        return contextlib.nullcontext()

    def average_gradients(self, examples: int = 1) -> None:
        """Replaces the gradients with their mean over a BSP job's workers.

        All workers call it before they clip or unscale.
        """
        self._paramo_run.placement.average_gradients(int(examples))

    def clip_grad_norm_(
        self, max_norm: float, norm_type: float = 2.0, *, examples: int = 1
    ) -> Tensor:
        """Clips all its gradients by one norm, without exchanging them.

        All workers of a BSP job call it, and each sends only its own norm. They
        get the same result: the norm that the mean gradient would have if no
        two workers had a gradient for the same element. That differs from
        PyTorch's; see docs/reference/rules.md. It is exact for one worker,
        under other policies than BSP, and after `average_gradients`.

        Args:
            norm_type: a positive order, or inf.
            examples: as in `step`.

        Returns:
            The norm before clipping, as a scalar on the CPU.

        Raises:
            InvalidArgument: `norm_type` is not positive.
        """
        norm = self._paramo_run.placement.clip(
            float(max_norm), float(norm_type), int(examples)
        )
        return torch.tensor(norm, device="cpu")

    def broadcast(self, source: nn.Module | Iterable[Tensor]) -> None:
        """Copies tensors, or a module's buffers and frozen parameters, from
        rank 0, or the lowest rank left. All workers call it in one step."""
        self._paramo_run.placement.broadcast(source)

    def __repr__(self) -> str:
        """Lists which parameters are tables and which are dense, and why."""
        run = self._paramo_run
        tables = run.pipeline.tables
        dense = run.placement.dense
        lines = [
            f"DistributedOptimizer {self.name!r} of "
            f"{type(self.optimizer).__name__}"
        ]
        for rows in tables.groups():
            path = tables.names.get(rows, "").removesuffix("weight").rstrip(".")
            lines.append(
                f"  table {path or rows.name}: "
                f"{rows.count or 'any number of'} rows of {rows.dim}"
            )
        for parameter, remote in dense.remotes.items():
            why = self._reasons.get(parameter)
            lines.append(
                f"  dense {dense.naming.key(parameter) or remote.name}: "
                f"{4 * parameter.numel():,} bytes each way per step"
                + (f"; not a table, because {why}" if why else "")
            )
        return "\n".join(lines)


def _choose_job(
    cluster: Cluster, sync: Sync | None, workers: int | None
) -> tuple[Sync | None, int]:
    """Returns `sync=` and `workers=` with their defaults. Without `sync`, a run
    trains in the job that its connection has."""
    member = Link(cluster).member
    if sync is None and member:
        is_shared = member.job in registry(cluster).job_users
        if not (is_shared and member.workers == count_workers(workers) > 1):
            return None, workers or 1
        return member.job.sync, member.workers
    workers = count_workers(workers)
    return sync or (None if workers == 1 else BSP()), workers


def of_converted(
    model: nn.Module, reasons: dict[Tensor, str], *args: Any, **options: Any
) -> DistributedOptimizer:
    """Makes the result of `distribute`, whose workers share untrained values.

    `reasons` say why embeddings have stayed dense.
    """
    made = DistributedOptimizer(*args, model=model, **options)
    made._reasons = reasons
    if made._paramo_run.placement.needs_job():
        made._paramo_run.placement.share(untrained(model))
    return made
