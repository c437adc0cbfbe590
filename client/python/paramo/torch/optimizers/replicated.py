"""Elastic data parallelism: every worker holds the model and its optimizer."""

from __future__ import annotations

import contextlib
import functools
import math
import numbers
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

import torch
from torch import Tensor, nn
from torch.optim import Optimizer

from paramo.cluster import Cluster
from paramo.default_cluster import default_cluster
from paramo.errors import Cancelled
from paramo.internal import Link
from paramo.torch import callers, ddp, foreign
from paramo.torch.allreduce.local_steps import Outer
from paramo.torch.allreduce.placement import OnWorkers, Options
from paramo.torch.data.position import Position
from paramo.torch.messages import check_count, check_existing, invalid
from paramo.torch.model import extras
from paramo.torch.model.bound import BoundModel
from paramo.torch.open_runs import Reason
from paramo.torch.optimizers import scaling
from paramo.torch.optimizers.base import RunOptimizer
from paramo.torch.run import process
from paramo.torch.run.label import label_of
from paramo.torch.run.run import Run
from paramo.torch.run.state import Policy
from paramo.torch.step import accelerated, clipping
from paramo.torch.table.initial import meta
from paramo.torch.table.initial.built import record_of
from paramo.torch.table.rows import by_handle
from paramo.torch.table.rules import combined
from paramo.torch.team import count_workers

_GROUP_OPTIONS = {"rank", "lease", "listen", "advertise", "insecure_listen"}


