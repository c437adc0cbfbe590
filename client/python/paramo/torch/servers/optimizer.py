"""An optimizer whose updates run on the servers."""

from __future__ import annotations

import contextlib
import functools
import inspect
import threading
from collections.abc import Iterable, Iterator
from typing import Any, TypeVar, overload

import torch
from torch import Tensor, nn

from paramo import _core
from paramo.cluster import Cluster
from paramo.errors import ParamoError, PermissionDenied
from paramo.job import Job
from paramo.rules import Sync
from paramo.snapshot import Location
from paramo.torch import peers, wrapped
from paramo.torch.data import shards
from paramo.torch.data.loop import Loop
from paramo.torch.data.position import POSITION, Position, without_position
from paramo.torch.messages import check_count, check_existing, invalid, warn
from paramo.torch.model import extras
from paramo.torch.model.bound import BoundModel
from paramo.torch.model.publisher import Publishing
from paramo.torch.registry import default_cluster, registry
from paramo.torch.servers.batches import Batches
from paramo.torch.servers.dense_set import DenseSet
from paramo.torch.servers.extras import Extras
from paramo.torch.servers.publishing import StepPublisher
from paramo.torch.servers.residuals import Residuals
from paramo.torch.servers.saves import Saves
from paramo.torch.servers.startup import Startup
from paramo.torch.servers.step_checks import StepChecks
from paramo.torch.step import (combined, optimizer_state, preemption, transfer,
                               translate)
from paramo.torch.step.pipeline import Pipeline
from paramo.torch.step.prefetcher import KeysOf, PrefetchedLoader
from paramo.torch.table.rows import Rows
from paramo.torch.tensor.virtual import Virtual
from paramo.versions import Metrics, PublishRequest

T = TypeVar("T")

_DENSE_OPTIONS = inspect.signature(Cluster.dense).parameters.keys()


