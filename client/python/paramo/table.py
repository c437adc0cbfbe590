"""Rows by key."""

from __future__ import annotations

from html import escape
from typing import Any, Iterator, Mapping, NamedTuple

import numpy as np

from paramo import _core
from paramo.arrays import (Context, Keys, Rows, array_of, exclusions_of,
                           keys_of, out_of, rows_of)
from paramo.connection import Ack as Ack
from paramo.connection import Connection
from paramo.futures import Future
from paramo.row_state import (RowBatch, StateLayout, scanned_batch,
                              with_lr_scale)
from paramo.rules import Schedule


class RowLimits(NamedTuple):
    """The options of `Cluster.table` that `Cluster.alter` changes."""

    admit_after: int = 1
    expire_after: int = 0
    max_rows: int = 0

    @classmethod
    def of(cls, info: Mapping[str, Any]) -> RowLimits:
        return cls(**{key: info[key] for key in cls._fields if key in info})


class TopK(NamedTuple):
    """The result of `Table.topk`: for each query, the highest score first, and
    the lowest key first among equal scores.

    Attributes:
        keys: [q, k] uint64.
        scores: [q, k] float32.
    """

    keys: Keys
    scores: Rows


class Table:
    """Rows of `dim` floats by 64-bit key; made by `Cluster.table`.

    A row is created by the first push to it; until then a pull computes it
    from the table's initializer. Any thread may use it.

    >>> import paramo, numpy as np
    >>> cluster = getfixture("cluster")
    >>> t = cluster.table("doc", dim=2, rule=paramo.SGD(lr=0.5))
    >>> ack = t.push([7, 7, 9], np.ones((3, 2), np.float32))
    >>> t.pull([9, 7, 1])
    array([[-0.5, -0.5],
           [-1. , -1. ],
           [ 0. ,  0. ]], dtype=float32)
    """

    def __init__(self, cluster: Connection, core: Any) -> None:
        info = core.info
        self._cluster = cluster
        self._core = core
        self.name: str = info["name"]
        self.dim: int = info["dim"]
        self.rule: str = info["rule"]
        self.rule_params: dict[str, float] = info["rule_params"]
        self.codec: str = info["codec"]
        self.storage: str = info["storage"]
        self.schedule = Schedule(*info["schedule"])
        # Floats per row of each part of the optimizer state.
        self.slots: dict[str, int] = info["slots"]
        self._known_limits, self._has_name = RowLimits.of(info), True
        self._pulling = Context("pull", self.name)
        self._pushing = Context("push", self.name)

    def pull(self, keys: Any, out: Any = None, *,
             deadline: float | None = None, codec: str = "") -> Rows:
        """Fetches rows.

        Args:
            keys: [n] integers, 0 to 2**64 - 1, any order, duplicates fine;
                uint64 and int64 arrays are not copied, but from a GPU.
            out: [n, dim] float32 or 16-bit floats, written in place and
                returned; NumPy array or torch tensor. On an NVIDIA GPU it must
                be contiguous float32. On an error its contents are unspecified.
            deadline: seconds; the connection's if not given.
            codec: how rows travel, "f32", "f16", "bf16" or "int8"; the
                table's if not given.

        Returns:
            [n, dim] float32.

        Raises:
            InvalidArgument: what is wrong with an array, and the mend.
            NotFound: the table was dropped.
            DeadlineExceeded: with what it was waiting for.

        >>> t = getfixture("cluster").table("pull-doc", dim=2)
        >>> rows = np.empty((2, 2), np.float32)
        >>> t.pull(np.array([1, 2], np.uint64), out=rows) is rows
        True
        """
        part, rows = self._pull_part(keys, out)
        self._cluster._pull([part], deadline, codec=codec)
        return rows if out is None else out

    def push(self, keys: Any, grads: Any, *, lr_scale: float = 1.0,
             deadline: float | None = None, codec: str = "") -> Ack:
        """Applies one gradient per key, exactly once whatever is retried.

        Args:
            keys: [n] as for `pull`; gradients of the same key are summed.
            grads: [n, dim] float32 or 16-bit floats.
            lr_scale: multiplies the table's learning rate, 0 to 1e12.
            deadline: seconds; the connection's if not given.
            codec: how gradients travel and are logged, as for `pull`; "int8"
                rounds them at random, without bias.

        Raises:
            InvalidArgument: arrays; or a NaN or an infinity in `grads`.
            DeadlineExceeded, Unavailable: `applied` says what became of it.

        >>> t = getfixture("cluster").table("push-doc", dim=2)
        >>> t.push([1], [[float("nan"), 0.0]])
        Traceback (most recent call last):
        paramo.errors.InvalidArgument: INVALID_ARGUMENT: the gradient of key ...
        """
        return self._cluster._push([self._push_part(keys, grads, lr_scale)],
                                   deadline, codec=codec)

    def pull_async(self, keys: Any, out: Any = None, *,
                   deadline: float | None = None,
                   codec: str = "") -> Future[Rows]:
        """As `pull`, without waiting: `future.result()`, or `await future`."""
        part, rows = self._pull_part(keys, out)
        return self._cluster._pull_async([part], rows if out is None else out,
                                         deadline, codec=codec)

    def push_async(self, keys: Any, grads: Any, *, lr_scale: float = 1.0,
                   deadline: float | None = None,
                   codec: str = "") -> Future[Ack]:
        """As `push`, without waiting. The arrays must not change until it is
        ready."""
        return self._cluster._push_async(
            [self._push_part(keys, grads, lr_scale)], deadline, codec=codec)

    def assign(self, keys: Any, values: Any,
               state: Mapping[str, Any] | None = None, *,
               deadline: float | None = None) -> Ack:
        """Overwrites or creates rows, bit for bit and exactly once.

        In a job it waits for earlier steps as a pull does, then takes effect
        at once. A table with 16-bit storage rounds the values to the nearest,
        and refuses values outside its range.

        Args:
            keys: [n] as for `pull`, without duplicates.
            values: [n, dim] float32 or 16-bit floats.
            state: all slots, "step" or both, as in `RowBatch.state`. What is
                left out stays unchanged, or is zero in a new row.
            deadline: seconds; the connection's if not given.

        Raises:
            InvalidArgument: arrays, a duplicate key, a NaN or an infinity.
                Nothing was changed.
            DeadlineExceeded, Unavailable: as for `push`.

        >>> t = getfixture("cluster").table("assign-doc", dim=2)
        >>> _ = t.assign([4, 5], [[1, 2], [3, 4]])
        >>> _ = t.delete([4])
        >>> [(keys.tolist(), values.tolist()) for keys, values, _ in t.scan()]
        [([5], [[3.0, 4.0]])]
        """
        part = self._assign_part(keys, values, state)
        self._await_steps(deadline)
        return self._cluster._edit([part], deadline)

    def delete(self, keys: Any, *, deadline: float | None = None) -> Ack:
        """Removes the rows of `keys`, [n], with their state; missing and
        duplicate keys are ignored. Jobs and errors: as for `assign`."""
        part = self._delete_part(keys)
        self._await_steps(deadline)
        return self._cluster._edit([part], deadline)

    def read(self, keys: Any, *, deadline: float | None = None) -> RowBatch:
        """As `pull`, but exact and with the optimizer state. A key that was
        never updated has its initial value and a "count" of 0."""
        return self._read(keys, True, deadline)

    def scan(self, *, state: bool = False, batch_rows: int | None = None,
             deadline: float | None = None) -> Iterator[RowBatch]:
        """Yields all rows in batches, evicted ones included, in no global
        order. A row that exists during the whole scan comes exactly once, with
        its value at the time it is read.

        Args:
            state: whether to fetch the optimizer state.
            batch_rows: most rows in a batch; about 4 MiB if not given.
            deadline: seconds per request; the connection's if not given.

        Raises:
            NotFound, DeadlineExceeded: as for `pull`.
        """
        fetch = self._cluster._scanner(self._core, state, batch_rows, deadline)
        self._await_steps(deadline)
        while (raw := fetch()) is not None:
            yield scanned_batch(self._core.info, raw, state)

    def topk(self, queries: Any, k: int, metric: str = "dot", *,
             allow: Any = None, exclude: Any = None,
             deadline: float | None = None) -> TopK:
        """Finds the `k` best rows for each query, exactly, on the servers.

        All stored rows are candidates, evicted ones included. A key that was
        never pushed or assigned, or that awaits admission, is not a candidate,
        although a pull returns an initial value for it. The search is not a
        snapshot: each row is scored with a value that it had during the call.

        Args:
            queries: [q, dim] or [dim] float32, finite. q is at most 4,096, and
                q * max(k, dim) is at most 524,288.
            k: 1 to 4,096.
            metric: "dot" or "cosine". The cosine of a zero vector is 0.
            allow: [n] keys; if given, only these are candidates.
            exclude: [m] keys that are not candidates, or one such list for
                each query. All lists together have at most 131,072 keys.
            deadline: seconds per page of about 100 ms of a server's work; the
                connection's if not given.

        Returns:
            Keys and scores, each [q, k], or [k] for a query of shape [dim].
            They have fewer than k columns if there are fewer candidates. A
            query that has fewer than the others is padded with the key
            2**64 - 1 and a score of -inf.

        Raises:
            InvalidArgument: the array, a NaN or an infinity, or a limit.
            ResourceExhausted: other searches kept a server busy until the
                deadline.
            NotFound, DeadlineExceeded: as for `pull`.

        >>> t = getfixture("cluster").table("topk-doc", dim=2)
        >>> _ = t.assign([4, 5, 6], [[1, 0], [3, 4], [0, 2]])
        >>> t.topk([[0, 1]], k=2)
        TopK(keys=array([[5, 6]], dtype=uint64), scores=array([[4., 2.]], ...))
        >>> t.topk([0, 1], k=2, metric="cosine").keys.tolist()
        [6, 5]
        """
        context = Context("topk", self.name)
        if hasattr(queries, "detach"):  # a model's output requires a gradient
            queries = queries.detach()
        if not isinstance(queries, (list, tuple)):
            queries = array_of(queries, "queries", context)
        shape = array_of(queries, "queries", context).shape
        if len(shape) not in (1, 2) or shape[-1] != self.dim:
            raise context.mismatch(
                f"queries has shape {shape}; the table needs (q, {self.dim}) "
                f"or ({self.dim},)", "pass one row of the table's width for "
                "each query")
        checked = rows_of(queries, "queries", shape, context)
        allow = None if allow is None else keys_of(allow, context)
        exclude = exclusions_of(exclude, checked.size // self.dim, context,
                                keys_of)
        self._await_steps(deadline)
        columns, keys, scores = self._cluster._topk(
            self._core, checked, k, metric, deadline, allow, exclude)
        shape = (*shape[:-1], columns)
        return TopK(np.frombuffer(keys, np.uint64).reshape(shape),
                    np.frombuffer(scores, np.float32).reshape(shape))

    def _limits(self) -> RowLimits:
        """Follows alterations for as long as the table keeps its name."""
        if self._has_name:
            newest = self._cluster._core.row_limits(self._core)
            self._has_name = newest is not None
            self._known_limits = RowLimits(*(newest or self._known_limits))
        return self._known_limits

    def __repr__(self) -> str:
        params = ", ".join(f"{k}={v:g}" for k, v in self.rule_params.items())
        storage = "" if self.storage == "f32" else f" {self.storage}"
        return (f"<paramo.Table {self.name!r}, dim {self.dim}{storage}, "
                f"{self.rule}({params})>")

    def _repr_html_(self) -> str:
        return f"<code>{escape(repr(self))}</code>"

    def _await_steps(self, deadline: float | None) -> None:
        if self._cluster._has_joined():
            self.pull(self._cluster._core.key_per_shard(self._core),
                      deadline=deadline)

    def _read(self, keys: Any, with_slots: bool,
              deadline: float | None = None) -> RowBatch:
        """As `read`. Without the slots, the state has only the counters."""
        part, values = self._pull_part(keys, None)
        info = self._core.info | ({} if with_slots else {"slots": {}})
        layout = StateLayout(info, len(values))
        packed = layout.buffers()
        self._cluster._pull([(*part, packed)], deadline)
        return RowBatch(part[1], values, layout.unpack(packed))

    def _scan_keys(self) -> Iterator[Keys]:
        """Yields the keys of the batches of `scan`, and reads no row."""
        fetch = self._cluster._core.scan_keys(self._core)
        self._await_steps(None)
        while (raw := fetch()) is not None:
            yield np.frombuffer(raw, np.uint64)

    def _fetch_versions(self) -> list[_core.RowVersions]:
        """Returns the state of each shard. It waits as a pull does."""
        keys = np.array(self._cluster._core.key_per_shard(self._core),
                        np.uint64)
        rows = np.empty((len(keys), 1, self.dim), np.float32)
        versions = [_core.RowVersions() for _ in keys]
        self._cluster._pull(
            [(self._core, key, row, {"versions": own})
             for key, row, own in zip(keys[:, None], rows, versions)], None)
        return versions

    def _pull_part(self, keys: Any, out: Any) -> tuple[tuple[Any, Keys, Rows],
                                                       Rows]:
        checked = keys_of(keys, self._pulling)
        shape = (checked.shape[0], self.dim)
        if out is None:
            rows = np.empty(shape, np.float32)
        else:
            rows = out_of(out, shape, self._pulling)
        return (self._core, checked, rows), rows

    def _assign_part(self, keys: Any, values: Any,
                     state: Mapping[str, Any] | None) -> tuple[Any, ...]:
        context = Context("assign", self.name)
        keys = keys_of(keys, context)
        values = rows_of(values, "values", (len(keys), self.dim), context)
        packed = StateLayout(self._core.info, len(keys)).pack(state)
        return self._core, keys, values, packed

    def _delete_part(self, keys: Any) -> tuple[Any, ...]:
        return (self._core, keys_of(keys, Context("delete", self.name)),
                np.empty(0, np.float32), {"delete": True})

    def _push_part(self, keys: Any, grads: Any,
                   lr_scale: float = 1.0) -> tuple[Any, ...]:
        checked = keys_of(keys, self._pushing)
        shape = (checked.shape[0], self.dim)
        rows = rows_of(grads, "grads", shape, self._pushing)
        return with_lr_scale((self._core, checked, rows), lr_scale)
