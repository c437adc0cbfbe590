"""Reads published versions of a model from serving replicas."""

from __future__ import annotations

import json
import math
import os
import time
from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple, TypeVar

import numpy as np
import numpy.typing as npt

from paramo import _core
from paramo.arrays import (
    Context,
    Keys,
    Rows,
    array_of,
    exclusions_of,
    keys_of,
    rows_of,
)
from paramo.calls.arguments import _choice, _count, _milliseconds
from paramo.calls.awaitable import CallThreads
from paramo.cluster import _note_connection
from paramo.errors import FailedPrecondition, InvalidArgument
from paramo.local_replicas import LocalReplicas
from paramo.records import RecordInfo
from paramo.table import TopK
from paramo.versions import Version


class ServedTable(NamedTuple):
    """`shape` is None unless the table is a dense tensor."""

    dim: int
    rows: int
    shape: tuple[int, ...] | None
    seed: int


class ServedVersion(NamedTuple):
    """`manifest` has the form of `Models.show`."""

    version: int
    model: str
    manifest: dict[str, Any]
    tables: dict[str, ServedTable]
    records: dict[str, RecordInfo]
    snapshot_id: int


Target = int | Version | ServedVersion | None
_T = TypeVar("_T")


class ServedTopK(TopK):
    """The pair of `TopK`, with the number of the searched `version`."""

    version: int = 0


class Lookup(NamedTuple):
    """For each table, `rows` is [n, dim] float32 and `found` is [n] bool."""

    version: int
    rows: dict[str, Rows]
    found: dict[str, npt.NDArray[np.bool_]]


