"""A connection to a cluster: its tables, tensors and jobs."""

from __future__ import annotations

import atexit
import contextlib
import os
import sys
import warnings
import weakref
from collections.abc import Callable, Iterable
from html import escape
from types import TracebackType
from typing import Any, Mapping, TypeVar

import numpy as np

from paramo import _core, gpu
from paramo.arrays import Context, Rows, array_of, borrowable, keys_of
from paramo.calls.arguments import _choice, _count, _milliseconds
from paramo.calls.push_future import PushFuture, UnreadPushes
from paramo.calls.table_spec import (checked_limits, table_spec, tensor_spec,
                                     widen_new_blocks)
from paramo.dense import Dense
from paramo.erasure import ErasureMethods
from paramo.errors import (
    FailedPrecondition,
    InvalidArgument,
    ParamoError,
    Unavailable,
)
from paramo.futures import Future, PullFuture
from paramo.group import GroupMethods
from paramo.job import Job
from paramo.local import LocalCluster
from paramo.models import Models
from paramo.rules import BSP, Initializer, Rule, Schedule, Sync
from paramo.snapshot import SnapshotMethods
from paramo.step_meter import Phase, StepMeter
from paramo.table import Ack, Table

T = TypeVar("T")

_DEADLINE_SECONDS = 30.0
# With the defaults, a program can start while the coordinator is away.
_OUTAGE_SECONDS, _ATTEMPT_SECONDS = 120, 10.0

# Connections are closed before the interpreter goes: their threads call back.
_open: weakref.WeakSet[Cluster] = weakref.WeakSet()
# gRPC does not survive a fork: once it runs here, children must not use it.
_connected_in: int | None = None


def _note_connection() -> None:
    """Refuses to connect in a fork of a connected process."""
    global _connected_in
    if _connected_in is not None and _connected_in != os.getpid():
        raise FailedPrecondition(
            f"process {_connected_in} was connected when this one, "
            f"{os.getpid()}, was forked from it; a connection needs threads "
            "that a fork does not have", action="connect",
            hint='start workers with multiprocessing\'s "spawn" or '
            '"forkserver": DataLoader(multiprocessing_context="spawn")')
    _connected_in = os.getpid()


def connect(address: str | LocalCluster | None = None, *,
            timeout: float | None = None, deadline: float | None = None,
            threads: int = 0, keep_memory: bool = True,
            tls_dir: str | os.PathLike[str] | None = None) -> Cluster:
    """Connects to a cluster.

    Args:
        address: "host:port" of the coordinator or any server, several
            separated by commas; a LocalCluster, which then ends with the
            connection unless it was started before; $PARAMO_ADDRESS if not
            given.
        timeout: seconds to wait for a cluster that serves every shard. By
            default it waits two minutes, and prints the reason every 10 s.
        deadline: seconds that any call may take, unless it names its own. The
            default is 30, or two minutes while the coordinator is away.
        threads: that send and receive the calls of 4 MiB or more, up to 64.
            By default their number follows this process's share of the cores.
        keep_memory: malloc keeps up to 512 MiB that are free, for the next
            large answer, in the whole process.
        tls_dir: the directory with ca.crt, tls.crt and tls.key, or "" for no
            TLS. Default: that of the LocalCluster, else $PARAMO_TLS_DIR.

    Raises:
        InvalidArgument: no address, or one that is not host:port; an invalid
            TLS directory.
        Unavailable: nobody answered within `timeout`.
        FailedPrecondition: this process is a fork of a connected one.

    >>> import paramo
    >>> with paramo.connect(getfixture("address")) as cluster:
    ...     cluster.shards
    8
    """
    _note_connection()
    local = None
    if isinstance(address, LocalCluster):
        local = None if address.running else address
        address.start()
        tls_dir = address.tls_dir if tls_dir is None else tls_dir
        address = address.address
    if tls_dir is None:
        tls_dir = os.environ.get("PARAMO_TLS_DIR", "")
    try:
        is_patient = deadline is None
        deadline = _DEADLINE_SECONDS if deadline is None else deadline
        core = _connect_core(address or "", timeout,
                             _milliseconds(deadline, "deadline"),
                             _count(threads, "threads", 0), keep_memory,
                             os.fspath(tls_dir))
        if is_patient:
            core.await_coordinator(1000 * _OUTAGE_SECONDS)
        address = address or os.environ.get("PARAMO_ADDRESS", "")
        cluster = Cluster(core, address, local)
        cluster._name_prefix = core.name_prefix
        cluster._connect_options = {"deadline": deadline, "tls_dir": tls_dir}
        return cluster
    except BaseException:
        if local is not None:
            local.close()
        raise


