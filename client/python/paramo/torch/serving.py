"""Opens a trained model for prediction, without writing to the cluster."""

from __future__ import annotations

import threading
import warnings
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any

import torch
from torch import Tensor, nn

from paramo.cluster import Cluster, connect
from paramo.dense import Dense
from paramo.errors import NotFound, ParamoError
from paramo.local import LocalCluster
from paramo.snapshot import Location, SnapshotStore
from paramo.torch.legacy import stored_run
from paramo.torch.messages import invalid, warn
from paramo.torch.model import values
from paramo.torch.model.manifest import Entry, Manifest
from paramo.torch.model.parts import Parts, module_of, shape_of
from paramo.torch.model.store import ModelStore
from paramo.torch.names import table_name
from paramo.torch.registry import default_cluster, registry
from paramo.torch.table import meta, selection
from paramo.torch.table.embedding import to_table


class Attached:
    """Keeps a model's dense parameters up to date; made by `attach`.

    Attributes:
        lock: held while parameters are replaced. Hold it around a forward pass
            that must not mix two versions.
    """

    def __init__(self, cluster: Cluster, name: str,
                 read: Callable[[], Mapping[str, Tensor]],
                 find: Callable[[str], Tensor], every: float | None) -> None:
        self._cluster, self._name = cluster, name
        self._read, self._find = read, find
        self.lock = threading.Lock()
        self._closed = threading.Event()
        self._timer = threading.Thread(target=self._run, args=(every,),
                                       name="paramo-refresh", daemon=True)
        self.refresh()
        if every is not None:
            self._timer.start()

    def refresh(self) -> None:
        """Pulls dense parameters and buffers; an error changes none."""
        found = self._read()
        with self.lock:
            for name, tensor in found.items():
                values.put(name, self._find(name).data, tensor)

    def close(self) -> None:
        """Stops the timer. The model stays usable."""
        self._closed.set()
        if self._timer.is_alive():
            self._timer.join()

    def __enter__(self) -> Attached:
        return self

    def __exit__(self, *error: Any) -> None:
        self.close()

    def _run(self, every: float) -> None:
        while not self._closed.wait(every):
            try:
                self.refresh()
            except ParamoError as error:
                if self._cluster.closed:
                    return
                warnings.warn(
                    f"refreshing {self._name!r} failed: {error}",
                    RuntimeWarning, stacklevel=1)


def attach(model: nn.Module, name: str = "dense",
           cluster: Cluster | None = None, *,
           refresh_every: float | None = None,
           snapshot: tuple[str, Location] | None = None) -> Attached:
    """Makes `model` predict with the weights that `distribute` trains.

    It needs only the reader role. The model's tables read the current rows at
    every lookup, and its dense parameters are those of the last `refresh`. The
    model is put in evaluation mode and frozen. It may be on the meta device.
    Buffers and frozen parameters are those of the trainers' last save, as are
    all dense parameters with dense="allreduce".

    Args:
        name: as given to `distribute`.
        cluster: by default, a connection to $PARAMO_ADDRESS.
        refresh_every: seconds between refreshes by a background thread.
        snapshot: the name and the URL of a snapshot to read instead of a
            cluster. A private local server then holds the model's tables,
            under $TMPDIR, until the model is deleted.

    Raises:
        NotFound: the cluster has no such model, or lacks a part of it.
        InvalidArgument: the model has other names or shapes. It is unchanged.
    """
    if refresh_every is not None and not refresh_every > 0:
        raise invalid(f"refresh_every is {refresh_every!r}", "pass seconds")
    if snapshot is not None:
        if cluster is not None or not (isinstance(snapshot, (tuple, list))
                                       and len(snapshot) == 2):
            raise invalid("snapshot= needs a name and a URL, and no cluster",
                          'pass snapshot=("NAME", "s3://bucket/path")')
        cluster = _restore_locally(name, *snapshot)
    cluster = cluster or default_cluster()
    registry(cluster).save_training()
    manifest = _find_manifest(cluster, name)
    plain, parts = selection.plain_names(model), Parts(model)
    modules = {f"{plain[path]}.weight".lstrip("."): x
               for path, x in selection.embeddings(model)}
    entries = {key: entry for key, entry in manifest.used().items()
               if not key.startswith("@")}
    tables = {key: entry for key, entry in entries.items()
              if entry.placement == "table" and not entry.feature}
    _check_names(name, entries, parts, tables.keys() - modules.keys())
    opened = {key: cluster.table(x.table or "") for key, x in tables.items()}
    for key, table in opened.items():
        shape = modules[key].weight.shape
        _check_shape(module_of(key), shape,
                     (tables[key].shape[0] or shape[0], table.dim))
    reader = _Reader(ModelStore(cluster, manifest.name), parts, tables.keys())
    if local := reader.check():
        warn(f"the cluster does not hold {', '.join(local)}; load frozen "
             "parameters and running statistics from a checkpoint")
    meta.materialize(model, {modules[key].weight for key in tables},
                     initialize=False)
    attached = Attached(cluster, name, reader.read, parts.tensors.__getitem__,
                        refresh_every)
    for key, table in opened.items():
        rows = to_table(modules[key], cluster=cluster, name=table.name)
        rows.read_from(table)
    for key, rows in parts.tables.items():
        entry = entries.get(key)
        if (entry and entry.table and entry.declared == rows.declared
                and rows.cluster is cluster):
            rows.use_seed(cluster.table(entry.table)._core.info["seed"])
            rows.redirect(entry.table)
    model.eval().requires_grad_(False)
    return attached


