"""Taking part in a training job: a rank, a clock, a share of the data."""

from __future__ import annotations

import contextlib
import math
import os
import time
import warnings
from collections.abc import Callable, Mapping
from pathlib import Path
from types import TracebackType
from typing import (Any, Iterable, Iterator, NamedTuple, Sized, SupportsFloat,
                    TypeVar)

import numpy as np
import numpy.typing as npt

from paramo.connection import Ack, Connection
from paramo.errors import (Cancelled, DeadlineExceeded, FailedPrecondition,
                           InvalidArgument, NotFound, ParamoError,
                           SchemaMismatch)
from paramo.rules import Sync
from paramo.step_meter import PHASES, Phase, StepMeter
from paramo.trace import Trace

T = TypeVar("T")

# Stands for an infinite timeout: about 30 years, in seconds.
_FOREVER = 1e9
# The reasons with which servers refuse a worker whose lease has expired.
_EXPIRED = ("not_a_member", "session_expired", "session_fenced")
_METRIC_NAME_BYTES_MAX = 64
_METRIC_NAMES_MAX = 16  # kRunMetricNamesMax


def _describe_error(error: BaseException | None) -> str:
    """A file name in the message may have bytes that are not UTF-8."""
    text = " ".join(f"{type(error).__name__}: {error}"[:500].split())
    return text.removesuffix(":").encode(errors="backslashreplace").decode()


def _is_failure(error: BaseException | None) -> bool:
    """Whether a worker that ends with `error` has failed. A signal, a stop and
    an expired lease only interrupt it."""
    if isinstance(error, SystemExit):  # a status from 128 on names a signal
        code = error.code
        return 0 < code < 128 if isinstance(code, int) else code is not None
    if isinstance(error, ParamoError):
        return not (isinstance(error, Cancelled) or error.reason in _EXPIRED)
    return isinstance(error, Exception)


class Shard(NamedTuple):
    """One step's share of the data.

    Attributes:
        epoch: 0, 1, ...
        number: of the shard, over all epochs.
        indices: [batch] int64, of the examples in the data set.
    """

    epoch: int
    number: int
    indices: npt.NDArray[np.int64]


