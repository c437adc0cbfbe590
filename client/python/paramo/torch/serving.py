"""Opens a trained model for prediction, without writing to the cluster."""

from __future__ import annotations

import threading
import warnings
from collections.abc import Callable, Iterable, Mapping
from typing import Any

import torch
from torch import Tensor, nn

from paramo.cluster import Cluster, connect
from paramo.dense import Dense
from paramo.errors import NotFound, ParamoError
from paramo.local import LocalCluster
from paramo.model_state import assign
from paramo.snapshot import Location, SnapshotStore
from paramo.torch import meta, selection
from paramo.torch.embedding import to_table
from paramo.torch.layout import Layout
from paramo.torch.messages import invalid, warn
from paramo.torch.registry import default_cluster
from paramo.torch.replica import DenseTensors, decode
from paramo.torch.run_store import ReplicaStore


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
        """Pulls the dense parameters. After an error they are unchanged."""
        values = self._read()
        with self.lock:
            for name, tensor in values.items():
                assign(self._find(name).data,
                       tensor.view_as(self._find(name)))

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
    With dense="allreduce", parameters and buffers are those of the trainers'
    last checkpoint.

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
    layout = _find_layout(cluster, name)
    plain = selection.plain_names(model)
    modules = {plain[path]: x for path, x in selection.embeddings(model)}
    named = {path: p for p, path in selection.parameter_names(model).items()}
    expected = {*layout.tensors,
                *(f"{path}.weight".lstrip(".") for path in layout.tables)}
    if named.keys() != expected or layout.tables.keys() - modules.keys():
        raise invalid(
            f"the model differs from the cluster's {name!r} in "
            + ", ".join(sorted(named.keys() ^ expected) or layout.tables),
            "build the model with torch.nn modules, as the trainer does")
    tables = {path: cluster.table(x) for path, x in layout.tables.items()}
    tensors = {path: cluster._core.open_tensor(stored)
               for path, stored in layout.tensors.items() if stored}
    for path, table in tables.items():
        shape = modules[path].weight.shape
        _check_shape(path, shape, (layout.sizes.get(path, shape[0]), table.dim))
    for path, tensor in tensors.items():
        _check_shape(path, named[path].shape or (1,), tensor.info["shape"])
    stored = Dense(cluster, name, tensors)

    def read() -> Mapping[str, Tensor]:
        if layout.replicated:
            return _read_replica(cluster, name, model)
        values = stored.pull() if tensors else {}
        return {path: torch.from_numpy(x) for path, x in values.items()}

    local = [path for path, tensor in layout.tensors.items() if not tensor]
    local += [path for path, _ in model.named_buffers()
              if path.endswith("running_mean")]
    if layout.replicated:
        read()  # checks the shapes before the model changes
    elif local:
        warn(f"the cluster does not hold {', '.join(local)}; load frozen "
             "parameters and running statistics from a checkpoint")
    meta.materialize(model, {modules[path].weight for path in tables},
                     initialize=False)
    attached = Attached(cluster, name, read, DenseTensors(model).__getitem__,
                        refresh_every)
    for path, table in tables.items():
        to_table(modules[path], cluster=cluster, name=table.name
                 ).read_from(table)
    model.eval().requires_grad_(False)
    return attached


def _read_replica(cluster: Cluster, name: str,
                  model: nn.Module) -> Mapping[str, Tensor]:
    """Returns the parameters and buffers of a hybrid run's last checkpoint."""
    saved = ReplicaStore(cluster, name).load(count=1)
    if saved is None:
        raise _no_model(name, "the cluster", [])
    values: dict[str, Tensor] = decode(saved[0][0])
    own = DenseTensors(model)
    if missing := values.keys() - own.keys():
        raise invalid(f"the model lacks {', '.join(sorted(missing))}",
                      "build the model as the trainer does")
    for path, tensor in values.items():
        _check_shape(path, own[path].shape, tensor.shape)
    return values


def _restore_locally(name: str, snapshot: str, url: Location) -> Cluster:
    stored = SnapshotStore(url).describe(snapshot).tables
    if Layout.table_for(name) not in stored:
        raise _no_model(name, f"snapshot {snapshot!r}", stored)
    cluster = connect(LocalCluster())
    try:
        cluster.restore(snapshot, url, jobs=False,
                        tables=Layout.table_for(name))
        layout = _find_layout(cluster, name)
        cluster.restore(snapshot, url, jobs=False, tables=[
            *layout.tables.values(), *filter(None, layout.tensors.values()),
            *[ReplicaStore.table_for(name)] * layout.replicated])
    except BaseException:
        cluster.close()
        raise
    return cluster


def _find_layout(cluster: Cluster, name: str) -> Layout:
    if layout := Layout.read(cluster, name):
        return layout
    raise _no_model(name, "the cluster", [x["name"] for x in cluster.tables()])


def _no_model(name: str, place: str, tables: Iterable[str]) -> NotFound:
    names = [x.removesuffix(".layout") for x in tables if x.endswith(".layout")]
    return NotFound(
        f"there is no model {name!r}; {place} has "
        + (", ".join(map(repr, names)) or "none"), action="attach a model",
        hint="start its trainer first; one that release 0.2.0 trained needs "
        "one start of the trainer with a later release")


def _check_shape(path: str, shape: Any, stored: Any) -> None:
    if list(shape) != list(stored):
        raise invalid(f"{path} has shape {list(shape)}, but the cluster has "
                      f"{list(stored)}", "build the model as the trainer does")