class ReplicatedOptimizer(RunOptimizer):
    """Trains a model on a changing set of workers; `replicate` is an alias.

    As under DistributedDataParallel, `backward()` leaves the workers' mean
    gradient in each `grad`. If a worker fails, the others average again
    without it. A worker that joins gets the whole training state. The
    constructor returns once this worker has that state.

    An optimizer that Accelerate has prepared is returned itself. It then drives
    a `ReplicatedOptimizer`, and has all its attributes.

    Args:
        optimizer: any optimizer of the model's parameters. Use the returned
            object in its place.
        cluster: by default, a connection to $PARAMO_ADDRESS.
        workers: how many must be present for the run to start. The default is
            $WORLD_SIZE, or else the size of the process group, or 1.
        min_workers, max_workers: bound their number later. Workers beyond
            `max_workers`, which is `workers` by default, wait as spares.
        name: of the model in the cluster.
        run: a label, as for `DistributedOptimizer`. With it, `checkpoint_steps`
            is 200 by default.
        existing, abandon: as for `DistributedOptimizer`.
        scheduler, scaler: a learning-rate scheduler and a `GradScaler`.
        state: further objects with `state_dict` and `load_state_dict`.
        steps, epoch: of a checkpoint that the program has loaded, unless the
            optimizer's state is from `state_dict`, which has them. All workers
            start from the state of the one with the most steps.
        checkpoint_steps: saves the state in the cluster at this interval. An
            unfinished run resumes from there after all workers have stopped.
            The last step is always saved on leaving.
        compress: "f16", "bf16" or "powersgd:RANK".
        local_steps: the workers exchange only their displacement after this
            many steps, which `outer` applies as a gradient (DiLoCo).
        outer: makes an optimizer from a list of tensors. The default is SGD
            with a rate of 0.7 and Nesterov momentum of 0.9.
        kinds: marks tensors, by glob, as "local" (not shared) or "constant"
            (copied instead of averaged).
        bucket_bytes: gradients are sent when this many are ready.
        timeout: seconds to wait for a live or missing worker.
        network: `rank`, `lease`, `listen`, `advertise` and `insecure_listen`,
            as for `Cluster.group`. The default rank is $RANK.

    Raises:
        InvalidArgument: an argument is invalid, or the model or the options
            differ from those of the other workers.
        RunFinished: the run of this label has finished.
        FailedPrecondition: as for `DistributedOptimizer`, or a run without a
            label is finished; see `continue_run` and `reset_run`.
        DeadlineExceeded: workers are missing, or no rank became free.
    """

    _paramo_run: Run[OnWorkers]
    _paramo_policy = Policy(
        has_tables=False,
        repeats_closure=True,
        returns_ack=False,
        saves_together=True,
        resumes_all=False,
        owns_epoch=True,
        stops_at_forward=True,
    )

    def __init__(
        self,
        model: nn.Module,
        optimizer: Optimizer,
        cluster: Cluster | None = None,
        *,
        workers: int | None = None,
        min_workers: int = 1,
        max_workers: int | None = None,
        name: str = "model",
        run: str | None = None,
        existing: str | None = None,
        abandon: bool = False,
        scheduler: Any = None,
        scaler: Any = None,
        state: Iterable[Any] = (),
        steps: int | None = None,
        epoch: int | None = None,
        checkpoint_steps: int | None = None,
        compress: str | None = None,
        local_steps: int | None = None,
        outer: Outer | None = None,
        kinds: Mapping[str, str] | None = None,
        bucket_bytes: int = 4 << 20,
        timeout: float = 1800.0,
        **network: Any,
    ) -> None:
        # The base class would copy what this one shares with `optimizer`.
        policy = self._paramo_policy
        keeps = policy.has_tables and bool(network.pop("keep_tables", False))
        _check_arguments(model, optimizer, policy, local_steps, outer, network)
        optimizer = combined.unwrap(optimizer, "allreduce")
        cluster = cluster or default_cluster()
        if name == "model":
            name = Link(cluster).within_prefix(name)
        self.optimizer = optimizer
        self.name = name
        label = label_of(run)
        if workers is None and max_workers is not None and not label:
            workers = 1  # the others join later
        network["size"] = check_count("workers", count_workers(workers))
        is_alone = (max_workers or network["size"]) == 1
        foreign.check_batch_norm(model, "allreduce", is_alone)
        if label and checkpoint_steps is None:
            checkpoint_steps = 200
        process.prepare(
            cluster, name, label, optimizer, timeout, existing, abandon
        )
        network.update(
            min_size=min_workers, max_size=max_workers, timeout=timeout
        )
        check_count("bucket_bytes", bucket_bytes)
        given = Options(
            network, compress, local_steps, outer, kinds, bucket_bytes, keeps
        )
        made = Run(
            functools.partial(OnWorkers, options=given),
            policy,
            cluster,
            name,
            optimizer,
            BoundModel.of(cluster, name, model, "allreduce", existing),
            extras.by_argument(scheduler, scaler, state),
            _own_progress(optimizer, steps, epoch),
            check_existing(existing, "adapt"),
            checkpoint_steps,
            label,
            timeout,
            abandon,
        )
        self._paramo_adopt(made)

    def __new__(cls, *args: Any, **options: Any) -> Any:
        # A subclass has its own arguments, and always gets its own instance.
        if cls is ReplicatedOptimizer:
            named = dict(
                zip(("model", "optimizer", "cluster"), args, strict=False)
            )
            if accelerated.is_prepared((named | options).get("optimizer")):
                return _beneath_prepared(*args, **options)
        return super().__new__(cls)

    functools.update_wrapper(__new__, __init__, ())  # for `inspect.signature`

    def __getattr__(self, name: str) -> Any:
        """`param_groups`, `state` and the hooks are the wrapped optimizer's."""
        if name == "optimizer" or name.startswith("__"):
            raise AttributeError(name)
        found = getattr(self.optimizer, name)
        if name == "state" and callers.in_distributed_checkpoint():
            # PyTorch creates the dense moments only if `state` is empty.
            return found if any(found.values()) else defaultdict(dict)
        return found

    def _paramo_step(self, *args: Any, **kwargs: Any) -> Any:
        if callers.in_distributed_checkpoint():
            return self._paramo_run.placement.update.dense.create_moments()
        return super()._paramo_step(*args, **kwargs)

    @property
    def rank(self) -> int:
        """From 0 to `size` - 1. It can change in any call that communicates."""
        team = self._paramo_run.placement.team
        team.read.add("rank")
        return team.rank

    @property
    def size(self) -> int:
        """The current number of workers."""
        team = self._paramo_run.placement.team
        team.read.add("size")
        return team.size

    def weigh(self, examples: float) -> None:
        """Weights this step's gradients, a mean over `examples` examples.

        Call it before `backward()`. Without it, a worker has weight 1.
        """
        if not (
            isinstance(examples, numbers.Real) and 0 <= examples < math.inf
        ):
            raise invalid(f"examples is {examples!r}", "pass the batch size")
        self._paramo_run.placement.team.backward.weight = float(examples)

    @contextlib.contextmanager
    def no_sync(self) -> Iterator[None]:
        """Backward passes in this block only accumulate on this worker."""
        backward = self._paramo_run.placement.team.backward
        before = backward.is_paused
        backward.is_paused = True
        try:
            yield
        finally:
            backward.is_paused = before

    def clip_grad_norm_(
        self,
        max_norm: float,
        norm_type: float = 2.0,
        *,
        examples: int | None = None,
    ) -> Tensor:
        """Calls PyTorch's function of this name on the gradients of the step.

        The weights are those of `weigh`; `examples` is only accepted.

        Raises:
            InvalidArgument: `norm_type` is not positive.
        """
        clipping.check_order(float(norm_type))
        team = self._paramo_run.placement.team
        team.check_open()
        if not team.local:
            team.backward.before_step()  # averages the gradients
        parameters = [p for x in self.param_groups for p in x["params"]]
        return nn.utils.clip_grad_norm_(parameters, max_norm, norm_type)

    def prefetch(
        self,
        loader: Iterable[Any],
        *,
        staleness: int = 0,
        keys: Any = None,
        lookups: Any = None,
    ) -> Any:
        """Returns `loader`, since a run without tables pulls nothing."""
        return loader

    @extras.reports_to_schedulers
    @torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
    def step(
        self,
        closure: Callable[[], Any] | None = None,
        *,
        loss: Tensor | float | None = None,
    ) -> Any:
        """Steps the wrapped optimizer, and returns the closure's mean loss.

        The dashboard and the history show `loss`, or else the closure's loss.
        """
        return self._paramo_step(closure, loss=loss)

    def add_param_group(self, param_group: dict[str, Any]) -> None:
        """All workers add it in the same step, from the model's parameters."""
        self.optimizer.add_param_group(param_group)
        self._paramo_run.placement.replica.check_group(self.param_groups[-1])

    def leave(self) -> None:
        """Leaves at once. The others go on, and the run stays unfinished.

        The lowest rank saves its last step first.
        """
        error = Cancelled("left the unfinished run")
        self._paramo_run.end(Reason.LEAVE, error)

    def __repr__(self) -> str:
        """Lists the tables, if there are any."""
        names = self._paramo_run.pipeline.tables.names.values()
        team = self._paramo_run.placement.team  # the properties note each read
        return (
            f"{type(self).__name__} {self.name!r} of "
            f"{type(self.optimizer).__name__}: rank {team.rank} of {team.size} "
            f"at step {self.steps}"
        ) + "".join(f"\n  table {x}" for x in names)