class Job:
    """One membership, made by `Cluster.job`; a context manager.

    It joins when it is first used. A thread of its own sends heartbeats, so
    that a long computation is not taken for death.

    >>> import paramo, numpy as np
    >>> cluster = getfixture("cluster")
    >>> t = cluster.table("job-doc", dim=1, rule=paramo.SGD(lr=1))
    >>> with cluster.job("doc-1", sync=paramo.SSP(2)) as job:
    ...     for shard in job.shards(dataset=10, batch=4):
    ...         _ = t.push(shard.indices, np.ones((len(shard.indices), 1),
    ...                                           np.float32))
    ...         _ = job.clock()
    >>> float(t.pull(np.arange(10)).sum())
    -10.0
    """

    def __init__(self, cluster: Connection, name: str, sync: Sync, workers: int,
                 lease: float | None, timeout: float = 1800.0,
                 trace_dir: str | os.PathLike[str] | None = None) -> None:
        self._cluster = cluster
        self.name = name
        self.sync = sync
        self._spec: dict[str, Any] = {
            "name": name, "sync": sync.text(), "workers": workers,
            "lease_ms": round((lease or 0) * 1000), "examples": 0, "batch": 0,
            "epochs": 1}
        self._core: Any = None  # None until it has joined
        self._clock = 0
        self._position = 0
        self._examples = 1  # of the current step
        self._examples_done = 0
        # The job's steps, without those in which this worker only kept pace.
        self._steps_trained = 0
        self._knows_examples = False  # `_examples` is more than a default
        self._run_name = ("", "", False, 0)  # as the arguments of _name_run
        self._metric_names: set[str] = set()  # that the history keeps
        self._timeout = min(timeout, _FOREVER)
        self._pushed = False  # in the current step
        # The data shard being trained, and the step in which it began.
        self._batch: tuple[int, int] | None = None
        self._meter: StepMeter | None = None  # while it is a member
        self._local_steps = 0  # calls of report() since the last clock()
        # Set by a PyTorch optimizer, whose model then keeps the data position.
        self._feed: Callable[[Shards, Any], Iterator[Shard] | None] | None = None
        self._awaits_leases = False  # before it refuses another `workers`
        self._is_renewable = False  # its owner calls _renew after an expiry
        self._is_refused = False  # by a server, as no longer a member
        self._trace_dir = Path(trace_dir) if trace_dir else None
        if self._trace_dir:
            self._trace_dir.mkdir(parents=True, exist_ok=True)

    # ---- Membership ---------------------------------------------------------

    def __enter__(self) -> Job:
        if self._cluster._job is not None:
            raise FailedPrecondition(
                f"this connection takes part in job {self._cluster._job.name!r}",
                action=f"join job {self.name}",
                hint="end that job or close() its optimizer first, or use "
                     "another connection")
        self._cluster._core.await_coordinator(round(self._timeout * 1000))
        self._cluster._job = self
        return self

    def __exit__(self, kind: type[BaseException] | None,
                 error: BaseException | None,
                 traceback: TracebackType | None) -> None:
        if (isinstance(error, DeadlineExceeded)
                and getattr(self._cluster, "_has_grouped", False)):
            error.hint += (
                "; a job and a group can wait for each other when a worker is "
                'replaced, which paramo.torch.distribute(..., dense="allreduce"'
                ") prevents")
        try:
            if kind is None and self._core and not self._cluster.closed:
                self._cluster._before_write()
        except BaseException as failed:
            kind, error = type(failed), failed
            raise
        finally:
            self._leave(kind, error)

    def _leave(self, kind: type[BaseException] | None,
               error: BaseException | None) -> None:
        self._cluster._core.wait_for_sender()
        self._cluster._job = None
        self._depart(kind, error)

    def _depart(self, kind: type[BaseException] | None,
                error: BaseException | None) -> None:
        core, self._core = self._core, None
        batch, self._batch = self._batch, None
        self._pushed = False
        meter, self._meter = self._meter, None
        if meter:
            meter.close()
        if core is None or self._cluster.closed:
            return
        if meter and (summary := meter.summarize()):
            self._report(core, summary)
        if batch is not None and self._clock > batch[1]:
            core.finish_batch()
        if kind is None:
            core.leave("", False)
        else:
            with contextlib.suppress(ParamoError):  # keep the first error
                core.leave(_describe_error(error), _is_failure(error))

    def _survives(self, error: ParamoError) -> bool:
        """Whether `error` is an expiry that the owner will repair."""
        survives = self._is_renewable and error.reason in _EXPIRED
        self._is_refused |= survives
        return survives

    def _has_expired(self) -> bool:
        return self._is_renewable and self._core is not None and (
            self._is_refused or not self._core.member)

    def _renew(self) -> None:
        """Replaces an expired membership; the clock becomes the job's."""
        if self._core is not None:
            self._leave(Cancelled, Cancelled("its lease expired"))
            self._cluster._job, self._is_refused = self, False
        self._joined()

    @property
    def rank(self) -> int:
        """Of this worker, from 0."""
        return int(self._joined().rank)

    @property
    def phase(self) -> str:
        """"waiting", "running", "done", "stopped" or "failed"."""
        return str(self._joined().phase)

    @property
    def step(self) -> int:
        """Steps that this worker has finished; begins at the job's clock when
        it joined."""
        self._joined()
        return self._clock

    def barrier(self, name: str, deadline: float | None = None) -> None:
        """Waits until every live worker has come to it. A name may be reused.

        Args:
            deadline: in seconds; the job's timeout if not given.

        Raises:
            DeadlineExceeded: with the ranks that are missing.
        """
        self._cluster._before_write()  # a peer may write behind the barrier
        self._cluster._barriers += self._spec["workers"] > 1
        with self.measure("wait"):
            self._core.barrier(name, round((deadline or 0) * 1000))

    # ---- Steps --------------------------------------------------------------

    def clock(self, examples: int | None = None, *, loss: Any = None,
              deadline: float | None = None) -> Ack:
        """Ends the current step: its pushes are this worker's contribution.

        Args:
            examples: that its gradients are the mean of; those of the shard,
                or 1. Rounds weigh workers by it. If neither gives a number,
                the job's count of examples is unknown.
            loss: a number or a tensor of one element, for the dashboard and
                `paramo status`.
        """
        self._joined()
        if examples is not None:
            self._examples = _example_count(examples)
            self._knows_examples = True
        return self._end_step([], loss, deadline)

    def report(self, loss: Any = None, examples: int = 1) -> None:
        """Takes the place of `clock` in a loop that does not push.

        It records a step for the dashboard and the trace, and sends no request.
        The default of `examples` stands for an unknown number.
        """
        self._joined()
        examples = _example_count(examples)
        # Other policies derive a new member's first step from reported clocks.
        self._local_steps += self._spec["sync"] == "async"
        self._record_step(_loss_value(loss), 0 if examples == 1 else examples)

    def report_metrics(self, metrics: Mapping[str, SupportsFloat]) -> None:
        """Adds figures on held-out data to the run's history, at this step.

        They travel with the next heartbeat. A value that is not finite is left
        out with a warning, and so is a name after the run's first 16.

        Raises:
            InvalidArgument: a name is not a text of 1 to 64 bytes, or a value
                is not a single number.
        """
        if not isinstance(metrics, Mapping):
            raise InvalidArgument(f"metrics is {metrics!r:.80}",
                                  hint='pass a dict, such as {"auc": 0.8}')
        dropped = []
        for name, value in metrics.items():
            name, number = _metric(name, value)
            self._joined().report_metric(name, number)
            if not math.isfinite(number):
                warnings.warn(f"metric {name!r} is {number}, so the history "
                              "omits it", RuntimeWarning, stacklevel=2)
            elif len(self._metric_names) < _METRIC_NAMES_MAX:
                self._metric_names.add(name)
            elif name not in self._metric_names:
                dropped.append(name)
        if dropped:
            warnings.warn(
                f"a run keeps {_METRIC_NAMES_MAX} metrics, so the history "
                f"omits {', '.join(map(repr, dropped))}", RuntimeWarning,
                stacklevel=2)

    def measure(self, phase: str) -> Phase:
        """Counts a `with` block as "input", "pull", "compute", "push" or "wait".

        Pulls, pushes, barriers and `shards` are measured without it, and all
        other time counts as "compute".

        Raises:
            InvalidArgument: another phase.
        """
        if phase not in PHASES:
            raise InvalidArgument(f"phase is {phase!r}",
                                  hint=f"use one of {', '.join(PHASES)}")
        self._joined()
        return Phase(self._meter, phase)

    def timed(self, batches: Iterable[T]) -> Iterator[T]:
        """Yields the batches and counts the wait for each as "input"."""
        iterator = iter(batches)
        while True:
            with self.measure("input"):
                try:
                    batch = next(iterator)
                except StopIteration:
                    return
            yield batch

    def _name_run(
        self, model: str, label: str, begins_run: bool, run_id: int
    ) -> None:
        self._run_name = model, label, begins_run, run_id
        if self._core is not None:
            self._core.name_run(*self._run_name)

    def _record_step(self, loss: float | None, examples: int) -> None:
        self._examples_done += examples
        self._steps_trained += 1
        if self._meter:
            self._report(self._core, self._meter.end_step(loss))

    def _report(self, core: Any, summary: dict[str, float]) -> None:
        summary["steps"] = self._steps_trained
        core.report(self._clock + self._local_steps, self._examples_done,
                    summary)

    def _end_step(self, parts: list[Any], loss: Any,
                  deadline: float | None) -> Ack:
        loss = _loss_value(loss)
        ack = self._cluster._push(parts, deadline, ends_step=True)
        self._begin_step(self._clock + 1)
        self._record_step(loss, self._examples * self._knows_examples)
        return ack

    def _begin_step(self, clock: int) -> None:
        self._clock = clock
        self._pushed = False
        self._local_steps = 0

    def _skip_to(self, clock: int) -> None:
        """Ends every step below `clock`, so that no peer waits for them."""
        self._cluster._before_write()
        if self._pushed and self.clock().dropped:
            warnings.warn(
                f"job {self.name}: the pushes of step {self._clock - 1} were "
                "dropped, because its round closed before clock() was called",
                RuntimeWarning, stacklevel=4)
        if self._clock < clock:
            self._core.push([], clock=clock - 1, examples=0, ends_step=True)
            self._clock = clock

    def _step_caller(self, options: dict[str, Any],
                     push: bool) -> tuple[Any, dict[str, Any]]:
        core = self._joined()
        if not push and self._has_expired():  # it reads as a non-member does
            return self._cluster._core, {**options, "clock": 0}
        self._pushed |= push
        options.update(clock=self._clock, examples=self._examples,
                       data_position=self._position)
        return core, options

    def _joined(self) -> Any:
        if self._core is None:
            if self._cluster._job is not self:
                raise FailedPrecondition(
                    f"job {self.name!r} is not entered",
                    action=f"join job {self.name}",
                    hint="with cluster.job(...) as job: ...")
            self._core = self._join()
            self._core.set_timeout(max(1, round(self._timeout * 1000)))
            self._core.name_run(*self._run_name)
            self._clock = self._steps_trained = self._core.first_clock
            self._meter = StepMeter(self._cluster._core, self._core, Trace(
                self._trace_dir, self.name, self._core.rank)
                if self._trace_dir else None)
        return self._core

    def _join(self) -> Any:
        core = self._cluster._core
        own_lease = self._spec["lease_ms"] / 1000
        # The calls do not count, because they may wait out an outage.
        waited = 0.0
        may_wait = self._awaits_leases
        while True:
            try:
                return core.join(self._spec)
            except NotFound:  # a peer has deleted the job before this join
                if waited > self._timeout:
                    raise
            except SchemaMismatch as error:
                if not may_wait:
                    raise
                # Only these two settings change when the last lease ends. A
                # peer may just have changed them, so one more attempt follows.
                lease = core.job_lease(self.name)
                differs = core.job_workers(self.name) != self._spec["workers"]
                may_wait = differs or own_lease not in (0, lease)
                lease = own_lease or lease
                if waited > min(lease + min(lease + 1, 15), self._timeout):
                    error.hint = ("to change workers= or lease=, stop all "
                                  "workers")
                    raise
            time.sleep(0.1)
            waited += 0.1

    # ---- Data ---------------------------------------------------------------

    def shards(self, dataset: Sized | int, *, batch: int = 1, epochs: int = 1,
               seed: int = 0) -> Shards:
        """Hands out the data set among the job's workers, one batch per step,
        each example once per epoch. The order is a permutation by (seed,
        epoch), the same for every worker; what a dead worker held is handed to
        another. A worker that runs out of batches ends empty steps until the
        others have finished theirs.

        Args:
            dataset: anything with a length, or the length.
            batch: examples of one step of one worker.

        Returns:
            An iterable of `Shard` with a length, so that `tqdm(job.shards(d))`
            shows how far this worker is. Call `clock()` at each one's end.
        """
        examples = dataset if isinstance(dataset, int) else len(dataset)
        if examples < 1 or batch < 1 or epochs < 1:
            raise InvalidArgument(
                f"{examples} examples in batches of {batch}, {epochs} epochs",
                action=f"data of job {self.name}",
                hint="each is a number from 1 on")
        if self._core is not None and (self._spec["examples"] or (
                self._feed is None and self._clock > self._core.first_clock)):
            raise FailedPrecondition(
                f"job {self.name!r} has already begun",
                action=f"data of job {self.name}",
                hint="call shards() once, before the job's first clock(); "
                "use epochs= for several passes")
        shards = Shards(self, examples, batch, epochs, seed)
        if self._feed is None:
            shards._lease()
        return shards

    def _data_shards(self) -> Iterator[int]:
        core = self._joined()
        # An earlier loop may have been left before it trained its last batch.
        if self._batch is not None and self._batch[1] == self._clock:
            yield self._batch[0]
        while core.phase != "stopped":
            if self._batch is not None:
                self._batch = None
                core.finish_batch()
            with Phase(self._meter, "input"):
                state, value = core.next_batch(self._clock)
            if state == "wait":  # other workers hold the remaining data
                with Phase(self._meter, "wait"):
                    while state == "wait" and core.phase != "stopped":
                        state, value = core.next_batch(self._clock)
            if state == "batch":
                self._batch = (value, self._clock)
                yield value
            elif state == "skip":
                self._skip_to(value)
            elif state == "end":
                return


