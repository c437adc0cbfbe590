"""Reads the model that a cluster is training, or a snapshot of it."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

import numpy as np

from paramo.arrays import Keys, Rows
from paramo.cluster import Cluster, connect
from paramo.errors import NotFound, Unavailable
from paramo.internal import Link
from paramo.local import LocalCluster
from paramo.snapshot import Location, SnapshotStore
from paramo.table import Table
from paramo.torch.data.receipts import table_of
from paramo.torch.messages import warn
from paramo.torch.model.manifest import Manifest
from paramo.torch.model.store import ModelStore, unconverted_tables
from paramo.torch.names import table_name
from paramo.torch.serving.erasures import follow_erasures
from paramo.torch.serving.killed import refuse_killed
from paramo.torch.serving.source import Found, T, View
from paramo.torch.table.marks import Marks

_READ_ATTEMPTS = 5  # each further one needs another rename or restore
# Update counts that stay the same for this long belong to no step in progress.
_QUIET_SECONDS = 1.0
_PATIENCE_SECONDS = 3.0
_COUNT = 1  # the column of a row's counters that counts its updates


class LiveSource:
    """Follows whichever model has the name."""

    def __init__(self, cluster: Cluster, name: str, is_fixed: bool) -> None:
        self.cluster = cluster
        self._name = name
        self.is_fixed = is_fixed
        self._steps = StepReader(cluster)
        self._is_first_read = True

    @property
    def closed(self) -> bool:
        return self.cluster.closed

    def read(self, load: Callable[[View], T]) -> T:
        store = ModelStore(self.cluster, self._name)
        for _ in range(_READ_ATTEMPTS):
            before = store.identity()
            try:
                view = LiveView(self.cluster, self._name, self._steps)
                self._refuse_incomplete_tables(view.manifest)
                result = load(view)
            except NotFound:
                if before == store.identity():
                    raise
                continue
            if before == store.identity():
                return result
        raise Unavailable(f"model {self._name!r} keeps being replaced")

    def _refuse_incomplete_tables(self, manifest: Manifest) -> None:
        if self._is_first_read:
            marks = Marks(self.cluster)
            self._is_first_read = False
            for entry in manifest.entries.values():
                marks.check(entry.table or "", "attach a model")

    def has_withdrawn(self, number: int, wanted: int) -> bool:
        return False

    def close(self) -> None:
        """The model keeps using the connection."""


class LiveView:
    """Keeps the tables that it has opened, even if others take their names."""

    number: int | None = None
    snapshot_id: int | None = None

    def __init__(self, cluster: Cluster, name: str, steps: StepReader) -> None:
        self._cluster = cluster
        self._steps = steps
        self.manifest = _find_manifest(cluster, name)
        self._store = ModelStore(cluster, self.manifest.name)
        self.records = self._store.versions()
        self._tables: dict[str, Table] = {}

    def table(self, name: str) -> Table:
        if name not in self._tables:
            self._tables[name] = self._cluster.table(name)
        return self._tables[name]

    def replica(self) -> bytes | None:
        saved = self._store.replica(count=1)
        return saved[0][0] if saved else None

    def tensors(self, tables: Sequence[str]) -> dict[str, Rows]:
        return self._steps.read(tables)

    def values(self, names: Sequence[str]) -> dict[str, bytes]:
        return self._store.values(names)

    def look_up(
        self, keys: Mapping[str, Keys], masks: bool, deadline: float | None
    ) -> dict[str, Found]:
        parts: dict[str, Any] = {
            name: self._tables[name]._pull_part(x, None)[0]
            + ((_counters(len(x)),) if masks else ())
            for name, x in keys.items()
        }
        Link(self._cluster).pull(list(parts.values()), deadline)
        return {
            name: (
                x[2],
                _counts(x) >= self._tables[name]._limits().admit_after
                if masks
                else None,
            )
            for name, x in parts.items()
        }


class StepReader:
    """Pulls dense tensors until no step is in progress on their shards.

    A step adds one to the update count of every block that it trains, so equal
    counts show one step. A step in progress shows as counts that differ within
    a tensor, or by one between tensors. Layers that were frozen or unused for a
    while have any counts, so other reads must be repeated without a change.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._accepted: Any = None  # the counts of the last result

    def read(self, tables: Sequence[str]) -> dict[str, Rows]:
        parts = [self._part(name) for name in tables]
        earlier: Any = None
        start = since = time.monotonic()
        while True:
            Link(self._cluster).pull(parts)
            counts = np.concatenate([_counts(part) for part in parts])
            now = time.monotonic()
            if not np.array_equal(counts, earlier):
                earlier = counts
                since = now
            gaps = np.diff(np.unique(counts))
            looks_torn = 1 in gaps or any(np.ptp(_counts(x)) for x in parts)
            if (
                len(gaps) == 0
                or np.array_equal(counts, self._accepted)
                or now - since > (_QUIET_SECONDS if looks_torn else 0)
            ):
                self._accepted = counts
                break
            if now - start > _PATIENCE_SECONDS:
                warn(
                    "the dense layers changed during every read, so they may "
                    "be from adjacent steps; attach a published version"
                )
                break
            if looks_torn:
                time.sleep((now - start) / 20)
        return {name: x[2] for name, x in zip(tables, parts, strict=True)}

    def _part(self, name: str) -> tuple[Any, ...]:
        tensor = Link(self._cluster).native.open_tensor(name)
        info = tensor.info
        values = np.empty(info["shape"], np.float32)
        blocks = math.ceil(values.size / info["dim"])
        return tensor, None, values, _counters(blocks)


