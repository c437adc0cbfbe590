"""Reads published versions from serving replicas."""

from __future__ import annotations

import contextlib
import weakref
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NoReturn

import numpy as np

import paramo
from paramo.arrays import Keys, Rows
from paramo.default_cluster import lazy_cluster
from paramo.errors import DeadlineExceeded, Unavailable
from paramo.snapshot import Location
from paramo.table import RowLimits, TopK
from paramo.torch.model.manifest import Manifest
from paramo.torch.model.store import REPLICA, VALUE
from paramo.torch.serving.source import Found, T, View, refusal
from paramo.versions import Reference, Version

_RENEW_SECONDS = 1.0
_NOT_YET = DeadlineExceeded, Unavailable


class PublishedSource:
    """Follows a number, an alias in `store`, or else the replicas' own alias.

    Without `replicas`, it starts a private replica of `store`.
    """

    is_fixed = True

    def __init__(
        self,
        name: str,
        version: Reference | None,
        store: Location | None,
        replicas: Any,
    ) -> None:
        self.cluster: paramo.Cluster = lazy_cluster()
        self._versions = None if store is None else paramo.Versions(name, store)
        if isinstance(version, Version):
            if self._versions:
                self._versions.get(version)  # refuses that of another model
            version = version.number
        self._name = name
        self._version = version
        self._in_use: paramo.ServedVersion | None = None
        self._slow: int | None = None  # was still loading at a deadline
        private = contextlib.ExitStack()
        self._stop = weakref.finalize(self, private.close)
        if isinstance(replicas, paramo.Replicas):
            self._replicas = replicas
        elif replicas is not None:
            self._replicas = paramo.Replicas(replicas, model=name)
        else:
            local = private.enter_context(self._private_replica())
            self._replicas = private.enter_context(paramo.Replicas(local))

    @property
    def closed(self) -> bool:
        return self._replicas.closed

    def read(self, load: Callable[[View], T]) -> T:
        try:
            served = self._describe()
            result = load(VersionView(self._replicas, served))
        except paramo.ParamoError:
            self._renew()
            raise
        self._in_use = served
        return result

    def has_withdrawn(self, number: int, wanted: int) -> bool:
        if wanted >= number or self._version is not None:
            return wanted < number
        # One serving process may merely lag behind a promotion.
        states = self._replicas.status(deadline=_RENEW_SECONDS)
        return all(x["version"] < number for x in states)

    def close(self) -> None:
        self._stop()

    def _describe(self) -> paramo.ServedVersion:
        served = self._await_version(self._number())
        if served.model != self._name:
            raise refusal(
                f"the replicas serve {served.model!r}, not {self._name!r}",
                "pass the addresses of this model's replicas",
            )
        return served

    def _await_version(self, number: int | None) -> paramo.ServedVersion:
        """Falls back to a version that has been loading for longer.

        A publisher that is faster than loading would otherwise move the alias
        on before every attempt succeeds.
        """
        slow = self._slow
        self._slow = None
        try:
            return self._replicas.describe(version=number)
        except _NOT_YET:
            self._slow = number
            if not (slow and number and slow < number):
                raise
        try:
            return self._replicas.describe(version=slow)
        except _NOT_YET:
            self._slow = slow
            raise

    def _renew(self) -> None:
        """Keeps the module's version loaded; the store may have lost it."""
        if self._in_use:
            with contextlib.suppress(paramo.ParamoError):
                self._replicas.describe(
                    version=self._in_use, deadline=_RENEW_SECONDS
                )

    def _number(self) -> int | None:
        if not isinstance(self._version, str):
            return self._version
        assert self._versions is not None
        return self._versions.get(self._version).number

    def _private_replica(self) -> paramo.LocalReplicas:
        assert self._versions is not None and self._version is not None
        self._versions.get(self._version)  # a replica would wait for it
        store = self._versions.store
        if isinstance(self._version, str):
            return paramo.LocalReplicas(self._name, store, alias=self._version)
        return paramo.LocalReplicas(self._name, store, version=self._version)


class VersionView:
    """Names its version in every request."""

    def __init__(self, replicas: paramo.Replicas, served: Any) -> None:
        self.replicas = replicas
        self.served = served
        self._options = {
            entry.get("table"): entry.get("options")
            for entry in served.manifest["entries"].values()
        }
        self.number: int | None = served.version
        self.snapshot_id: int | None = served.snapshot_id
        self.manifest = Manifest.parse(served.manifest)
        self.records: dict[str, int] = {
            name.removeprefix(VALUE): info.version
            for name, info in served.records.items()
            if name.startswith(VALUE)
        }

    def table(self, name: str) -> VersionTable:
        return VersionTable(self, name, self._options[name])

    def replica(self) -> bytes | None:
        name = REPLICA[0]
        return self.replicas.records([name], version=self.served).get(name)

    def tensors(self, tables: Sequence[str]) -> dict[str, Rows]:
        return self.replicas.tensors(tables, version=self.served)

    def values(self, names: Sequence[str]) -> dict[str, bytes]:
        found = self.replicas.records(
            [VALUE + name for name in names], version=self.served
        )
        return {name.removeprefix(VALUE): x for name, x in found.items()}

    def look_up(
        self, keys: Mapping[str, Keys], masks: bool, deadline: float | None
    ) -> dict[str, Found]:
        _, rows, found = self.replicas._look_up(keys, self.served, deadline)
        return {
            name: (x, np.frombuffer(mask, np.bool_) if masks else None)
            for name, x, mask in zip(keys, rows, found, strict=True)
        }


class VersionTable:
    """The part of `Table` that a module's `weight` and `topk` use."""

    def __init__(self, view: VersionView, name: str, options: Any) -> None:
        self._view = view
        self.name = name
        self.dim = options["dim"]
        self._options = options

    def _limits(self) -> RowLimits:
        return RowLimits.of(self._options)

    def pull(self, keys: Keys, codec: str = "f32") -> Rows:
        view = self._view
        name = self.name
        return view.replicas.lookup({name: keys}, version=view.served).rows[
            name
        ]

    def topk(self, queries: Rows, k: int, metric: str, **options: Any) -> TopK:
        return self._view.replicas.topk(
            self.name, queries, k, metric, version=self._view.served, **options
        )

    def scan(self) -> NoReturn:
        raise refusal(
            f"serving replicas cannot list the rows of {self.name}",
            "to save the model, attach it with snapshot=(version.snapshot, "
            "version.snapshot_url); or look the rows up by id",
        )

    _scan_keys = scan