def _loss_value(loss: Any) -> float | None:
    if loss is None:
        return None
    try:
        return float(loss.item() if hasattr(loss, "item") else loss)
    except (TypeError, ValueError, RuntimeError) as error:
        raise InvalidArgument(f"loss is not a single number: {error}",
                              hint="pass the mean loss of the step") from None


def _example_count(examples: Any) -> int:
    """Takes any single number, such as the sum of a mask, and rounds it."""
    if type(examples) is int and 0 <= examples < 2**63:
        return examples
    number = math.nan
    with contextlib.suppress(TypeError, ValueError, RuntimeError):
        if not isinstance(examples, str | bytes):
            number = float(examples.item() if hasattr(examples, "item")
                           else examples)
    if not 0 <= number < 2**63:
        raise InvalidArgument(f"examples is {examples!r:.80}",
                              hint="pass the number of examples in the batch")
    return max(round(number), int(number > 0))


def _metric(name: Any, value: Any) -> tuple[str, float]:
    if not (isinstance(name, str) and name.isprintable()):
        raise InvalidArgument(f"a metric's name is {name!r:.80}",
                              hint="pass a printable string")
    if not 1 <= (size := len(name.encode())) <= _METRIC_NAME_BYTES_MAX:
        raise InvalidArgument(
            f"the name of metric {name!r:.80} has {size} bytes",
            hint=f"use a name of 1 to {_METRIC_NAME_BYTES_MAX} bytes")
    with contextlib.suppress(TypeError, ValueError, RuntimeError):
        if not isinstance(value, str | bytes):
            return name, float(value.item() if hasattr(value, "item") else value)
    raise InvalidArgument(f"metric {name!r} is {value!r:.80}, not a number",
                          hint="pass a single number")


