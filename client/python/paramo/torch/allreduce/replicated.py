"""Elastic data parallelism: every worker holds the model and its optimizer."""

from __future__ import annotations

import contextlib
import functools
import math
import numbers
import os
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

import torch
from torch import Tensor, nn
from torch.optim import Optimizer

from paramo._core import fault_point
from paramo.cluster import Cluster
from paramo.errors import FailedPrecondition, InvalidArgument
from paramo.snapshot import Location
from paramo.torch import ddp
from paramo.torch.allreduce.agenda import Kind
from paramo.torch.allreduce.backward import BackwardHooks
from paramo.torch.allreduce.batches import Batches
from paramo.torch.allreduce.buckets import Buckets
from paramo.torch.allreduce.local_steps import LocalSteps, Outer
from paramo.torch.allreduce.loop_checks import LoopChecks
from paramo.torch.allreduce.member import Member, Outcome, Request
from paramo.torch.allreduce.replica import Replica
from paramo.torch.allreduce.run import Run, check_group_options
from paramo.torch.allreduce.stop import Stop
from paramo.torch.data.loop import Loop
from paramo.torch.data.position import POSITION, Position
from paramo.torch.messages import check_count, check_existing, invalid, warn
from paramo.torch.model import extras
from paramo.torch.model.bound import BoundModel
from paramo.torch.model.publisher import Publishing, left_to_peer
from paramo.torch.registry import default_cluster
from paramo.torch.step import accelerated, preemption
from paramo.torch.table.rows import by_handle
from paramo.versions import Metrics, PublishRequest