def restore_locally(name: str, snapshot: str, url: Location) -> Cluster:
    """Returns a private cluster with the snapshot's model of that name.

    Its rows neither expire nor yield to a row limit, but obey erasures.
    """
    info = SnapshotStore(url).describe(snapshot)
    stored = info.tables.keys()
    unconverted = stored & unconverted_tables(name)
    own = unconverted | (stored & {table_name(f"{name}.model")})
    if not own:
        raise _no_model(
            name,
            f"snapshot {snapshot!r}",
            [
                x.rpartition(".")[0]
                for x in stored
                if x.endswith((".model", ".layout"))
            ],
        )
    cluster = connect(LocalCluster())
    restored: dict[str, str] = {}

    def restore(tables: Iterable[str]) -> None:
        names = {x: x for x in tables}
        Link(cluster).restore_fixed(snapshot, url, names)
        restored.update(names)

    try:
        if unconverted:  # the conversion takes the shapes from the tables
            plan = cluster.plan_restore(snapshot, url, jobs=False, models=name)
            restore(step.name for step in plan.steps)
        else:
            restore(own)
            others = {x for x in stored - own if x.endswith(".model")}
            if others and ModelStore(cluster, name).manifest() is None:
                # The name is that of a model's second optimizer.
                restore(others)
            manifest = _find_manifest(cluster, name)
            if manifest.dense == "external" and table_of(name) in stored:
                restore([table_of(name)])
            refuse_killed(cluster, name, info.jobs)
            entries = manifest.used().values()
            if tables := [entry.table for entry in entries if entry.table]:
                restore(tables)
        follow_erasures(cluster, snapshot, url, restored)
    except BaseException:
        cluster.close()
        raise
    return cluster


def _counters(rows: int) -> dict[str, Any]:
    """Makes a part of a pull fetch the counters, but not the moments."""
    return {
        "slots": np.empty(0, np.float32),
        "counters": np.empty((rows, 3), np.uint32),
    }


def _counts(part: tuple[Any, ...]) -> Any:
    return part[3]["counters"][:, _COUNT]


def _find_manifest(cluster: Cluster, name: str) -> Manifest:
    if manifest := ModelStore(cluster, name).manifest():
        return manifest
    names = [model["name"] for model in cluster.models.list()]
    raise _no_model(name, "the cluster", names)


def _no_model(name: str, place: str, names: Iterable[str]) -> NotFound:
    return NotFound(
        f"there is no model {name!r}; {place} has "
        + (", ".join(map(repr, names)) or "none"),
        action="attach a model",
        hint="start its trainer first; one that release 0.2.0 trained needs "
        "one start of the trainer with a later release",
    )
