"""The interface that paramo.torch uses to drive a connection and its job.

It is not part of the public API. Both classes are views without state of their
own, so any number of them may exist for one connection or job.
"""

from __future__ import annotations

import contextlib
import math
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, NamedTuple, cast

from paramo import _core
from paramo.cluster import Cluster, connect
from paramo.dense import Dense
from paramo.errors import (
    DeadlineExceeded,
    FailedPrecondition,
    NotFound,
    ParamoError,
    SchemaMismatch,
)
from paramo.job import Job, Shards
from paramo.records import Mailbox
from paramo.row_state import State
from paramo.rules import Rule
from paramo.snapshot import Location, SnapshotStore
from paramo.step_meter import StepMeter
from paramo.table import Table

# Of one read, unless a single tensor is larger: 16 MiB of values.
_READ_ELEMENTS_MAX = 1 << 22
_EXPIRY_SECONDS = 12.0  # beyond a lease, which an outage extends
_POLL_SECONDS = 0.1
_STOP_POLL_SECONDS = 0.02


class Link:
    """Sends the parts of pushes and pulls, and changes many tables at once."""

    __slots__ = ("_cluster",)

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    @property
    def native(self) -> _core.Cluster:
        """The argument of the native module's functions."""
        return self._cluster._core

    @property
    def member(self) -> Membership | None:
        """This worker's part in the connection's current job."""
        return Membership(job) if (job := self._cluster._job) else None

    @property
    def shared(self) -> Membership | None:
        """As `member`, but None if the job has only one worker."""
        member = self.member
        return member if member and member.workers > 1 else None

    @property
    def deadline(self) -> float:
        """The seconds that a call without a deadline of its own may take."""
        return float(self._cluster._connect_options["deadline"])

    @contextlib.contextmanager
    def outside_job(self) -> Iterator[None]:
        """Keeps the calls in the block out of the job's steps."""
        job, self._cluster._job = self._cluster._job, None
        try:
            yield
        finally:
            self._cluster._job = job

    def within_prefix(self, name: str) -> str:
        """Makes a name that the SDK has chosen one that it may use."""
        prefix = self._cluster._name_prefix
        return name if name.startswith(prefix) else prefix + name

    def connect_again(self) -> Cluster:
        """Opens a connection whose requests are not among this one's stats."""
        options = self._cluster._connect_options
        return connect(self._cluster.address, keep_memory=False, **options)

    def on_write(self, settle: Callable[[], None]) -> None:
        """Installs the function that `settle` calls."""
        self._cluster._before_write = settle

    def on_save(self, around_snapshot: Any, before_close: Any) -> None:
        """Installs a context manager for snapshots and a hook for `close`."""
        self._cluster._around_snapshot = around_snapshot
        self._cluster._before_close = before_close

    def time_calls_with(self, meter: StepMeter | None) -> None:
        """Adds a meter for the pulls and pushes that belong to no job."""
        if meter:
            meter.sharing = self._cluster._listed_meters
            meter.sharing.append(meter)

    def settle(self) -> None:
        """Completes the deferred lookups and the steps in flight."""
        self._cluster._before_write()

    def note_barrier(self) -> None:
        """The peers have met outside the job; see `ReusedRecords`."""
        self._cluster._barriers += 1

    def await_coordinator(self, seconds: float) -> None:
        """From now on, calls wait so long for a coordinator that is away."""
        if isinstance(seconds, int | float) and seconds >= 0:  # or is refused
            self.native.await_coordinator(round(min(seconds, 1e9) * 1000))

    def has_job(self, job: str) -> bool:
        """Asks the coordinator."""
        with contextlib.suppress(NotFound):
            _core.job_sessions(self.native, job, True)
            return True
        return False

    def sessions(self, job: str) -> list[Session]:
        """Asks the coordinator about any job. A missing one has none."""
        with contextlib.suppress(NotFound):
            found = _core.job_sessions(self.native, job, True)[1]
            return [Session(*row) for row in found]
        return []

    def await_leases(
        self,
        job: str,
        lease: float | None = None,
        among: list[int] | None = None,
    ) -> None:
        """Waits until a job has no live workers, or until those that are dead
        must have lost their `lease`, which by default is the job's.

        Args:
            among: only the sessions with these ids count.
        """
        # It counts pauses, because a call may wait out an outage.
        paused = 0.0
        while any(
            x.is_live and (among is None or x.id in among)
            for x in self.sessions(job)
        ):
            lease = lease or self.native.job_lease(job)
            if paused >= lease + _EXPIRY_SECONDS:
                break
            time.sleep(_POLL_SECONDS)
            paused += _POLL_SECONDS

    def await_heartbeats(self, job: str, since: float) -> None:
        """Waits until each member has left, or has sent a heartbeat after the
        monotonic time `since`. That takes at most about one lease."""
        while True:
            elapsed_ms = (time.monotonic() - since) * 1000
            if all(x.silent_ms <= elapsed_ms for x in self.sessions(job)):
                return
            time.sleep(_POLL_SECONDS)

    def pull(
        self, parts: list[Any], deadline: float | None = None, **options: Any
    ) -> None:
        self._cluster._pull(parts, deadline, **options)

    @property
    def meter(self) -> StepMeter | None:
        """The one that times the connection's pulls and pushes."""
        return self._cluster._meter()

    def start_step(
        self, step: _core.PendingStep, pulls: list[Any], is_kept: bool
    ) -> None:
        """Starts a push that ends the job's step, and the pulls after it.

        The caller has done what `settle` would, and has had the step admitted.
        The job's next step begins even if this raises.

        Args:
            is_kept: the push has no deadline.
        """
        job = self._cluster._job
        caller, options = self._cluster._caller(
            None, push=True, is_kept=is_kept
        )
        try:
            step.send(pulls, caller if job else None, **options)
        finally:
            if job:
                job._begin_step(options["clock"] + 1)

    def describe_wait(self) -> str:
        """Returns what the oldest call in flight waits for, and why."""
        try:
            self.native.flush(1)
        except DeadlineExceeded as error:
            return error.message.partition("still waiting: ")[2]
        return ""

    @property
    def durability(self) -> str:
        """That of a new table whose options do not name one."""
        return "synced" if self._cluster._synced_runs else "logged"

    @contextlib.contextmanager
    def syncing(self) -> Iterator[None]:
        """Makes `durability` "synced" within the block."""
        self._cluster._synced_runs += 1
        try:
            yield
        finally:
            self._cluster._synced_runs -= 1

    def mailbox(self, job: str) -> Mailbox:
        """Returns the mailbox of the job of this name."""
        mailbox = Mailbox(self._cluster, f"{job}.mail")
        if self.durability == "synced":
            mailbox._create_as_synced()
        return mailbox

    def create_table(self, name: str, dim: int, **options: Any) -> Table:
        """As `create_tables`, for one table."""
        return self.create_tables([(name, dim, options)])[0][0]

    def create_tables(
        self, tables: Iterable[tuple[str, int, dict[str, Any]]]
    ) -> list[tuple[Table, bool]]:
        """Takes names, widths and options; tells which tables are new.

        An existing table keeps its durability, unless its options name one.
        """
        tables = list(tables)

        def create(kept: Mapping[str, str]) -> list[tuple[Table, bool]]:
            return self._cluster._tables(
                (name, dim, {"durability": kept.get(name, self.durability)} | x)
                for name, dim, x in tables
            )

        try:
            return create({})
        except SchemaMismatch:
            names = (name for name, _, x in tables if "durability" not in x)
            if not (kept := self.other_durabilities(names)):
                raise
        return create(kept)

    def create_tensors(
        self,
        groups: list[tuple[str, Mapping[str, Any], Rule | None]],
        **options: Any,
    ) -> list[Dense]:
        """Does what `Cluster.dense` does for each group, in one request.

        A group has one tensor, whose durability is as in `create_tables`.
        """
        create = self._cluster._dense_groups
        if "durability" in options:
            return create(groups, **options)
        names = [f"{name}.{key}" for name, (key,), _ in groups]
        try:
            return create(groups, self.durability, **options)
        except SchemaMismatch:
            if not (kept := self.other_durabilities(names)):
                raise
        wanted = [kept.get(name, self.durability) for name in names]
        opened = {}
        for durability in dict.fromkeys([*kept.values(), *wanted]):
            pairs = zip(groups, wanted, strict=True)
            alike = [group for group, x in pairs if x == durability]
            opened[durability] = iter(create(alike, durability, **options))
        return [next(opened[x]) for x in wanted]

    def other_durabilities(self, names: Iterable[str]) -> dict[str, str]:
        """Returns those of these tables that differ from `durability`."""
        asked = set(names)
        return {
            x["name"]: x["durability"]
            for x in (self._cluster.tables() if asked else ())
            if x["name"] in asked and x["durability"] != self.durability
        }

    def drop_tables(self, names: Iterable[str]) -> None:
        """Skips the tables that do not exist."""
        self.native.drop_tables(list(names))

    def restore_fixed(
        self, snapshot: str, url: Location, tables: Mapping[str, str]
    ) -> None:
        """Restores tables under the names that they map to. Their limits then
        delete no rows."""
        _core.restore_keeping_rows(
            self.native,
            snapshot,
            SnapshotStore(url).url,
            dict(tables),
            lambda *progress: None,
        )

    def open_tensor(self, name: str) -> Dense:
        """Returns the tensor under the key ""."""
        return Dense(self._cluster, name, {"": self.native.open_tensor(name)})

    def read_states(self, tensors: Iterable[_core.Tensor]) -> Iterator[State]:
        """Yields each tensor's state, as `Dense.read` does, in few requests."""
        batch: dict[str, _core.Tensor] = {}
        elements = 0
        for tensor in tensors:
            size = math.prod(tensor.info["shape"])
            if batch and elements + size > _READ_ELEMENTS_MAX:
                yield from Dense(self._cluster, "", batch).read()[1].values()
                batch, elements = {}, 0
            batch[str(len(batch))] = tensor
            elements += size
        if batch:
            yield from Dense(self._cluster, "", batch).read()[1].values()