class DistributedOptimizer(torch.optim.Optimizer):
    """Pushes all gradients and pulls the parameters in one call at `step`.

    With `sync`, all workers start from the values of rank 0, which is $RANK if
    $WORLD_SIZE is the number of workers.

    It rejects `dampening`, `lr_decay`, `amsgrad`, `centered`,
    `initial_accumulator_value` and RMSprop's `momentum`. `SparseAdam` keeps its
    step count in a second table, `TABLE.steps`; include that in a snapshot of
    selected tables. Gradient hooks see only the worker's own gradient.

    Weights that the program modifies are uploaded at the next step, and a
    loaded model with tables at once. With several workers, an upload takes one
    extra step, and warns under BSP unless all of them do it. After `close`, a
    load changes only the local model.

    Args:
        optimizer: supplies the rule, the moments and the shared `param_groups`.
            It may be TorchRec's `CombinedOptimizer`.
        cluster: by default, a connection to $PARAMO_ADDRESS.
        sync: joins a job with this policy. Without it, steps belong to the
            enclosing `cluster.job`, if there is one.
        name: of the job and the tensors. A connection's open optimizers are
            called "dense", "dense-2" and so on by default.
        workers, timeout: as for `Cluster.job`.
        existing: "resume" or "reset" weights that the cluster already has, or
            "adapt" them to a changed `model`. The default resumes with a
            warning.
        compress: "topk:RATIO" or "sign", for dense gradients. `state_dict`
            then includes this worker's residuals, and `close` stores them.
        model: makes this module a model in the cluster, with its buffers and
            frozen parameters. Without it, parameters are matched by position.
        checkpoint_steps: steps between saves of the buffers, the frozen
            parameters and `steps`. They are also saved by `close`.
        scheduler, scaler, state: a learning-rate scheduler, a `GradScaler` and
            further objects with a `state_dict`. They are saved with `model`,
            and loaded when it resumes.
        options: `durability` and `codec`, as for `Cluster.dense`.

    Raises:
        InvalidArgument: the servers have no rule for the optimizer.
        SchemaMismatch: existing weights have another shape or rule.
    """

    def __init__(self, optimizer: torch.optim.Optimizer,
                 cluster: Cluster | None = None, *, sync: Sync | None = None,
                 name: str | None = None, workers: int = 1,
                 timeout: float = 1800.0, existing: str | None = None,
                 compress: str | None = None, model: nn.Module | None = None,
                 checkpoint_steps: int | None = 200, scheduler: Any = None,
                 scaler: Any = None, state: Iterable[Any] = (),
                 **options: Any) -> None:
        check_existing(existing, *["adapt"] * (model is not None))
        if checkpoint_steps is not None:
            check_count("checkpoint_steps", checkpoint_steps)
        if unknown := options.keys() - _DENSE_OPTIONS:
            raise invalid(f"{min(unknown)}= is not an option of the optimizer",
                          "pass options of tables in table_options={...}")
        if not isinstance(sync, Sync | None):
            raise invalid(f"sync is {sync!r}", "pass sync=paramo.BSP()")
        if compress not in (None, "none"):
            _core.PushCompressor(str(compress), 0)  # raises before joining
            options["compress"] = compress
        optimizer = combined.unwrap(optimizer)
        for group in optimizer.param_groups:
            translate.rule_of(optimizer, group)
        given = Extras(optimizer, scheduler, scaler, state)
        if given.objects and model is None:
            raise invalid("scheduler=, scaler= and state= are saved with a "
                          "model", "pass model=, or call distribute")
        super().__init__(optimizer.param_groups, optimizer.defaults)
        self.param_groups = optimizer.param_groups
        vars(self)["state"] = optimizer_state.AbsentState(optimizer)
        self.optimizer = optimizer
        self._cluster = cluster or default_cluster()
        self._registry = registry(self._cluster)
        self.name = name or self._registry.unused_name("dense")
        self._job: Job | None = None
        bound = self._bound_model = None if model is None else BoundModel.of(
            self._cluster, self.name, model, "servers")
        self._dense = DenseSet(self._cluster, self.name, optimizer, bound,
                               options)
        self._saves = Saves(bound, checkpoint_steps,
                            None if self._dense.is_first else self.name, given)
        self._residuals = bound and Residuals(bound, self._dense)
        self._publisher = bound and StepPublisher(bound)
        self._existing, self._cleanup = existing, contextlib.ExitStack()
        pipeline = self._pipeline = Pipeline(self._cluster, self, optimizer,
                                             existing, self._dense)
        self._tables, self._steps = pipeline.tables, pipeline.steps
        self._startup = Startup(self._cluster, self.name, self._dense,
                                self._tables)
        self._checks = StepChecks(self._cluster, self.name, optimizer,
                                  self._dense, self._tables, model)
        self._reasons: dict[Tensor, str] = {}  # why embeddings are dense
        pipeline.open(self.name)
        self._is_started = False
        self._batches: Batches | None = None
        self._thread = threading.get_ident()
        if self._cluster._job:
            self._cluster._job._awaits_leases = True
        try:
            if sync is not None:
                self._join(sync, workers, timeout)
            elif workers != 1 and not peers.shared_job(self._cluster):
                raise invalid(f"workers is {workers}, but there is no sync=",
                              "add sync=paramo.BSP(), or omit workers=")
            self._start()
            self._cleanup.enter_context(
                extras.attached(self, list(given.objects.values())))
            if model is not None:
                wrapped.follow_loads(self, model)
        except BaseException as error:
            if bound and isinstance(error, ParamoError):
                bound.name_parameter(error)
            if isinstance(error, PermissionDenied):
                error.hint += ("; to predict without training, call "
                               "paramo.torch.attach")
            self.__exit__(type(error), error, None)
            raise

    @property
    def job(self) -> Job | None:
        """The job that the steps belong to, for `timed` and `measure`."""
        return self._cluster._job

    @property
    def steps(self) -> int:
        """The model's steps so far, over all its runs."""
        return self._saves.steps

    @property
    def epoch(self) -> int:
        """The model's completed loops over `batches`, over all its runs."""
        return self._own_batches().epoch

    @property
    def state(self) -> Any:
        """Empty; `state_dict` returns the moments."""
        return vars(self)["state"]

    @state.setter
    def state(self, value: Any) -> None:
        if "state" in vars(self):
            self.state._report()
        else:
            vars(self)["state"] = value

    @overload
    def step(self, closure: Any = None, examples: int = 1, *,
             loss: Tensor | float | None = None) -> Any: ...

    @overload  # the signature of release 0.1.0
    def step(self, examples: int = 1, *,
             loss: Tensor | float | None = None) -> Any: ...

    @extras.reports_to_schedulers
    @torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
    def step(self, closure: Any = None, examples: int = 1, *,
             loss: Tensor | float | None = None) -> Any:
        """Applies the gradients, which are a mean over `examples` examples.

        Returns the closure's result, or the push's `Ack` without a closure. A
        number as the first argument is taken as `examples`. In a job, `loss`
        or the closure's result is shown on the dashboard.

        A step that Ctrl-C interrupts is still applied. If a gradient is
        rejected, it raises, the others are applied, and the loop may continue.
        """
        if closure is not None and not callable(closure):
            closure, examples = None, closure
        with torch.enable_grad():
            result = closure() if closure else None
        if loss is None and (isinstance(result, float) or (
                isinstance(result, Tensor) and result.numel() == 1)):
            loss = result
        self._steps.catch_up()
        self._startup.before_step()
        self._tables.bind()
        is_valid = self._dense.upload_changes(self._steps)
        self._checks.before_step(is_first=not self._steps.count)
        if self._residuals and not self._steps.count:
            self._residuals.take(discard=self._startup.has_loaded_moments)
        self._saves.before_step()
        ack = self._pipeline.push(is_valid, examples, loss)
        self._saves.after_step()
        # A scheduler of the wrapped optimizer checks that it has stepped.
        vars(self.optimizer)["_opt_called"] = vars(self)["_opt_called"] = True
        preemption.watch(self)
        if (preemption.level() and preemption.steps_last(self) and not (
                self._registry.pushes and self._registry.pushes.is_in_loop)):
            preemption.stop(self)
        return result if closure else ack

    def batches(self, loader: Iterable[Any], *,
                accumulate: int | None = None) -> Iterator[Any]:
        """Yields this worker's batches of the rest of the current epoch.

        Each `step` commits the batches since the last one, so a restart, a copy
        or a restored snapshot continues with the first untrained batch. The
        loop ends when all workers have run out. Of several optimizers, call it
        on the one that steps last.

        Args:
            loader: a DataLoader whose `batch_sampler` is a `Sampler`, or a
                `Stream`; the workers divide these among themselves, and `break`
                keeps the position. Any other loader is this worker's own, and
                `break` ends its epoch. `prefetch` goes inside `batches`.
            accumulate: yields lists of at most so many batches, each for one
                step. A list is shorter where the worker's data ends.

        Raises:
            InvalidArgument: the data set has changed in the middle of an epoch,
                or the job's policy drops steps.
            FailedPrecondition: a server runs a release before 0.4.0.
        """
        return self._own_batches().run(Loop(loader, accumulate))

    def no_sync(self) -> contextlib.AbstractContextManager[None]:
        """Does nothing, since only `step` sends gradients. One loop then serves
        every placement."""
        return contextlib.nullcontext()

    def position(self) -> dict[str, Any]:
        """Returns what all workers have trained through `batches`.

        It has the first incomplete "epoch", and the "examples" of that epoch,
        the "offsets" by partition, or the loaders' "batches" by rank.
        """
        return self._own_batches().feed.position()

    def prefetch(self, loader: Iterable[T], *, staleness: int = 0,
                 keys: KeysOf | None = None) -> PrefetchedLoader[T]:
        """Wraps a loader, so that each step pulls the next batch's rows.

        It also announces their keys to all replicas. If the servers have
        evicted rows, it reads and announces two more batches, unless the
        loader is an iterator, such as a generator.

        It learns from the first batch which tensor, row or columns each table
        gets, checks the keys at every lookup, and pulls as usual if they
        differ. With `keys`, only the named tables are prefetched; return their
        ids in the model's order, with repetitions. Of several optimizers, call
        it on the one that steps last.

        The loader is read ahead, and `break` discards those batches unless
        `batches` keeps the position. One that overwrites its last batch is read
        inside `step`, which is slower. Without staleness, one that draws from a
        global random generator warns and is not read ahead. Random numbers may
        still differ if the loader shares a generator object with the loop, or
        draws rarely, as for a new shuffle within a pass.

        With staleness k, errors are raised up to k steps later. The end of the
        loop, `state_dict`, a snapshot and `close` wait for all steps. A loop
        that changes a dense parameter warns and continues with staleness 0.

        Args:
            staleness: with 0, results are the same as without prefetching, and
                a step waits for the servers once. With k, `step` does not wait
                for its own response: rows and dense parameters may lack the
                last k steps, and it returns the `Ack` of an earlier step.
            keys: returns `{embedding module: its input}` for a batch, or a list
                of inputs for a module that is called repeatedly. It is needed
                if an input is not a tensor of the batch, or a slice of one.

        Raises:
            InvalidArgument: `staleness` is not an integer from 0 to 16.
        """
        return self._pipeline.prefetch(loader, staleness, keys)

    @torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
    def zero_grad(self, set_to_none: bool = True) -> None:
        self._pipeline.zero_grad(set_to_none)
        self.optimizer.zero_grad(set_to_none)

    def average_gradients(self, examples: int = 1) -> None:
        """Replaces the gradients with their mean over a BSP job's workers.

        All workers call it before they clip or unscale.
        """
        dense = self._dense.parameters()
        marks = self._pipeline.share_marks()
        held = {p: p.grad.to_dense() for p in dense if p.grad is not None}
        hosts = transfer.download_all(list(held.values()))
        held = dict(zip(held, hosts, strict=True))
        own = (int(examples), [held.get(p) for p in dense],
               (self._pipeline.gradients(), marks))
        # A worker without a batch sends None.
        ranks = list(filter(None, peers.gather(self._cluster, own)))
        if self._batches:
            self._batches.averages = True
        counts = [rank[0] for rank in ranks]
        means = {}
        for index, parameter in enumerate(dense):
            terms = [grads[index] * (count / sum(counts))
                     for count, grads, _ in ranks if grads[index] is not None]
            if terms:
                means[parameter] = torch.stack(terms).sum(0)
        placed = transfer.upload_like(list(means.values()), list(means))
        for parameter, mean in zip(means, placed, strict=True):
            parameter.grad = mean
        self._pipeline.set_mean([rank[2] for rank in ranks], counts)
        self._checks.averaged = True

    def broadcast(self, source: nn.Module | Iterable[Tensor]) -> None:
        """Copies tensors, or a module's buffers and frozen parameters, from
        rank 0, or the lowest rank left. All workers call it in one step."""
        if isinstance(source, nn.Module):
            self._checks.buffers_checked = True
            self._saves.statistics.check()
            source = [*source.buffers(),
                      *(p for p in source.parameters() if not p.requires_grad)]
        if tensors := [x.data for x in source if not isinstance(x, Virtual)]:
            ranks = peers.gather(self._cluster,
                                 (peers.is_first(self._cluster), tensors))
            for index, value in enumerate(max(ranks, key=lambda x: x[0])[1]):
                tensors[index].copy_(value)

    def state_dict(self) -> dict[str, Any]:
        """Returns PyTorch's format, with the moments from the servers.

        Once the model has a data position, group 0 holds that too.

        Tables with hashed keys, Adam or their own `rule` save their moments by
        key, which the plain optimizer does not load.
        """
        state = self._pipeline.save_moments()
        if self._batches and (ledger := self._batches.feed.current()).data:
            Position(self.steps, ledger.epoch).add_to(state, ledger)
        return state

    def load_state_dict(self, state_dict: dict[str, Any]) -> None:
        """Loads the state of this class or of the wrapped one.

        Raises:
            InvalidArgument: the groups have other sizes.
        """
        found = Position.found_in(state_dict["param_groups"])
        state_dict = without_position(state_dict) if found else state_dict
        if self._pipeline.is_just_saved(state_dict):
            return
        self._steps.drain()
        self._startup.settle()
        self._startup.has_loaded_moments = True
        self._pipeline.load_moments(state_dict)
        if self._batches and found and found.data:
            self._batches.load(found.data)

    def checkpoint(self) -> None:
        """Saves the model's buffers, frozen parameters, step and `state`.

        It saves nothing if they would not belong to the cluster's other values:
        while dense parameters have changes that only the next step uploads, and
        after the model has been replaced or renamed.

        Changed tensors are also saved at steps 1, 2, 4 and so on up to the
        first `checkpoint_steps`, and before this connection takes a snapshot or
        a copy, or closes. Running statistics that have overflowed are never
        saved: the worker goes back to its last finite ones. A scheduler that
        cannot catch up to a job's step is saved in the step after each change.
        """
        if self._matches_cluster():
            self._saves.save()
            self._record_position()

    def publish(self, store: Location | None = None, *,
                metrics: Metrics | None = None, notes: str = "",
                keep: int | None = None) -> Publishing:
        """Makes the model's next version, of the step that has just ended.

        Any or all workers call it between two steps, and one of them publishes.
        It returns once the contents are fixed, and they are written in the
        background. The arguments are those of `Models.publish`.

        Returns:
            A future of the `Version`, or of None on the other workers. An
            outage of the store fails the future and warns.

        Raises:
            InvalidArgument: a malformed URL, metric or note.
            FailedPrecondition: the model has no store yet.
        """
        if not (self._publisher and self._pipeline.is_open):
            raise invalid("only an open optimizer with a model can publish",
                          "pass model=, or call cluster.models.publish")
        request = PublishRequest(store, metrics, notes, keep)
        return self._publisher.publish(request, self.steps)

    def close(self) -> None:
        """Saves, releases the name and leaves the job that `sync` joined."""
        self.__exit__(None, None, None)

    def __repr__(self) -> str:
        """Lists which parameters are tables and which are dense, and why."""
        lines = [f"DistributedOptimizer {self.name!r} of "
                 f"{type(self.optimizer).__name__}"]
        tables = self._bound_model.parts.tables if self._bound_model else {}
        paths = {rows: name.removesuffix("weight").rstrip(".")
                 for name, rows in tables.items()}
        for rows in self._tables.groups():
            lines.append(f"  table {paths.get(rows) or rows.name}: "
                         f"{rows.count or 'any number of'} rows of {rows.dim}")
        for parameter, remote in self._dense.remotes.items():
            why = self._reasons.get(parameter)
            lines.append(
                f"  dense {self._dense.naming.key(parameter) or remote.name}: "
                f"{4 * parameter.numel():,} bytes each way per step"
                + (f"; not a table, because {why}" if why else ""))
        return "\n".join(lines)

    def __enter__(self) -> DistributedOptimizer:
        return self

    def __exit__(self, *error: Any) -> None:
        if not self._pipeline.is_open:
            return
        try:
            if error[0] is None and not self._cluster.closed:
                self._cluster._before_write()
                self._after_load()
                self._save_training(is_last=True)
            elif error[0] in (KeyboardInterrupt, SystemExit):
                with contextlib.suppress(ParamoError):  # keep the first error
                    self._save_training(is_last=True)
        except BaseException as failed:
            error = (type(failed), failed, None)
            raise
        finally:
            try:
                self._leave(error)
            finally:
                preemption.forget(self)

    def _leave(self, error: tuple[Any, ...]) -> None:
        self._cleanup.close()
        unsent = self._pipeline.close(self.name)
        if self._bound_model and self._is_started:
            self._bound_model.users -= 1
        self._dense.close()
        if self._job is not None:
            self._registry.job_users[self._job] -= 1
            if not self._registry.job_users[self._job]:
                self._job.__exit__(*error)
        if self._bound_model and error[0] is None:
            self._bound_model.publisher.wait()
        if unsent and error[0] is None:
            warn("embedding gradients were discarded; while an optimizer is "
                 "open, only its step() applies them")

    def _join(self, sync: Sync, workers: int, timeout: float) -> None:
        """A connection is in one job at a time, so its optimizers share it."""
        job, users = self._cluster._job, self._registry.job_users
        if (job is None or job not in users
                or (job.sync, job._spec["workers"]) != (sync, workers)):
            job = self._cluster.job(f"{self.name}-job", sync=sync,
                                    workers=workers, timeout=timeout)
            job.__enter__()
        self._job, users[job] = job, users.get(job, 0) + 1
        peers.join(job)

    def _start(self) -> None:
        if self._bound_model:
            self._batches = Batches(self, self._bound_model,
                                    self._existing == "adapt")
        resumed = self._startup.open(self._job)
        if model := self._bound_model:
            self._tables.converted = set(model.parts.tables.values())
        if self._job is not None:
            self._job.barrier("begin")
            self._share([p for p in self._dense.parameters()
                         if not p.requires_grad])
        self._startup.load()
        self._pipeline.adopt_bags()
        for parameter in self._dense.remotes if resumed else ():
            self.optimizer.state.pop(parameter, None)
        if not self._startup.holds_own:
            self._dense.upload_changes(self._steps)
        self._dense.record_names()
        if model:
            self._saves.start(self._startup.action, self._startup.holds_own,
                              adapts=self._existing == "adapt")
            model.users += 1
            model.store.pin()
        found = Position.found_in(self.param_groups)
        if self._batches and found and found.data:
            del self.param_groups[0][POSITION]
            self._batches.load(found.data, only_if_absent=True)
        if (job := self._cluster._job) and model:
            self._cleanup.callback(setattr, job, "_feed", None)
            job._feed = functools.partial(shards.feed, self)
        self._is_started = True
        wrapped.link(self)

    def _share(self, tensors: list[Tensor]) -> None:
        """Gives all workers the same initial values of untrained tensors."""
        if not peers.is_rejoining(self._cluster):
            self.broadcast(tensors)
        elif not (self._bound_model
                  or all(isinstance(x, Virtual) for x in tensors)):
            warn("without model=, a worker that rejoins a job keeps its own "
                 "frozen parameters; pass model= or use a fixed seed")

    def _save_training(self, is_last: bool = False) -> None:
        """A process that only predicts writes nothing."""
        if (self._steps.count and self._bound_model and not self._cluster.closed
                and self._matches_cluster()):
            self._saves.save()
            self._record_position()
            if is_last and self._residuals:
                self._residuals.store()

    def _record_position(self) -> None:
        if self._batches:
            self._batches.feed.record()

    def _own_batches(self) -> Batches:
        if self._batches is None:
            raise invalid("the data position is saved with a model",
                          "pass model=, or call distribute")
        return self._batches

    def _save_for_exit(self) -> None:
        if self._pipeline.is_open:
            self._save_training()

    def _leave_for_exit(self) -> None:
        self.__exit__(SystemExit, SystemExit("SIGTERM"), None)

    def _matches_cluster(self) -> bool:
        self._steps.drain()
        remotes = self._dense.remotes.values()
        own = [x.info for x in remotes] + [
            rows.table._core.info for rows in self._tables.groups()
            if rows.table is not None]
        ids = {table["name"]: table["id"] for table in self._cluster.tables()}
        return (all(ids.get(info["name"]) == info["id"] for info in own)
                and not self._dense.modified())

    @contextlib.contextmanager
    def _around_snapshot(self) -> Iterator[None]:
        if threading.get_ident() == self._thread:
            self._save_training()
        yield

    def _after_load(self) -> None:
        """Uploads the dense parameters that belong to newly loaded rows."""
        if sum(rows.take_load() for rows in self._tables.groups()):
            self._startup.settle()
            if self._dense.upload_changes(self._steps):
                self._saves.save()

    def _before_prediction(self, rows: Rows) -> None:
        if not self._steps.count:
            self._checks.before_prediction(rows)