class ReplicatedOptimizer(Optimizer):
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
        workers: how many must be present for the run to start.
        min_workers, max_workers: bound their number later. Workers beyond
            `max_workers`, which is `workers` by default, wait as spares.
        name: of the model in the cluster.
        existing: "resume", "reset" or "adapt" what the cluster has of it. The
            default resumes. A reset spares an unfinished run that has a save.
        scheduler, scaler: a learning-rate scheduler and a `GradScaler`.
        state: further objects with `state_dict` and `load_state_dict`.
        steps, epoch: of a checkpoint that the program has loaded, unless the
            optimizer's state is from `state_dict`, which has them. All workers
            start from the state of the one with the most steps.
        checkpoint_steps: saves the state in the cluster at this interval, and
            on leaving. An unfinished run resumes from there after all workers
            have stopped.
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
        FailedPrecondition: the run is finished; see `continue_run` and
            `reset_run`.
        DeadlineExceeded: workers are missing, or no rank became free.
    """

    # GradScaler then calls `step` even for a step that it skips.
    _step_supports_amp_scaling = True

    def __init__(
        self,
        model: nn.Module,
        optimizer: Optimizer,
        cluster: Cluster | None = None,
        *,
        workers: int = 1,
        min_workers: int = 1,
        max_workers: int | None = None,
        name: str = "model",
        existing: str | None = None,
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
        _check_arguments(model, optimizer, local_steps, outer)
        check_existing(existing, "adapt")
        check_group_options(network)
        check_count("bucket_bytes", bucket_bytes)
        self.optimizer, self.name, self._scaler = optimizer, name, scaler
        self._cluster = cluster or default_cluster()
        listed = extras.listed(state)
        given = map(accelerated.plain_scheduler, (scheduler, scaler, *listed))
        objects = [x for x in given if x is not None]
        replica = self._replica = Replica(model, optimizer, objects, kinds)
        replica.progress = _own_progress(optimizer, steps, epoch)
        self._local = None
        if local_steps is not None:
            self._local = LocalSteps(replica.parameters, local_steps, outer)
            replica.extras.append(self._local)
        self._joined_at = 0  # the run's steps then
        self._is_stepping = False
        self._checks = LoopChecks()
        self._bound_model = BoundModel(self._cluster, name, model, "allreduce")
        self._run = self._make_run(existing, checkpoint_steps)
        devices = sorted({p.device.type for p in replica.parameters})
        with contextlib.ExitStack() as cleanup:
            group = self._run.join(
                f"{replica.signature()}devices: {devices}\n"
                f"compress: {compress or 'none'}\nlocal_steps: {local_steps}\n"
                f"bucket_bytes: {bucket_bytes}\n",
                {
                    "size": check_count("workers", workers),
                    "min_size": min_workers,
                    "max_size": max_workers,
                    "timeout": timeout,
                    **network,
                },
            )
            cleanup.enter_context(group)
            reduced = self._local.anchors if self._local else replica.parameters
            try:
                buckets = Buckets(
                    group, reduced, bucket_bytes, compress, timeout
                )
            except InvalidArgument as error:
                error.action = error.action or f"join run {name}"
                raise
            replica.buckets = buckets
            self._member = Member(
                group, self._run, replica, buckets, not self._local
            )
            with self._bound_model.naming_errors():
                self._start(cleanup)
            self._joined_at = self.steps
            if self._local:  # its first update may come after it has left
                self._run.is_leader = self.rank == 0
            cleanup.enter_context(extras.attached(self, objects))
            optimizer.param_groups[0].pop(POSITION, None)
            self._backward = BackwardHooks(
                self._member, [] if self._local else replica.parameters
            )
            cleanup.callback(self._backward.close)
            rank = network.get("rank", os.getenv("RANK", ""))
            self._batches = self._make_batches(
                workers,
                int(rank) if str(rank).isdecimal() else None,
                existing == "adapt",
            )
            self._sigterm_stop = Stop(self)
            cleanup.callback(self._sigterm_stop.close)
            hook = optimizer.register_step_pre_hook(self._refuse_own_step)
            cleanup.callback(hook.remove)
            for index, other in enumerate(listed):
                if isinstance(other, Optimizer) and not self._local:
                    self._watch(other, index, cleanup)
            self._cleanup: contextlib.ExitStack | None = cleanup.pop_all()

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
        return getattr(self.optimizer, name)

    @property
    def steps(self) -> int:
        """The run's calls of `step` so far; not 0 for a worker that joins."""
        return self._replica.progress.steps

    @property
    def epoch(self) -> int:
        """The run's completed loops over `batches`."""
        return self._replica.progress.epoch

    @property
    def rank(self) -> int:
        """From 0 to `size` - 1. It can change in any call that communicates."""
        return self._member.group.rank

    @property
    def size(self) -> int:
        """The current number of workers."""
        return self._member.group.size

    def weigh(self, examples: float) -> None:
        """Weights this step's gradients, a mean over `examples` examples.

        Call it before `backward()`. Without it, a worker has weight 1.
        """
        if not (
            isinstance(examples, numbers.Real) and 0 <= examples < math.inf
        ):
            raise invalid(f"examples is {examples!r}", "pass the batch size")
        self._backward.weight = float(examples)

    @contextlib.contextmanager
    def no_sync(self) -> Iterator[None]:
        """Backward passes in this block only accumulate on this worker."""
        before, self._backward.is_paused = self._backward.is_paused, True
        try:
            yield
        finally:
            self._backward.is_paused = before

    def batches(
        self, loader: Iterable[Any], *, accumulate: int | None = None
    ) -> Iterator[Any]:
        """Yields this worker's batches of the rest of the current epoch.

        See `DistributedOptimizer.batches`. A worker without batches waits for
        the others and takes their state. For a loader that has neither a
        `Sampler` nor a `state_dict`, the run only counts batches: a worker that
        joins skips as many as the others have done in this epoch.
        """
        if not self._replica.progress.knows_epoch:
            self._replica.progress.knows_epoch = True
            warn(
                f"the run is at step {self.steps} of an unknown epoch, and "
                "counts epochs from 0. Pass epoch= with steps=, or save the "
                "state_dict of the optimizer that Paramo returned"
            )
        loop = Loop(loader, accumulate, self._replica.progress.batch)
        return self._batches.run(loop, threading.get_ident())

    def position(self) -> dict[str, Any]:
        """As `DistributedOptimizer.position`."""
        found, progress = self._batches.feed.position(), self._replica.progress
        if list(found) == ["epoch"] or found["epoch"] < self.epoch:
            # The loader is only counted.
            batches = dict.fromkeys(range(progress.workers), progress.batch)
            return {"epoch": self.epoch, "batches": batches}
        return found

    def prefetch(
        self, loader: Iterable[Any], *, staleness: int = 0, keys: Any = None
    ) -> Iterable[Any]:
        """Returns `loader`, since a run without tables pulls nothing."""
        return loader

    def mean(self, value: Any, examples: float = 1) -> Any:
        """Averages a metric over the workers that call this at the same point.

        Returns a float for a number, and a detached tensor for a tensor. The
        result has the same bits on all of them.
        """
        self._check_open()
        self._backward.cancel()
        own = torch.as_tensor(value, dtype=torch.float64, device="cpu").detach()
        own = torch.from_numpy(self._member.mean(own.numpy(), float(examples)))
        if not isinstance(value, Tensor):
            return own.tolist()
        dtype = value.dtype if value.is_floating_point() else torch.float64
        return own.to(value.device, dtype)

    @extras.reports_to_schedulers
    @torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
    def step(self, closure: Callable[[], Any] | None = None) -> Any:
        """Steps the wrapped optimizer, and returns the closure's mean loss."""
        self._check_open()
        if self._local:
            takes = self._local.before_step(self._member)
            self._run.iteration.begin()
        else:
            if closure is None:
                self._backward.before_step()
            else:
                closure = self._averaged(closure)
            takes = closure is not None or self._member.is_current
        result = self._update(closure) if takes and self._unscale() else None
        weight = self._backward.weight if takes else 0.0
        self._count_step()
        if self._local:
            self._local.after_step(self._member, weight)
            self._member.tally.note_step()
        else:
            self._run.save_early()
        self._sigterm_stop.after_step()
        return result

    def zero_grad(self, set_to_none: bool = True) -> None:
        self._backward.cancel()
        self.optimizer.zero_grad(set_to_none)

    def add_param_group(self, param_group: dict[str, Any]) -> None:
        """All workers add it in the same step, from the model's parameters."""
        self.optimizer.add_param_group(param_group)
        self._replica.check_group(self.param_groups[-1])

    def state_dict(self) -> dict[str, Any]:
        """Returns PyTorch's format, with the run's position in group 0.

        The wrapped optimizer loads it too, and hands the position on when it
        is wrapped again. In the hybrid it includes the tables' moments.
        """
        ledger = self._batches.feed.current()
        return self._replica.progress.add_to(self._save_moments(), ledger)

    def load_state_dict(self, state_dict: dict[str, Any]) -> None:
        """All workers load the same state. The position never moves back."""
        self._load_moments(state_dict)
        self.param_groups[0].pop(POSITION, None)
        if found := Position.found_in(state_dict["param_groups"]):
            if found.steps > self.steps and self._takes_loads():
                self._replica.progress = found
                self._batches.load(found.data)
            elif found.steps != self.steps and not self._checks.steps:
                warn(
                    f"the run stays at step {self.steps}, but the loaded state "
                    f"is of step {found.steps}; load checkpoints before joining"
                )

    def checkpoint(self) -> None:
        """Saves the state in the cluster. Any workers call it between steps."""
        self._save_together()

    def publish(
        self,
        store: Location | None = None,
        *,
        metrics: Metrics | None = None,
        notes: str = "",
        keep: int | None = None,
    ) -> Publishing:
        """As `DistributedOptimizer.publish`. It includes a `checkpoint`."""
        request = PublishRequest(store, metrics, notes, keep)
        self._cluster._before_write()
        return self._save_together(request) or left_to_peer()

    def close(self) -> None:
        """Waits until all workers have finished, and ends the run.

        All of them then have the final state. Later workers are refused.
        """
        self.__exit__(None, None, None)

    def leave(self) -> None:
        """Leaves at once. The others go on, and the run stays unfinished.

        With `checkpoint_steps`, the lowest rank saves its last step first.
        """
        cleanup, self._cleanup = self._cleanup, None
        if cleanup is not None:
            with contextlib.ExitStack() as last, cleanup:
                last.callback(preemption.forget, self)
                local = self._local
                if self._member.is_current and not (local and local.is_torn):
                    if self._backward.is_first:
                        self._run.save_last_residuals()
                    self._run.save_last_step(shares_buffers=not local)

    def __enter__(self) -> ReplicatedOptimizer:
        return self

    def __exit__(self, *error: Any) -> None:
        """Calls `close`, or `leave` after an exception."""
        try:
            if error[0] is None and self._cleanup is not None:
                self._finish()
                self._run.is_leader = False  # the final state is saved
            elif self._cleanup is not None:
                self._run.iteration.reopen_epoch()
        finally:
            self.leave()
        if error[0] is None:
            self._bound_model.publisher.wait()

    def __repr__(self) -> str:
        return (
            f"{type(self).__name__} {self.name!r} of "
            f"{type(self.optimizer).__name__}: rank {self.rank} of {self.size} "
            f"at step {self.steps}"
        )

    def __getstate__(self) -> Any:
        raise invalid("a worker cannot be pickled", "save the state_dict")

    def _make_run(
        self, existing: str | None, checkpoint_steps: int | None
    ) -> Run:
        parameters = self._bound_model.module.parameters()
        if any(id(p) in by_handle for p in parameters):
            raise invalid(
                "the model has tables",
                'call paramo.torch.distribute(..., dense="allreduce")',
            )
        return Run(self._bound_model, self._replica, existing, checkpoint_steps)

    def _start(self, cleanup: contextlib.ExitStack) -> None:
        self._member.start()

    def _make_batches(self, *options: Any) -> Batches:
        return Batches(self, *options)

    @property
    def _is_open(self) -> bool:
        return self._cleanup is not None

    def _save_together(
        self, request: PublishRequest | None = None
    ) -> Publishing | None:
        """The lowest rank that calls saves and publishes, while all wait."""
        future = None
        self._batches.feed.record()
        if outcome := self._perform(Request(Kind.MEET)):
            self._run.residuals.save()
            if outcome.agenda.rank == outcome.agenda.root:
                self._run.save()
                if request:
                    with self._run.paused():
                        future = self._bound_model.publisher.start(request)
            self._perform(Request(Kind.MEET))
        return future

    def _save_for_exit(self) -> None:
        if self._is_open:
            self._end_period()
            self.checkpoint()

    def _leave_for_exit(self) -> None:
        self.leave()

    def _end_period(self) -> None:
        if self._local:
            self._local.synchronize(self._member)
            self._member.tally.note_step()

    def _finish(self) -> None:
        self._end_period()
        self._batches.feed.record()
        self._wait_for(Kind.FINISH)

    def _takes_loads(self) -> bool:
        return True

    def _save_moments(self) -> dict[str, Any]:
        return self.optimizer.state_dict()

    def _load_moments(self, state_dict: dict[str, Any]) -> None:
        self.optimizer.load_state_dict(state_dict)

    def _watch(
        self, other: Optimizer, index: int, cleanup: contextlib.ExitStack
    ) -> None:
        def after(*_: Any) -> None:
            self._run.iteration.begin_other_update(other)  # after a closure
            has_reduced = not self._backward.is_first
            self._checks.after_other_step(other, index, has_reduced)

        before = self._run.iteration.begin_other_update
        cleanup.callback(other.register_step_pre_hook(before).remove)
        cleanup.callback(other.register_step_post_hook(after).remove)

    def _perform(self, request: Request) -> Outcome | None:
        self._check_open()
        self._backward.cancel()
        return self._member.perform(request)

    def _wait_for(self, kind: Kind) -> None:
        if self._cleanup is not None:
            self._end_period()
            self._perform(Request(kind))

    def _averaged(self, closure: Callable[[], Any]) -> Callable[[], Any]:
        """A line search must see the same loss on all workers."""

        def evaluate() -> Any:
            loss = closure()
            self._backward.before_step()
            weight = self._backward.weight
            return None if loss is None else self.mean(loss, weight)

        return evaluate

    def _unscale(self) -> bool:
        """Does GradScaler's part of a step; returns False to skip the step."""
        if (overflow := vars(self).get("found_inf")) is None:
            return True
        if self._scaler is None and not self._local:
            warn("pass the GradScaler as scaler=, so that a joiner gets it")
        if bool(overflow):
            return False
        if (scale := vars(self).get("grad_scale")) is not None:
            inverse = 1 / float(scale)
            for group in self.param_groups:
                for parameter in group["params"]:
                    if (grad := parameter.grad) is not None:
                        grad.mul_(inverse)
        return True

    def _update(self, closure: Callable[[], Any] | None = None) -> Any:
        fault_point("run.step.updating")
        self._replica.follow_moves()
        self._is_stepping = True
        self._run.iteration.begin_update()
        try:
            step = self.optimizer.step
            return step(closure) if closure else step()
        finally:
            self._is_stepping = False

    def _count_step(self) -> None:
        if self._member.is_current:
            self._replica.progress.steps += 1
            self._member.tally.note_step()
        self._batches.after_step()
        self._backward.after_step()
        self._run.end_step()
        self._checks.after_step()
        # A scheduler of the wrapped optimizer checks that it has stepped.
        vars(self.optimizer)["_opt_called"] = True

    def _check_open(self) -> None:
        if self._cleanup is None:
            raise FailedPrecondition(
                f"this worker has left run {self.name!r}",
                action="train with PyTorch",
                hint="to train on alone, use the wrapped optimizer",
            )

    def _refuse_own_step(self, *_: Any) -> None:
        if not self._is_stepping:
            raise invalid(
                "this optimizer was wrapped, and its own step() is not counted",
                "call step() on the optimizer that Paramo returned",
            )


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
    model: Any, optimizer: Any, local_steps: int | None, outer: Outer | None
) -> None:
    if not isinstance(model, nn.Module) or not isinstance(optimizer, Optimizer):
        raise invalid(
            f"got a {type(model).__name__} and a {type(optimizer).__name__}",
            "pass a torch.nn.Module and then its torch.optim.Optimizer",
        )
    ddp.guard(model)
    if outer is not None and (local_steps is None or not callable(outer)):
        raise invalid(
            "outer= must be a function, and needs local_steps=",
            "pass local_steps=100, outer=lambda p: torch.optim.SGD(p, lr=1)",
        )