scaling.handle_overflows(ReplicatedOptimizer)
replicate = ReplicatedOptimizer
"""Another name of `ReplicatedOptimizer`."""


def _beneath_prepared(
    model: nn.Module,
    optimizer: Optimizer,
    cluster: Cluster | None = None,
    **options: Any,
) -> ReplicatedOptimizer:
    wrap = functools.partial(ReplicatedOptimizer, model, cluster=cluster)
    return accelerated.insert(optimizer, wrap, options)


def _own_progress(
    optimizer: Optimizer, steps: int | None, epoch: int | None
) -> Position:
    """The arguments overrule the position that the optimizer has loaded."""
    own = Position.found_in(optimizer.param_groups) or Position()
    if steps is not None and check_count("steps", steps, 0) != own.steps:
        own = Position(int(steps), knows_epoch=not steps)
    if epoch is not None:
        if check_count("epoch", epoch, 0) != own.epoch:
            own = Position(own.steps, int(epoch))
        own.knows_epoch = True
    return own


def _check_arguments(
    model: Any,
    optimizer: Any,
    policy: Policy,
    local_steps: int | None,
    outer: Outer | None,
    network: Mapping[str, Any],
) -> None:
    if not isinstance(model, nn.Module) or not isinstance(optimizer, Optimizer):
        raise invalid(
            f"got a {type(model).__name__} and a {type(optimizer).__name__}",
            "pass a torch.nn.Module and then its torch.optim.Optimizer",
        )
    foreign.check_model(model, "allreduce")
    ddp.guard(model)
    if outer is not None and (local_steps is None or not callable(outer)):
        raise invalid(
            "outer= must be a function, and needs local_steps=",
            "pass local_steps=100, outer=lambda p: torch.optim.SGD(p, lr=1)",
        )
    if unknown := network.keys() - _GROUP_OPTIONS:
        raise invalid(
            f"{min(unknown)}= is not an option of replicated training",
            "see docs/strategies/collectives.md",
        )
    tables = any(id(p) in by_handle for p in model.parameters())
    if tables and not policy.has_tables:
        raise invalid(
            "the model has tables",
            'call paramo.torch.distribute(..., dense="allreduce")',
        )
    for tensor in meta.built_tensors(model):
        if record := record_of(tensor):
            raise invalid(
                f"building has left {record} unallocated",
                'call paramo.torch.distribute(..., dense="allreduce"), which '
                "makes it a table; or build the model outside the block",
            )
        tensor.allocate()  # the program has given it values