def _connect_core(address: str, timeout: float | None,
                  *options: Any) -> _core.Cluster:
    if timeout is None:
        timeout = _ATTEMPT_SECONDS
        for _ in range(round(_OUTAGE_SECONDS / timeout) - 1):
            try:
                return _connect_core(address, timeout, *options)
            except Unavailable as error:
                print(f"paramo: still connecting: {error.message}",
                      file=sys.stderr)
    return _core.connect(address, _milliseconds(timeout, "timeout"), *options)


class Cluster(ErasureMethods, GroupMethods, SnapshotMethods):
    """An open connection; use it as a context manager, from any thread."""

    def __init__(self, core: _core.Cluster, address: str,
                 local: LocalCluster | None) -> None:
        self._core = core
        self._local = local
        self._job: Job | None = None  # whose steps pulls and pushes belong to
        self._listed_meters: list[StepMeter] = []  # time them without a job
        self._barriers = 0  # that its workers have come to
        self._synced_runs = 0  # the open ones that ask for synced tables
        self._unread = UnreadPushes()
        # Completes the reads that paramo.torch has put off or begun early.
        self._before_write: Callable[[], None] = lambda: None
        # These save the state that a model's workers hold in this process.
        self._around_snapshot = contextlib.nullcontext
        self._before_close: Callable[[], None] = lambda: None
        self._connect_options: dict[str, Any] = {}
        self._name_prefix = ""  # of the certificate
        self.address = address
        _open.add(self)

    # ---- Tables -------------------------------------------------------------

    def table(self, name: str, dim: int | None = None, *,
              rule: Rule | None = None, init: Initializer | None = None,
              seed: int = 0, clip_value: float = 0.0, clip_norm: float = 0.0,
              non_finite: str = "reject", clip: float = 0.0,
              durability: str = "logged", codec: str = "f32",
              memory_budget: int = 0, admit_after: int = 1,
              expire_after: float = 0,
              schedule: Schedule | None = None,
              storage: str = "f32", max_rows: int = 0) -> Table:
        """Creates a table, or opens one that has an equal spec; without `dim`
        it only opens.

        Args:
            name: [a-z0-9][a-z0-9._-]*, at most 128 characters.
            dim: floats of one row, 1 to 65,536.
            rule: SGD(lr=0.01) if not given.
            init: of rows that no push has touched; Zeros() if not given.
            seed: of the initializer; 0: chosen at creation.
            clip_value, clip_norm: bounds on a row's gradient; 0: none.
            non_finite: "reject", "skip-row" or "clip" (to +-`clip`).
            durability: "logged", "replicated" or "synced".
            codec: how values travel when a call names none: "f32", "f16",
                "bf16" or "int8". Arrays are float32 whatever it is.
            memory_budget: bytes of rows in memory; 0: all of them. An existing
                table keeps the budget that `paramo table alter` gave it.
            admit_after: a key gets a row at this push; earlier gradients
                are discarded.
            expire_after: seconds without a push or assign after which a row
                is deleted; 0: never.
            schedule: of the learning rate; constant if not given.
            storage: the number format of values on the servers: "f32", "f16"
                or "bf16". Updates are computed in float32 and rounded
                stochastically. Optimizer state and arrays stay float32.
            max_rows: beyond this many rows, the least recently trained ones
                are deleted; 0: no limit. A table that has been altered keeps
                its own max_rows, admit_after and expire_after.

        Raises:
            SchemaMismatch: it is there with another spec; with the difference.
            FailedPrecondition: the coordinator or a server runs a release
                that lacks one of the options.
            NotFound: without `dim`, no such table.

        >>> import paramo
        >>> cluster = getfixture("cluster")
        >>> cluster.table("ads", dim=4, rule=paramo.Adagrad(lr=0.05))
        <paramo.Table 'ads', dim 4, adagrad(eps=1e-10, lr=0.05)>
        >>> cluster.table("ads").dim
        4
        """
        if dim is None:
            if (rule is not None or init is not None or admit_after != 1
                    or expire_after or schedule is not None
                    or storage != "f32" or max_rows):
                raise InvalidArgument(
                    f"table {name!r} is to be created without a width",
                    action=f"create table {name}", hint="dim=16, say")
            return Table(self, self._core.open_table(name))
        return Table(self, self._core.create_table(table_spec(
            name, dim, rule=rule, init=init, seed=seed, clip_value=clip_value,
            clip_norm=clip_norm, non_finite=non_finite, clip=clip,
            durability=durability, codec=codec, memory_budget=memory_budget,
            admit_after=admit_after, expire_after=expire_after,
            schedule=schedule, storage=storage, max_rows=max_rows)))

    def _tables(self, tables: Iterable[tuple[str, int, dict[str, Any]]]
                ) -> list[tuple[Table, bool]]:
        """Does what `table` does for each name, dim and options, in one
        request. Returns the tables, and whether this call created each."""
        defaults, specs = Cluster.table.__kwdefaults__ or {}, []
        for name, dim, options in tables:
            try:
                specs.append(table_spec(name, dim, **defaults | options))
            except InvalidArgument as error:
                error.table = name
                raise
        return [(Table(self, core), created)
                for core, created in self._core.create_tables(specs)]

    def alter(self, name: str, *, admit_after: int | None = None,
              expire_after: float | None = None,
              max_rows: int | None = None) -> Table:
        """Changes the limits on a table's rows, also while it trains.

        The arguments are those of `table`; None leaves one as it is. Rows that
        exist stay admitted. Expiry counts from each row's last update, so
        turning it on deletes the rows that have been idle for longer.

        Raises:
            NotFound: no such table.
            InvalidArgument: nothing to change, or the table is a dense tensor.
        """
        given = {"admit_after": admit_after, "expire_after": expire_after,
                 "max_rows": max_rows}
        limits = checked_limits(
            **{key: x for key, x in given.items() if x is not None})
        if not limits:
            raise InvalidArgument("nothing to alter",
                                  hint=f"pass any of {', '.join(given)}")
        self._before_write()
        return Table(self, self._core.alter_table(name, limits))

    def dense(self, name: str, values: Mapping[str, Any], *,
              rule: Rule | None = None, durability: str = "logged",
              codec: str = "f32", compress: str | None = None,
              block: int | str | None = None) -> Dense:
        """Creates tensors `name`.key with these first values, or opens them.

        Whoever comes first decides the values; those of later comers are left
        alone, so every worker may call this. If one tensor is refused, none is
        created.

        Args:
            values: float arrays by key, [A-Za-z0-9._/:-]*. The stored name is
                in lower case, with "." for "/" and ":". A scalar is stored
                and pulled with the shape (1,).
            rule: SGD(lr=0.01) if not given.
            durability, codec: as of `table`; first values are exact whatever it is.
            compress: "topk:RATIO" or "sign". The returned object compresses
                its pushes, and keeps what they leave out for later ones.
            block: the values in each row of a tensor. The default is "auto",
                which spreads a new tensor evenly over the servers, and opens an
                existing one with the blocks that it has.

        Raises:
            SchemaMismatch: a tensor is there with another shape, rule or block.
        """
        if not hasattr(values, "items"):
            raise InvalidArgument(
                f"dense {name!r} needs a dictionary of arrays, not a "
                f"{type(values).__name__}", action=f"create dense {name}",
                hint='values={"w0": w0, ...}')
        if not values:
            raise InvalidArgument(f"dense {name!r} has no tensors",
                                  action=f"create dense {name}",
                                  hint='values={"w0": w0, ...}')
        return self._dense_groups([(name, values, rule)], durability, codec,
                                  compress, block, _stored_key)[0]

    def _dense_groups(
            self, groups: list[tuple[str, Mapping[str, Any], Rule | None]],
            durability: str = "logged", codec: str = "f32",
            compress: str | None = None,
            block: int | str | None = None,
            stored_key: Callable[[str], str] = str) -> list[Dense]:
        """Does what `dense` does for each name, values and rule, with one
        request to the coordinator and one push."""
        specs, firsts = [], []
        compressors: list[dict[str, Any]] = []
        for name, values, rule in groups:
            compressors.append({})
            for key, value in values.items():
                first = borrowable(
                    array_of(value, key, Context("create", f"{name}.{key}")),
                    np.dtype(np.float32))
                if compress not in (None, "none"):
                    compressors[-1][key] = _core.PushCompressor(str(compress),
                                                                first.size)
                spec = tensor_spec(f"{name}.{stored_key(key)}", first.shape,
                                   rule, durability, codec, block)
                specs.append(spec)
                firsts.append(first)
        if any(compressors):
            widen_new_blocks(specs, {x["name"] for x in self.tables()})
        tensors = self._core.create_tensors(specs)
        self._core.push([(tensor, None, first)
                         for tensor, first in zip(tensors, firsts)],
                        initial=True)
        in_order = iter(tensors)
        return [Dense(self, name, {key: next(in_order) for key in values}, own)
                for (name, values, _), own in zip(groups, compressors)]

    def pull(self, keys: Mapping[Table, Any], *, deadline: float | None = None,
             codec: str = "") -> dict[Table, Rows]:
        """Pulls keys [n] from several tables, in one request per server.

        Returns float32 [n, dim] by table. Options and errors: as `Table.pull`.
        """
        pulls = {table: self._own(table)._pull_part(ids, None)
                 for table, ids in keys.items()}
        self._pull([part for part, _ in pulls.values()], deadline, codec=codec)
        return {table: rows for table, (_, rows) in pulls.items()}

    def push(self, grads: Mapping[Table, tuple[Any, Any]], *,
             lr_scale: float = 1.0, deadline: float | None = None,
             codec: str = "") -> Ack:
        """Pushes (keys [n], gradients [n, dim]) to several tables, in one
        request per server. Options and errors: as `Table.push`."""
        return self._push(
            [self._own(table)._push_part(keys, rows, lr_scale)
             for table, (keys, rows) in grads.items()], deadline, codec=codec)

    def announce(self, keys: Mapping[Table, Any], *, keep: int = 8) -> None:
        """Tells all replicas that these keys, [n] for each table, will be used
        soon, so that they load the evicted rows meanwhile.

        Call it once for each coming batch; `prefetch` does so for PyTorch. The
        rows stay in memory for `keep` further calls, or 30 s at most, within
        half of the table's memory. It never waits and changes no result.

        Raises:
            InvalidArgument: the keys or `keep`. Server errors are ignored.
        """
        _core.announce(
            self._core, [self._own(table)._core for table in keys],
            [keys_of(x, Context("announce", table.name))
             for table, x in keys.items()], _count(keep, "keep"))

    def tables(self) -> list[dict[str, Any]]:
        """Name, dim, shape, rule and durability of every table there is."""
        return self._core.list_tables()

    def drop(self, name: str) -> None:
        """Removes a table and its rows. Not undone by anything."""
        self._before_write()
        self._core.drop_table(name)

    @property
    def models(self) -> Models:
        """Lists, shows, copies, renames and deletes the cluster's models."""
        return Models(self)

    # ---- Jobs ---------------------------------------------------------------

    def job(self, name: str, *, sync: Sync = BSP(), workers: int = 1,
            lease: float | None = None, timeout: float = 1800.0,
            trace_dir: str | os.PathLike[str] | None = None) -> Job:
        """Takes part in a training job, whose other workers name it equally.

        Inside `with cluster.job(...) as job` every pull and push of this
        cluster belongs to the job's current step, which `job.clock()` ends.
        An unfinished job of this name is resumed; a finished one is replaced.

        Args:
            sync: how far apart workers may be: Async, BSP, SSP or Round.
            workers: members to wait for: steps may begin before, and no
                round closes (nor is anybody ahead of a bound) until then.
            lease: seconds of silence after which a worker counts as dead.
                By default it is the job's, which for a new job is the
                coordinator's `--worker-lease`.
            timeout: seconds that this worker waits for a slow or late peer in
                a pull, a barrier or `shards`, unless the call has a deadline.
                From then on, the connection's calls also wait so long for a
                coordinator that is away.
            trace_dir: receives a Chrome trace of this worker's steps; by
                default $PARAMO_TRACE_DIR, if it is set.
        """
        if not isinstance(timeout, (int, float)) or not timeout > 0:
            raise InvalidArgument(f"timeout is {timeout!r}",
                                  hint="timeout=1800, seconds above 0")
        return Job(self, name, sync, _count(workers, "workers"), lease, timeout,
                   trace_dir or os.environ.get("PARAMO_TRACE_DIR"))

    def delete_job(self, name: str) -> None:
        """Removes a job with its clock and data position. Its tables stay.

        Raises:
            NotFound: there is no such job.
            FailedPrecondition: it has live workers.
        """
        self._core.delete_job(name)

    def flush(self, deadline: float = 30.0) -> None:
        """Waits until every call made before has been answered or failed.

        A failed push raises nothing here. If its future is dropped unread, the
        failure is logged, and counted in `stats["unread_push_failures"]`.
        """
        self._core.flush(_milliseconds(deadline, "deadline"))
        self._unread.log_total()

    # ---- Life ---------------------------------------------------------------

    def close(self) -> None:
        """Waits for calls that block, and up to 5 s for pending pushes. Then
        it cancels the other calls, and disconnects. Every future is then ready,
        and its callbacks are over, unless one of them calls this."""
        if not (self._core.forked or self.closed):
            for finish in (self._before_write, self._before_close):
                try:
                    finish()
                except ParamoError as failed:
                    warnings.warn(f"a pending lookup or step failed: {failed}",
                                  RuntimeWarning, stacklevel=2)
        self._core.close()
        self._unread.log_total()
        if self._local is not None and not self._core.forked:
            self._local.close()

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, kind: type[BaseException] | None,
                 error: BaseException | None,
                 traceback: TracebackType | None) -> None:
        self.close()

    # ---- About --------------------------------------------------------------

    @property
    def closed(self) -> bool:
        return self._core.closed

    @property
    def shards(self) -> int:
        return self._core.shards

    @property
    def stats(self) -> dict[str, int]:
        """Counters since `connect`: pushes, pulls, requests, retries,
        bytes_sent, bytes_received, shm_bytes (of both, through shared memory),
        shm_full (requests that found no room there), parked_us, calls (a push
        with pulls counts once), push_sections, pull_sections, keys_routed,
        unread_push_failures (failed pushes whose future was dropped unread)."""
        stats = self._core.stats
        stats["unread_push_failures"] += self._unread.count
        return stats

    def __repr__(self) -> str:
        if self._core.forked:
            state = "of the process that this one was forked from"
        elif self.closed:
            state = "closed"
        else:
            stats = self.stats
            state = (f"{self.shards} shards, {stats['pulls']} pulls, "
                     f"{stats['pushes']} pushes, {stats['retries']} retries")
        return f"<paramo.Cluster {self.address}: {state}>"

    def _repr_html_(self) -> str:
        if self.closed:
            return f"<code>{escape(repr(self))}</code>"
        rows = "".join(f"<tr><td>{name}</td><td>{value:,}</td></tr>"
                       for name, value in self.stats.items())
        return (f"<table><caption>{escape(self.address)}, {self.shards} shards"
                f"</caption>{rows}</table>")

    # ---- Calls --------------------------------------------------------------

    def _pull(self, parts: list[Any], deadline: float | None,
              **more: Any) -> None:
        caller, options = self._caller(deadline, **more)
        with Phase(self._meter(), "pull"):
            try:
                caller.pull(parts, **options)
            except FailedPrecondition as error:
                if not (self._job and self._job._survives(error)):
                    raise
                caller, options = self._caller(deadline, **more)
                caller.pull(parts, **options)
            gpu.deliver(parts)

    def _push(self, parts: list[Any], deadline: float | None,
              **more: Any) -> Ack:
        self._before_write()
        caller, options = self._caller(deadline, push=True, **more)
        with Phase(self._meter(), "push"):
            return _ack(caller.push(parts, **options), options["clock"])

    def _meter(self) -> StepMeter | None:
        if job := self._job:
            return job._meter
        return next(iter(self._listed_meters), None)

    def _own(self, table: Table) -> Table:
        if not isinstance(table, Table) or table._cluster is not self:
            raise InvalidArgument(
                f"{table!r} is not a table of this connection",
                hint="use the result of cluster.table(name) as the key")
        return table

    def _edit(self, parts: list[Any], deadline: float | None) -> Ack:
        """Assigns or deletes, which is never part of a job's step."""
        self._before_write()
        ms = 0 if deadline is None else _milliseconds(deadline, "deadline")
        return _ack(self._core.push(parts, deadline_ms=ms), 0)

    def _scanner(self, table: _core.Table, state: bool, batch_rows: int | None,
                 deadline: float | None) -> Any:
        return self._core.scan(
            table, state,
            0 if batch_rows is None else _count(batch_rows, "batch_rows"),
            0 if deadline is None else _milliseconds(deadline, "deadline"))

    def _topk(self, table: _core.Table, queries: Any, k: int, metric: str,
              deadline: float | None, allow: Any,
              exclude: Any) -> tuple[int, bytearray, bytearray]:
        return self._core.topk(
            table, queries, _count(k, "k"),
            bool(_choice(metric, "metric", {"dot": 0, "cosine": 1})),
            0 if deadline is None else _milliseconds(deadline, "deadline"),
            allow, exclude)

    def _has_joined(self) -> bool:
        return self._job is not None and self._job._core is not None

    def _pull_async(self, parts: list[Any], answer: T,
                    deadline: float | None, **more: Any) -> Future[T]:
        caller, options = self._caller(deadline, **more)
        return PullFuture(caller.pull_async(parts, **options), parts, answer,
                          self._meter())

    def _push_async(self, parts: list[Any], deadline: float | None,
                    **more: Any) -> Future[Ack]:
        self._before_write()
        caller, options = self._caller(deadline, push=True, **more)
        future: Future[Ack] = PushFuture(self._meter(), self._unread)

        def settle(ack: Any, error: BaseException | None) -> None:
            future._settle(
                None if ack is None else _ack(ack, options["clock"]), error)

        caller.push_async(parts, settle, **options)
        return future

    def _caller(self, deadline: float | None, push: bool = False,
                **more: Any) -> tuple[Any, dict[str, Any]]:
        """Who makes the call, and with what options."""
        if deadline is not None:
            more["deadline_ms"] = _milliseconds(deadline, "deadline")
        job = self._job
        if job is None:
            more["clock"] = 0
            return self._core, more
        return job._step_caller(more, push)


def _ack(raw: tuple[int, ...], clock: int) -> Ack:
    lsn, finished, applied, accumulated, dropped, skipped, replicas = raw
    return Ack(lsn, replicas, max(0, clock - finished) if clock else 0,
               finished, applied, accumulated, dropped, skipped)


def _close_all() -> None:
    for cluster in list(_open):
        cluster.close()
    _core.wait_for_callbacks()  # of those that were collected, not closed


atexit.register(_close_all)


def _stored_key(key: str) -> str:
    """Makes the names of JAX and Keras, such as "Dense_0/kernel", valid."""
    return str(key).lower().replace("/", ".").replace(":", ".")