class _Reader:
    """Reads a model's dense values. It follows a changed manifest."""

    def __init__(self, store: ModelStore, parts: Parts,
                 tables: Collection[str]) -> None:
        self._store, self._parts = store, parts
        self._names = [name for name, _ in parts.dense() if name not in tables]
        self._versions: dict[str, int] = {}  # of the values that were returned

    def check(self) -> list[str]:
        """Checks the shapes, and lists the values that the cluster lacks."""
        found, self._versions = self.read(), {}
        return [name for name in self._names if name not in found and (
            self._parts.tensors[name] in self._parts.names
            or name.endswith("running_mean"))]

    def read(self) -> Mapping[str, Tensor]:
        """Omits the stored values that have not changed since the last call."""
        store, parts = self._store, self._parts
        manifest = _find_manifest(store.cluster, store.name)
        versions = store.versions()
        saved = store.replica(count=1) if manifest.dense != "servers" else None
        if saved:
            found: dict[str, Tensor] = values.decode(saved[0][0])
            if missing := found.keys() - parts.tensors.keys():
                raise invalid(f"the model lacks {', '.join(sorted(missing))}",
                              "build the model as the trainer does")
        elif manifest.dense != "servers" and not versions:
            raise NotFound(
                f"model {store.name!r} has no saved dense layers",
                action="attach a model",
                hint="pass checkpoint_steps= to its trainers")
        else:
            found = self._pull(manifest.entries)
            changed = [name for name in self._names if name not in found
                       and versions.get(name) != self._versions.get(name)]
            found |= values.read(store, {}, changed)
        for name, tensor in found.items():
            own = parts.tensors[name]
            if (saved or own in parts.names) and shape_of(own) != [None]:
                _check_shape(name, own.shape or (1,), tensor.shape or (1,))
        self._versions = versions
        return found

    def _pull(self, entries: Mapping[str, Entry]) -> dict[str, Tensor]:
        cluster = self._store.cluster
        tensors = {
            name: cluster._core.open_tensor(entry.table)
            for name in self._names if (entry := entries.get(name))
            and entry.table and entry.placement == "servers"}
        dense = Dense(cluster, self._store.name, tensors)
        pulled = dense.pull() if tensors else {}
        return {name: torch.from_numpy(x) for name, x in pulled.items()}


def _restore_locally(name: str, snapshot: str, url: Location) -> Cluster:
    stored = SnapshotStore(url).describe(snapshot).tables.keys()
    own = stored & {table_name(f"{name}.model"), *stored_run.tables(name)}
    if not own:
        raise _no_model(name, f"snapshot {snapshot!r}", [
            x.rpartition(".")[0] for x in stored
            if x.endswith((".model", ".layout"))])
    cluster = connect(LocalCluster())
    try:
        cluster.restore(snapshot, url, jobs=False, tables=own)
        others = {x for x in stored - own if x.endswith(".model")}
        if others and ModelStore(cluster, name).manifest() is None:
            # The name is that of a model's second optimizer.
            cluster.restore(snapshot, url, jobs=False, tables=others)
        entries = _find_manifest(cluster, name).used().values()
        if tables := [entry.table for entry in entries if entry.table]:
            cluster.restore(snapshot, url, jobs=False, tables=tables)
    except BaseException:
        cluster.close()
        raise
    return cluster


def _find_manifest(cluster: Cluster, name: str) -> Manifest:
    if manifest := ModelStore(cluster, name).manifest():
        return manifest
    names = [model["name"] for model in cluster.models.list()]
    raise _no_model(name, "the cluster", names)


def _no_model(name: str, place: str, names: Iterable[str]) -> NotFound:
    return NotFound(
        f"there is no model {name!r}; {place} has "
        + (", ".join(map(repr, names)) or "none"), action="attach a model",
        hint="start its trainer first; one that release 0.2.0 trained needs "
        "one start of the trainer with a later release")


def _check_names(name: str, entries: Mapping[str, Entry], parts: Parts,
                 unconvertible: Collection[str]) -> None:
    stored = {key for key, entry in entries.items()
              if entry.kind == "parameter" and not entry.feature}
    own = {*parts.names.values(), *parts.tables.keys() - parts.features}
    if stored and (differing := own ^ stored or unconvertible):
        raise invalid(
            f"the model differs from the cluster's {name!r} in "
            + ", ".join(sorted(differing)),
            "build the model with torch.nn modules, as the trainer does")


def _check_shape(path: str, shape: Any, stored: Any) -> None:
    if list(shape) != list(stored):
        raise invalid(f"{path} has shape {list(shape)}, but the cluster has "
                      f"{list(stored)}", "build the model as the trainer does")