class Replicas:
    """A client of `paramo serve`, which any number of threads may share.

    It connects at the first call. Calls take turns among the replicas, and
    move on from one that fails or is slow. Each call reads one version:
    `version`, which may be any published one, or else the current one. It is a
    number, a `Version`, or a result of `describe`, which also detects a
    replaced store. A table may also be named by its entry in the manifest.

    A call moves on to the next address when a replica fails, or is silent for a
    quarter of the deadline; a lookup waits at most 200 ms for that.

    Args:
        addresses: of any of the replicas, as a list or separated by commas.
        model: if given, replicas of another model are refused.
        tls_dir: by default $PARAMO_TLS_DIR; "" turns TLS off.
        deadline: seconds for a call that has no `deadline` of its own.

    Every call can raise:
        NotFound: there is no such model, version or table.
        Unavailable, DeadlineExceeded: no replica answered in time.
        DataLoss: the version is damaged.
    """

    def __init__(
        self,
        addresses: str | Iterable[str] | LocalReplicas,
        *,
        model: str | None = None,
        tls_dir: str | os.PathLike[str] | None = None,
        deadline: float = 10.0,
    ) -> None:
        if isinstance(addresses, LocalReplicas):
            self._local = addresses.start()  # keeps them running
            addresses, tls_dir = addresses.address, tls_dir or ""
        if not isinstance(addresses, str):
            addresses = ",".join(addresses)
        self.address = addresses
        self._threads = CallThreads()
        self._deadline_ms = _milliseconds(deadline, "deadline")
        self._core: _core.Replicas | None = _core.Replicas(
            addresses,
            model or "",
            None if tls_dir is None else os.fspath(tls_dir),
        )

    def describe(
        self, *, version: Target = None, deadline: float | None = None
    ) -> ServedVersion:
        """Returns the version's number, manifest, tables and records.

        It also loads the version on every shard, and renews its grace period.
        """
        number, model, manifest, tables, records, snapshot_id = (
            self._open().describe(self._call(version, deadline))
        )
        return ServedVersion(
            number,
            model,
            json.loads(manifest),
            {
                name: ServedTable(dim, rows, tuple(shape) or None, seed)
                for name, (dim, rows, shape, seed) in tables.items()
            },
            {name: RecordInfo(*info) for name, info in records.items()},
            snapshot_id,
        )

    def lookup(
        self,
        keys: Mapping[str, Any],
        *,
        version: Target = None,
        deadline: float | None = None,
    ) -> Lookup:
        """Returns rows of up to 4,096 tables.

        A key without a row gets the table's initial value, as in training.

        Args:
            keys: [n] integers for each table, in any order and with repeats.
                An int64 array is read as uint64, so hashes may be negative.
        """
        if not isinstance(keys, Mapping):
            raise InvalidArgument(
                f"keys is a {type(keys).__name__}", hint="pass {table: keys}"
            )
        checked = {
            name: _keys(keys[name], Context("lookup", name))
            for name in _names(keys)
        }
        number, rows, masks = self._look_up(checked, version, deadline)
        found = [np.frombuffer(mask, np.bool_) for mask in masks]
        return Lookup(
            number,
            dict(zip(checked, rows, strict=True)),
            dict(zip(checked, found, strict=True)),
        )

    async def lookup_async(
        self,
        keys: Mapping[str, Any],
        *,
        version: Target = None,
        deadline: float | None = None,
    ) -> Lookup:
        """Awaits `lookup` without blocking the event loop.

        Up to 64 awaited calls run at once, and the others queue within their
        deadlines. Do not change `keys` until the call returns.
        """
        return await self._await(self.lookup, deadline, keys, version=version)

    async def topk_async(
        self, *args: Any, deadline: float | None = None, **options: Any
    ) -> ServedTopK:
        """Awaits `topk`, with its arguments, as `lookup_async` does."""
        return await self._await(self.topk, deadline, *args, **options)

    def tensors(
        self,
        names: Iterable[str],
        *,
        version: Target = None,
        deadline: float | None = None,
    ) -> dict[str, Rows]:
        """Returns dense tensors, as float32 in their own shapes.

        Raises:
            InvalidArgument: a name is that of a sparse table.
        """
        end = self._end(deadline)
        served = self.describe(version=version, deadline=deadline)
        keys: dict[str, Any] = dict.fromkeys(_names(names), ())
        shapes = {}
        for name in keys:
            entry = served.manifest["entries"].get(name, {})
            table = served.tables.get(
                name if name in served.tables else entry.get("table")
            )
            if table is None:
                continue  # the lookup raises NotFound
            if table.shape is None:
                raise InvalidArgument(
                    f"{name} is not a dense tensor", hint="use lookup()"
                )
            shapes[name] = table.shape
            keys[name] = np.arange(-(-math.prod(table.shape) // table.dim))
        got = self.lookup(keys, version=served, deadline=_left(end))
        return {
            name: got.rows[name].ravel()[: math.prod(shape)].reshape(shape)
            for name, shape in shapes.items()
        }

    def records(
        self,
        names: Iterable[str],
        *,
        version: Target = None,
        deadline: float | None = None,
    ) -> dict[str, bytes]:
        """Returns the model's records; missing ones are left out."""
        end = self._end(deadline)
        served = self.describe(version=version, deadline=deadline)
        core = self._open()
        return {
            name: core.record(self._call(served, _left(end)), name)
            for name in _names(names)
            if name in served.records
        }

    def topk(
        self,
        table: str,
        queries: Any,
        k: int,
        metric: str = "dot",
        *,
        allow: Any = None,
        exclude: Any = None,
        approximate: bool = False,
        effort: int = 0,
        version: Target = None,
        deadline: float | None = None,
    ) -> ServedTopK:
        """Finds the `k` best rows, with the arguments of `Table.topk`.

        Args:
            approximate: searches the index of `paramo serve --approximate`.
            effort: how much of the index to search, up to 16,384. 0 means 128,
                which the serving process tunes for a recall of at least 0.95.

        Raises:
            FailedPrecondition: the table has no index for this metric.
        """
        context = Context("topk", *_names([table]))
        if hasattr(queries, "detach"):  # a model's output requires a gradient
            queries = queries.detach()
        shape = array_of(queries, "queries", context).shape
        if len(shape) not in (1, 2) or shape[-1] == 0:
            raise context.invalid(
                f"queries has shape {shape}", "pass [q, dim] or [dim]"
            )
        columns, keys, scores, number = self._open().topk(
            self._call(version, deadline),
            table,
            rows_of(queries, "queries", shape, context),
            shape[-1],
            _count(k, "k"),
            bool(_choice(metric, "metric", {"dot": 0, "cosine": 1})),
            None if allow is None else _keys(allow, context),
            exclusions_of(exclude, math.prod(shape[:-1]), context, _keys),
            bool(approximate),
            _count(effort, "effort", least=0),
        )
        shape = (*shape[:-1], columns)
        found = ServedTopK(
            np.frombuffer(keys, np.uint64).reshape(shape),
            np.frombuffer(scores, np.float32).reshape(shape),
        )
        found.version = number
        return found

    def status(self, *, deadline: float | None = None) -> list[dict[str, Any]]:
        """Returns each replica's `address` and its DescribeReplicaReply.

        `problem` is empty if the replica answered and is healthy.
        """
        return self._open().status(self._call(None, deadline))

    @property
    def closed(self) -> bool:
        return self._core is None

    def close(self) -> None:
        """Refuses further calls. Those in progress finish."""
        self._core = None

    def __enter__(self) -> Replicas:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<paramo.Replicas {self.address}>"

    def _open(self) -> _core.Replicas:
        if (core := self._core) is None:
            raise FailedPrecondition(
                "this client is closed", hint="create another Replicas"
            )
        _note_connection()
        return core

    def _look_up(
        self, keys: Mapping[str, Keys], version: Target, deadline: float | None
    ) -> tuple[int, list[Rows], list[bytearray]]:
        """Takes checked keys, and returns the version, rows and masks."""
        call = self._call(version, deadline)
        number, parts = self._open().lookup(call, dict(keys))
        rows: list[Rows] = [
            np.ndarray((len(mask), dim), np.float32, values)
            for dim, values, mask in parts
        ]
        return number, rows, [mask for _, _, mask in parts]

    async def _await(
        self,
        call: Callable[..., _T],
        deadline: float | None,
        *args: Any,
        **options: Any,
    ) -> _T:
        end = self._end(deadline)
        return await self._threads.run(
            lambda: call(*args, deadline=_left(end), **options), end
        )

    def _call(
        self, version: Target, deadline: float | None
    ) -> tuple[int, int, int]:
        snapshot_id = 0
        if isinstance(version, ServedVersion):
            snapshot_id, version = version.snapshot_id, version.version
        elif isinstance(version, Version):
            version = version.number
        number = 0 if version is None else _count(version, "version", 1, 2**64)
        if deadline is None:
            return number, self._deadline_ms, snapshot_id
        return number, _milliseconds(deadline, "deadline"), snapshot_id

    def _end(self, deadline: float | None) -> float:
        return time.monotonic() + self._call(None, deadline)[1] / 1000


def _left(end: float) -> float:
    return max(end - time.monotonic(), 0.001)


def _keys(keys: Any, context: Context) -> Keys:
    if not isinstance(keys, (list, tuple)):
        keys = array_of(keys, "keys", context)
        if keys.dtype == np.int64:
            keys = keys.view(np.uint64)
    return keys_of(keys, context)


def _names(names: Iterable[str]) -> list[str]:
    listed = list(names)
    if isinstance(names, str) or not all(isinstance(x, str) for x in listed):
        raise InvalidArgument(
            "expected a collection of names", hint='pass ["name", ...]'
        )
    return listed
