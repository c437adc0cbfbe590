"""Defines the methods that all of Paramo's optimizers have."""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Iterable, Iterator
from typing import Any, TypeVar

import torch

from paramo.errors import InvalidArgument
from paramo.job import _example_count
from paramo.snapshot import Location
from paramo.torch.data import planner
from paramo.torch.messages import invalid
from paramo.torch.model import extras
from paramo.torch.model.publisher import Publishing
from paramo.torch.private import HAS_STEPPED
from paramo.torch.run.ending import reason_of
from paramo.torch.run.placement import average
from paramo.torch.run.run import Run
from paramo.torch.run.step import Step
from paramo.torch.step.prefetcher import (
    KeysOf,
    LookupsOf,
    PrefetchedLoader,
    prefetched,
)
from paramo.versions import Metrics, PublishRequest

T = TypeVar("T")
Self = TypeVar("Self")


class RunOptimizer(torch.optim.Optimizer):
    """Hands each call to its run. A subclass's own names cannot collide."""

    optimizer: torch.optim.Optimizer
    name: str
    _paramo_run: Run[Any]

    @property
    def steps(self) -> int:
        """The model's steps so far, over all its runs and workers."""
        if recorder := self._paramo_run.recorder:
            recorder.script.reads_steps = True
        return self._paramo_run.state.progress.steps

    @property
    def run_steps(self) -> int:
        """The steps of the run that `run=` names, through all its restarts.

        Without a label, it counts the steps since this worker's start.
        """
        if recorder := self._paramo_run.recorder:
            recorder.script.reads_steps |= bool(recorder.label)
        return recorder.steps if recorder else self.steps

    @property
    def epoch(self) -> int:
        """The completed loops over `batches`. A new `run=` starts at 0."""
        if recorder := self._paramo_run.recorder:
            recorder.script.reads_epoch = True
        return self._paramo_run.batches.epoch

    @property
    def rank(self) -> int:
        """From 0 to `size` - 1; it is $RANK if the launcher fills all ranks."""
        return int(self._paramo_run.placement.team.own_rank)

    @property
    def size(self) -> int:
        """The run's `workers`."""
        return int(self._paramo_run.placement.team.size)

    def mean(self, value: Any, examples: float = 1) -> Any:
        """Averages a metric over the workers that call this at the same point.

        Returns a float for a number, and a detached tensor for a tensor. The
        result has the same bits on all of them.

        With dense layers on the servers, a worker that has rejoined its job
        gets its own value until its first step. Under a policy other than BSP,
        it waits for all live workers, so call it between epochs.
        """
        return average(self._paramo_run.phases.mean, value, examples)

    def report_metrics(self, metrics: Metrics) -> None:
        """Adds figures on held-out data to the run's history, at this step.

        One worker's call suffices, and it does not wait. A value that is not
        finite is left out with a warning, and so is a name after the run's
        first 16. `publish` reports its `metrics` too.

        Raises:
            InvalidArgument: a name is not a text of 1 to 64 bytes, a value is
                not a single number, or the optimizer is closed.
        """
        self._paramo_run.report_metrics(metrics)

    def batches(
        self, loader: Iterable[Any], *, accumulate: int | None = None
    ) -> Iterator[Any]:
        """Yields this worker's batches of the rest of the current epoch.

        Each `step` commits the batches since the last one, so a restart, a copy
        or a restored snapshot continues with the first untrained batch. The
        loop ends when all workers have run out. Of several optimizers, call it
        on the one that steps last.

        An epoch ends only if its loop runs to the end. After a `break` or an
        exception, the next loop continues the same loader at `position()`, and
        starts another loader at its beginning.

        With dense layers on the workers, a worker without batches waits for the
        others and takes their state. An epoch does not end without the rest of
        a lost worker's own loader, so the others wait for its replacement.

        Args:
            loader: a DataLoader whose `batch_sampler` is a `Sampler`, or a
                `Stream`; the workers divide these among themselves. Any other
                loader is this worker's own. `prefetch` goes inside `batches`.
            accumulate: yields lists of at most so many batches, each for one
                step. A list is shorter where the worker's data ends.

        Raises:
            InvalidArgument: the data set has changed in the middle of an epoch,
                or the job's policy drops steps.
            FailedPrecondition: 20 loops in a row have not advanced the epoch,
                or no replacement has come within `timeout` seconds.
        """
        run = self._paramo_run
        run.check_latest()
        if not run.is_open and run.state.policy.saves_together:
            raise invalid(
                "the optimizer is closed",
                'to train on, start a new run= with existing="resume"',
            )
        return run.batches.run(loader, accumulate)

    def position(self) -> dict[str, Any]:
        """Returns what all workers have trained through `batches`.

        It has the first incomplete "epoch", and the "examples" of that epoch,
        the "offsets" by partition, or the loaders' "batches" by rank.
        """
        self._paramo_run.check_latest()
        state = self._paramo_run.state
        found = planner.describe(self._paramo_run.batches.feed.current())
        if state.policy.owns_epoch and (
            list(found) == ["epoch"] or found["epoch"] < self.epoch
        ):
            ranks = range(state.progress.workers)  # the loader is only counted
            return {
                "epoch": self.epoch,
                "batches": dict.fromkeys(ranks, state.progress.batch),
            }
        return found

    def prefetch(
        self,
        loader: Iterable[T],
        *,
        staleness: int = 0,
        keys: KeysOf | None = None,
        lookups: LookupsOf | None = None,
    ) -> PrefetchedLoader[T]:
        """Wraps a loader, so that each step pulls the next batch's rows.

        It also announces their keys to all replicas. If the servers have
        evicted rows, it reads and announces two more batches, unless the
        loader is an iterator, such as a generator.

        It learns from the first batch which tensor, row, columns or feature of
        a `KeyedJaggedTensor` each table gets, also in nested containers and
        dataclasses. It checks the keys at every lookup, pulls as usual if they
        differ, and reports a table that it keeps missing. With `keys` or
        `lookups`, only the tables that they name or call are prefetched. Of
        several optimizers, call it on the one that steps last.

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
                of inputs for a module that is called repeatedly. Each input
                has its ids in the model's order, with repetitions.
            lookups: takes a batch, and calls the part of the model that
                computes the keys and passes them to the tables. The tables only
                record their ids. The call ends before it would use a dense
                parameter, a table's weight or output, PyTorch's random numbers,
                or a module of DDP, FSDP2 or `torch.compile`, or change a buffer
                or the batch in place. The attributes of the model's modules
                are restored, with the entries of lists and dicts; the function
                must change no other Python object.

        Raises:
            InvalidArgument: `staleness` is not an integer from 0 to 16, or both
                `keys` and `lookups` are set. The loop raises it if the first
                call of `lookups` is ended before it has reached a table.
        """
        pipeline = self._paramo_run.pipeline
        model = self._paramo_run.state.model
        return prefetched(
            pipeline.cluster,
            pipeline.steps,
            loader,
            staleness,
            keys,
            lookups,
            model.module if model else None,
        )

    @torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
    def zero_grad(self, set_to_none: bool = True) -> None:
        self._paramo_run.phases.cancel_backward()
        self._paramo_run.pipeline.zero_grad(set_to_none)

    def state_dict(self) -> dict[str, Any]:
        """Returns PyTorch's format, with the moments from the servers.

        Group 0 also holds the position, once there is one. The wrapped
        optimizer loads that too, and hands it on when it is wrapped again.
        Tables with hashed keys, Adam or their own `rule` save their moments by
        key, which the plain optimizer does not load.
        """
        return self._paramo_run.state_dict()

    def load_state_dict(self, state_dict: dict[str, Any]) -> None:
        """Loads the state of this class or of the wrapped one, on all workers.

        With dense layers on the workers, the position never moves back.

        Raises:
            InvalidArgument: the groups or the moments do not fit.
        """
        self._paramo_run.load_state_dict(state_dict)

    def checkpoint(self) -> None:
        """Saves the state that the workers hold. Call it between two steps.

        With one worker, it also stores the weights that the program has loaded
        or written since the last step. With several, it warns if the save lacks
        those of this worker.

        With dense layers on the servers, the state is the buffers, the frozen
        parameters, the step and `state`. Once the model has been replaced or
        renamed, it only prints a notice.

        Changed tensors of such a run are also saved at steps 1, 2, 4 and so on
        up to the first `checkpoint_steps`, and before this connection takes a
        snapshot or a copy, or closes. Running statistics that have overflowed
        are never saved: the worker goes back to its last finite ones. A
        scheduler that cannot catch up to a job's step is saved in the step
        after each change.

        Raises:
            FailedPrecondition: the state is not finite, and is not saved.
        """
        self._paramo_run.saver.checkpoint()

    def publish(
        self,
        store: Location | None = None,
        *,
        metrics: Metrics | None = None,
        notes: str = "",
        keep: int | None = None,
        timeout: float = 600.0,
        allow_non_finite: Collection[str] = (),
        force: bool = False,
    ) -> Publishing:
        """Makes the model's next version, of the step that has just ended.

        Any or all workers call it between two steps, and one of them publishes.
        With dense="external", all ranks must call it. The version has loaded
        or written weights if `checkpoint` would store them.

        It returns once the contents are fixed, and they are written in the
        background. If they are not fixed within `timeout` seconds, the version
        is cancelled. `store` becomes the model's default store, and later calls
        without one use it. A metric that is not finite is omitted, with a
        warning. The other arguments are those of `Models.publish`.

        Returns:
            A future of the `Version`, or of None on the other workers. An
            outage of the store, the timeout, or a saved value that a version
            must not hold fails the future and warns.

        Raises:
            InvalidArgument: a malformed URL, metric, note or timeout.
            FailedPrecondition: the model has no store yet, or began anew
                although it was to resume the store's versions, or training has
                made its state non-finite, or one of several workers has changed
                dense layers on the servers since the last step.
        """
        run = self._paramo_run
        state = self._paramo_run.state
        if not state.model:
            raise invalid(
                "only an optimizer with a model can publish",
                "pass model=, or call distribute",
            )
        if not run.is_open:
            raise invalid(
                "the optimizer is closed, so it cannot publish",
                "call publish() before close(), or publish the stored model "
                "with cluster.models.publish(name, store)",
            )
        if not (isinstance(timeout, int | float) and timeout > 0):
            raise invalid(f"timeout is {timeout!r}", "pass seconds above 0")
        publisher = state.model.publisher
        request = PublishRequest(
            publisher.destination if store is None else store,
            metrics,
            notes,
            keep,
            make_default=True,
            allow_non_finite=allow_non_finite,
            force=force,
            continuous=True,
        )
        request.drop_non_finite_metrics()
        request.allow_non_finite += state.guard.masks()
        state.model.store.note_failure(None)  # this worker is still at work
        publishing = run.saver.publish(state.model, request, timeout)
        for name, value in request.metrics.items():
            # A version takes more names than the history, and longer ones.
            with contextlib.suppress(InvalidArgument, RuntimeWarning):
                run.report_metrics({name: value})
        if run.recorder:
            run.recorder.script.publishes = True
        publisher.remember(request.store)
        return publishing

    def close(self) -> None:
        """Saves, releases the name and leaves the job that `sync` joined.

        If the worker has trained, it stores the weights that the program has
        loaded or written since the last step, as a whole. One worker's load
        suffices. If a peer has stepped since or still trains, or if the
        workers' changes conflict, it warns and says what the cluster holds. In
        a job, a worker with such changes waits up to 10 s for its peers, unless
        it makes the same write after every step.

        A cast, quantization, pruning or fusing since the last step is not
        stored, and stays in the module.

        With dense layers on the workers, it waits until all have finished, and
        ends the run. All then have the final state. Later workers are refused.

        A run with a label has finished once its last worker has called this.

        Raises:
            FailedPrecondition: the state is not finite, and is not saved.
            InvalidArgument: the program has written to the model's state dict.
                The optimizer stays open.
        """
        if self._paramo_run.is_open:
            self._paramo_run.state.check_copies()
        self.__exit__(None, None, None)

    def __enter__(self: Self) -> Self:
        return self

    def __exit__(self, *error: Any) -> None:
        """Calls `close`. An exception saves only the last step, and leaves the
        run unfinished."""
        self._paramo_run.end(reason_of(error[1]), error[1])

    def __deepcopy__(self, memo: dict[int, Any]) -> None:
        """A copy of a module that holds its optimizer, as a LightningModule
        does, is no part of the run, and has None in its place."""
        model = self._paramo_run.state.model
        if model is None or id(model.module) not in memo:
            self.__getstate__()

    def __getstate__(self) -> Any:
        raise invalid(
            "Paramo's optimizer cannot be pickled or copied",
            "save its state_dict",
        )

    def _paramo_adopt(self, run: Run[Any]) -> None:
        self._paramo_run = run
        schedulers = extras.attached(self, run.state.extras.values())
        run.cleanup.enter_context(schedulers)

    def _paramo_step(
        self, closure: Any, examples: int | None = None, loss: Any = None
    ) -> Any:
        if closure is not None and not callable(closure):
            raise invalid(
                f"the first argument of step is {closure!r}, not a closure",
                "write step(examples=n)",
            )
        if examples is not None:
            examples = _example_count(examples)
        vars(self)[HAS_STEPPED] = True
        scaling = vars(self).get("found_inf"), vars(self).get("grad_scale")
        return self._paramo_run.step(Step(closure, examples, loss, *scaling))