class Session(NamedTuple):
    """One membership of a job, as the coordinator knows it."""

    id: int
    rank: int
    is_live: bool
    is_gone: bool
    is_silent: bool = False  # it is live, but has missed its heartbeats
    silent_ms: int = 0  # since the last heartbeat of a live member


class Membership:
    """A worker's side of a job. Reading the job's `step` or `rank` joins it."""

    __slots__ = ("job",)

    def __init__(self, job: Job) -> None:
        self.job = job

    @property
    def workers(self) -> int:
        return int(self.job._spec["workers"])

    @property
    def policy(self) -> str:
        """For example "async", "bsp", "bsp+1" or "ssp:2"."""
        return str(self.job._spec["sync"])

    @property
    def is_bsp(self) -> bool:
        return self.policy.startswith("bsp")

    @property
    def drops_steps(self) -> bool:
        """Whether a round may close without a slow worker's step."""
        return self.policy.startswith(("round", "bsp+"))

    @property
    def token(self) -> object:
        """Another object after each join, and None while it is no member."""
        return self.job._core

    @property
    def meter(self) -> StepMeter | None:
        """None while it is no member."""
        return self.job._meter

    @property
    def is_live(self) -> bool:
        return bool(self.job._joined().member)

    @property
    def first_clock(self) -> int:
        """The job's clock when this worker joined."""
        return int(self.job._joined().first_clock)

    @property
    def is_rejoining(self) -> bool:
        """Whether it has joined a running job, and has not stepped yet."""
        return 0 < self.job.step == self.first_clock

    def await_leases(self) -> None:
        """Lets a join with another `workers` or `lease` wait for old leases."""
        self.job._awaits_leases = True

    def join(self, is_renewable: bool = False) -> None:
        """With `is_renewable`, the caller calls `renew` after an expiry."""
        self.await_leases()
        self.job._is_renewable = is_renewable
        self.job._joined()

    def await_live_peer(self) -> None:
        """Precedes a join. A worker that joins a running BSP job skips two
        rounds, which nobody would train if all members were dead. This waits
        for one member's heartbeat, or until all leases have expired."""
        link = Link(cast(Cluster, self.job._cluster))
        name = self.job.name
        since = time.monotonic()
        while self.is_bsp and self.job._core is None:
            elapsed_ms = (time.monotonic() - since) * 1000
            live = [x for x in link.sessions(name) if x.is_live]
            is_heard = any(x.silent_ms <= elapsed_ms for x in live)
            if is_heard or not live or link.native.is_job_waiting(name):
                return
            time.sleep(_POLL_SECONDS)

    def ensure_joined(self) -> None:
        self.job._joined()

    def fill_ranks(self, count: int) -> None:
        """Starts a job that lacks `count` workers, by joining in their place.

        A job starts once all its ranks have joined, even if some leave at once.
        A join of a running job would advance its clock without a step.
        """
        native = self.job._cluster._core
        with contextlib.ExitStack() as stack:
            for _ in range(count):
                if not native.is_job_waiting(self.job.name):
                    return
                with contextlib.suppress(FailedPrecondition):  # a worker came
                    stand_in = native.join(self.job._spec)
                    stack.callback(stand_in.leave, "")

    def sessions(self, fetch: bool) -> tuple[int, list[Session]]:
        """Returns the job's id and sessions. `fetch` asks the coordinator."""
        native = self.job._cluster._core
        job_id, rows = _core.job_sessions(native, self.job.name, fetch)
        return job_id, [Session(*row) for row in rows]

    def meet(self, barrier: str, is_writer: bool) -> None:
        """A barrier in a phase in which only one worker writes records. That
        one need not read them again; see `ReusedRecords`."""
        cluster = cast(Cluster, self.job._cluster)
        self.job.barrier(barrier)
        cluster._barriers -= is_writer and self.workers > 1

    @property
    def is_stopped(self) -> bool:
        """By `paramo job stop`. A worker that has not joined cannot know."""
        core = self.job._core
        return core is not None and core.phase == "stopped"

    def stops_at(self, step: int) -> bool:
        """Called before each step, with a number on which the workers agree.

        After a stop, it waits until they have chosen the step at which all
        stop, or for the job's timeout. Otherwise it sends no request.
        """
        if (core := self.job._core) is None:
            return False
        paused = 0.0
        while (verdict := core.stops_at(step)) is None:
            if paused > self.job._timeout:
                return True
            time.sleep(_STOP_POLL_SECONDS)
            paused += _STOP_POLL_SECONDS
        return bool(verdict)

    def keep_progress(self) -> None:
        """Lets the next workers continue the job, although it is stopped."""
        if self.job._core is not None:
            self.job._core.keep_progress()

    def has_expired(self) -> bool:
        return self.job._has_expired()

    def survives(self, error: ParamoError) -> bool:
        """Whether `error` is an expiry that `renew` will repair."""
        return self.job._survives(error)

    def was_renewed(self, token: object) -> bool:
        """Whether `renew` has replaced the membership that had this token."""
        return self.job._is_renewable and self.token not in (None, token)

    def renew(self) -> None:
        self.job._renew()

    def weigh(self, examples: int) -> None:
        """Sets the weight of the current step in its round."""
        self.job._examples = examples

    def report(self, loss: float | None, examples: int) -> None:
        """Records a finished step. `examples` is 0 if it is unknown."""
        self.job._record_step(loss, examples)

    def name_run(
        self, model: str, label: str, begins_run: bool = False, run_id: int = 0
    ) -> None:
        """Says under which names the history shows the job's curves. With
        `begins_run`, they do not continue those of an unfinished run. A
        `run_id` other than 0 decides that instead."""
        self.job._name_run(model, label, begins_run, run_id)

    def abandon(self, error: BaseException) -> None:
        """Leaves the job now, although its `with` block has not ended."""
        self.job._leave(type(error), error)

    def end_step(
        self, clock: int, examples: int = 0, parts: list[Any] | None = None
    ) -> None:
        """Ends the steps up to `clock` on all shards. This worker's stays."""
        self.job._cluster._core.wait_for_sender()
        self.job._core.push(
            parts or [], clock=clock, examples=examples, ends_step=True
        )

    def await_rounds(self, table: Table, keys: Any, seconds: float) -> None:
        """Returns when the keys' shards have applied this worker's steps."""
        parts, ms = [table._pull_part(keys, None)[0]], round(seconds * 1000)
        self.job._joined().pull(parts, clock=self.job.step, deadline_ms=ms)

    def begin_step(self, clock: int) -> None:
        self.job._begin_step(clock)

    def skip_to(self, clock: int) -> None:
        """Ends every step below `clock`, so that no peer waits for them."""
        self.job._skip_to(clock)

    @property
    def leases_data(self) -> bool:
        """Whether this worker has asked the coordinator for its batches."""
        return bool(self.job._spec["examples"])

    @property
    def has_leased_data(self) -> bool:
        """Whether any worker had done so when this one joined."""
        return bool(self.job._joined().has_data)

    @property
    def holds_batch(self) -> bool:
        """Whether a loop over leased batches is under way."""
        return self.job._batch is not None

    def feed_with(self, feed: Callable[[Shards, Any], Any] | None) -> None:
        """Lets `feed` yield the batches of `job.shards()`, or return None."""
        self.job._feed = feed


def fed_shards(loader: Any, wrapped: Any) -> Iterator[Any] | None:
    """Returns the batches of `job.shards()` if a feed supplies them."""
    feed = loader._job._feed if isinstance(loader, Shards) else None
    return feed(loader, wrapped) if feed else None