class Shards:
    """See `Job.shards`."""

    def __init__(self, job: Job, examples: int, batch: int, epochs: int,
                 seed: int) -> None:
        self._job = job
        self._examples = examples
        self._batch = batch
        self._epochs = epochs
        self._seed = seed
        self._order: npt.NDArray[np.int64] | None = None
        self._order_epoch = -1

    def __len__(self) -> int:
        """This worker's part, when all are equally fast."""
        total = self._epochs * self._per_epoch
        return -(-total // int(self._job._spec["workers"]))

    def __iter__(self) -> Iterator[Shard]:
        feed = self._job._feed
        if feed and (fed := feed(self, self)) is not None:
            return fed
        if not self._job._spec["examples"]:
            self._lease()
        return (self._begin(number) for number in self._job._data_shards())

    def _lease(self) -> None:
        """Lets the coordinator keep the position."""
        job = self._job
        if job._core is not None:
            job._core.set_data(self._examples, self._batch, self._epochs)
        job._spec.update(examples=self._examples, batch=self._batch,
                         epochs=self._epochs)

    @property
    def _per_epoch(self) -> int:
        return -(-self._examples // self._batch)

    def _begin(self, number: int) -> Shard:
        epoch, at = divmod(number, self._per_epoch)
        return self._at(epoch, slice(at * self._batch, (at + 1) * self._batch),
                        number)

    def _at(self, epoch: int, positions: Any, number: int) -> Shard:
        if self._order is None or epoch != self._order_epoch:
            generator = np.random.Generator(np.random.PCG64([self._seed,
                                                             epoch]))
            self._order = generator.permutation(self._examples)
            self._order_epoch = epoch
        indices = self._order[positions]
        self._job._position = number << 32 | 1
        self._job._examples = len(indices)
        self._job._knows_examples = True
        return Shard(epoch, number, indices)
