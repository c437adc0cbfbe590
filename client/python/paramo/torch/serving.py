"""Opens a trained model for prediction, without writing to the cluster."""

from __future__ import annotations

import threading
import warnings
from typing import Any

from torch import nn

from paramo.cluster import Cluster, connect
from paramo.errors import ParamoError
from paramo.local import LocalCluster
from paramo.snapshot import Location, SnapshotStore
from paramo.torch.legacy import stored_run
from paramo.torch.messages import invalid, warn
from paramo.torch.model.reader import ModelReader, find_manifest, no_model
from paramo.torch.model.store import ModelStore
from paramo.torch.names import table_name
from paramo.torch.registry import default_cluster, registry
from paramo.torch.table import meta
from paramo.torch.table.embedding import to_table


class Attached:
    """Keeps a model's dense parameters up to date; made by `attach`.

    Attributes:
        lock: held while parameters are replaced. Hold it around a forward pass
            that must not mix two versions.
    """

    def __init__(self, reader: ModelReader, every: float | None) -> None:
        self._reader = reader
        self.lock = threading.Lock()
        self._closed = threading.Event()
        self._timer = threading.Thread(target=self._run, args=(every,),
                                       name="paramo-refresh", daemon=True)
        if every is not None:
            self._timer.start()

    def refresh(self) -> None:
        """Pulls dense parameters and buffers; an error changes nothing.

        If the name now has other tables, after a restore, a rename or an
        adaptation, lookups switch to those at the same time.
        """
        version = self._reader.read()
        with self.lock:
            self._reader.apply(version)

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
                if self._reader.cluster.closed:
                    return
                warnings.warn(
                    f"refreshing {self._reader.name!r} failed: {error}",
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
    reader = ModelReader(cluster, name, model)
    version = reader.read()
    if local := reader.lacking(version):
        warn(f"the cluster does not hold {', '.join(local)}; load frozen "
             "parameters and running statistics from a checkpoint")
    modules = {key: reader.embeddings[key] for key in reader.converted}
    meta.materialize(model, {x.weight for x in modules.values()},
                     initialize=False)
    for key, module in modules.items():
        reader.parts.tables[key] = to_table(module, cluster=cluster,
                                            name=version.tables[key].name)
    reader.apply(version)
    model.eval().requires_grad_(False)
    return Attached(reader, refresh_every)


def _restore_locally(name: str, snapshot: str, url: Location) -> Cluster:
    stored = SnapshotStore(url).describe(snapshot).tables.keys()
    own = stored & {table_name(f"{name}.model"), *stored_run.tables(name)}
    if not own:
        raise no_model(name, f"snapshot {snapshot!r}", [
            x.rpartition(".")[0] for x in stored
            if x.endswith((".model", ".layout"))])
    cluster = connect(LocalCluster())
    try:
        cluster.restore(snapshot, url, jobs=False, tables=own)
        others = {x for x in stored - own if x.endswith(".model")}
        if others and ModelStore(cluster, name).manifest() is None:
            # The name is that of a model's second optimizer.
            cluster.restore(snapshot, url, jobs=False, tables=others)
        entries = find_manifest(cluster, name).used().values()
        if tables := [entry.table for entry in entries if entry.table]:
            cluster.restore(snapshot, url, jobs=False, tables=tables)
    except BaseException:
        cluster.close()
        raise
    return cluster
