"""Reads a model into a module that only predicts."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn

from paramo.cluster import Cluster
from paramo.dense import Dense
from paramo.errors import NotFound, Unavailable
from paramo.table import Table
from paramo.torch.messages import invalid
from paramo.torch.model import values
from paramo.torch.model.manifest import Entry, Manifest
from paramo.torch.model.parts import Parts, module_of, shape_of
from paramo.torch.model.store import ModelStore
from paramo.torch.table import selection

_READ_ATTEMPTS = 5  # each further one needs another rename or restore
_HINT = "build the model as the trainer does"


class Version(NamedTuple):
    """`values` omits the stored ones that the module already has."""

    values: dict[str, Tensor]
    tables: dict[str, Table]
    records: dict[str, int]  # the version of each stored value


class ModelReader:
    """Follows whichever model has the name.

    Attributes:
        converted: the names of the weights that become tables.

    Raises:
        NotFound: there is no such model.
        InvalidArgument: the module has other parameters.
    """

    def __init__(self, cluster: Cluster, name: str, module: nn.Module) -> None:
        self.cluster, self.name, self.parts = cluster, name, Parts(module)
        plain = selection.plain_names(module)
        self.embeddings = {
            f"{plain[path]}.weight".lstrip("."): x
            for path, x in selection.embeddings(module)
        }
        entries = _own_entries(find_manifest(cluster, name))
        self.converted = {
            key
            for key, entry in entries.items()
            if entry.placement == "table" and not entry.feature
        }
        self._parameters = {
            *self.parts.names.values(),
            *self.parts.tables.keys() - self.parts.features,
        }
        self._dense = [
            key for key, _ in self.parts.dense() if key not in self.converted
        ]
        self._records: dict[str, int] = {}  # of the last `apply`

    def read(self) -> Version:
        """Returns parts of one model, even if another one takes the name."""
        store = ModelStore(self.cluster, self.name)
        for _ in range(_READ_ATTEMPTS):
            before = store.identity()
            try:
                version = self._read()
            except NotFound:
                if before == store.identity():
                    raise
                continue
            if before == store.identity():
                return version
        raise Unavailable(f"model {self.name!r} keeps being replaced")

    def apply(self, version: Version) -> None:
        for name, tensor in version.values.items():
            values.put(name, self.parts.tensors[name].data, tensor)
        self._records = version.records
        for name, table in version.tables.items():
            rows = self.parts.tables[name]
            if rows.table and rows.table._core.info == table._core.info:
                continue
            if name in self.converted:
                rows.read_from(table)
            else:
                rows.use_seed(table._core.info["seed"])
                rows.redirect(table.name)

    def lacking(self, version: Version) -> list[str]:
        """Lists the parameters and statistics that the first version lacks."""
        return [
            name
            for name in self._dense
            if name not in version.values
            and (name in self._parameters or name.endswith("running_mean"))
        ]

    def _read(self) -> Version:
        manifest = find_manifest(self.cluster, self.name)
        store = ModelStore(self.cluster, manifest.name)
        entries, records = _own_entries(manifest), store.versions()
        self._check_names(entries)
        tables = self._open_tables(entries)
        saved = store.replica(count=1) if manifest.dense != "servers" else None
        if saved:
            found: dict[str, Tensor] = values.decode(saved[0][0])
            if missing := found.keys() - self.parts.tensors.keys():
                raise invalid(
                    f"the model lacks {', '.join(sorted(missing))}", _HINT
                )
        elif manifest.dense != "servers" and not records:
            raise NotFound(
                f"model {store.name!r} has no saved dense layers",
                action="attach a model",
                hint="pass checkpoint_steps= to its trainers",
            )
        else:
            found = self._pull(entries)
            records = {k: x for k, x in records.items() if k not in found}
            changed = [
                name
                for name in self._dense
                if records.get(name) not in (None, self._records.get(name))
            ]
            found |= values.read(store, {}, changed)
        for name, tensor in found.items():
            shape = shape_of(self.parts.tensors[name])
            if (saved or name in self._parameters) and shape != [None]:
                _check_shape(name, shape or [1], tensor.shape or [1])
        return Version(found, tables, records)

    def _check_names(self, entries: Mapping[str, Entry]) -> None:
        listed = {
            key: entry
            for key, entry in entries.items()
            if entry.kind == "parameter" and not entry.feature
        }
        tables = {k for k, x in listed.items() if x.placement == "table"}
        differing = (
            self._parameters ^ listed.keys()
            or tables - self.embeddings.keys()
            or tables ^ self.converted
        )
        if listed and differing:  # `replicate` of release 0.3.0 listed none
            raise invalid(
                f"the model differs from the cluster's {self.name!r} in "
                + ", ".join(sorted(differing)),
                "build the model with torch.nn modules, as the trainer does, "
                "and attach that",
            )

    def _open_tables(self, entries: Mapping[str, Entry]) -> dict[str, Table]:
        tables = {}
        for key, entry in entries.items():
            rows = self.parts.tables.get(key)
            if key in self.converted and entry.table:
                table = tables[key] = self.cluster.table(entry.table)
                shape = self.embeddings[key].weight.shape
                stored = entry.shape[0] or shape[0], table.dim
                _check_shape(module_of(key), shape, stored)
            elif rows and entry.table and entry.declared == rows.declared:
                if rows.cluster is self.cluster:
                    tables[key] = self.cluster.table(entry.table)
        return tables

    def _pull(self, entries: Mapping[str, Entry]) -> dict[str, Tensor]:
        tensors = {
            name: self.cluster._core.open_tensor(entry.table)
            for name in self._dense
            if (entry := entries.get(name))
            and entry.table
            and entry.placement == "servers"
        }
        pulled = (
            Dense(self.cluster, self.name, tensors).pull() if tensors else {}
        )
        return {name: torch.from_numpy(x) for name, x in pulled.items()}


def find_manifest(cluster: Cluster, name: str) -> Manifest:
    if manifest := ModelStore(cluster, name).manifest():
        return manifest
    names = [model["name"] for model in cluster.models.list()]
    raise no_model(name, "the cluster", names)


def no_model(name: str, place: str, names: Iterable[str]) -> NotFound:
    return NotFound(
        f"there is no model {name!r}; {place} has "
        + (", ".join(map(repr, names)) or "none"),
        action="attach a model",
        hint="start its trainer first; one that release 0.2.0 trained needs "
        "one start of the trainer with a later release",
    )


def _own_entries(manifest: Manifest) -> dict[str, Entry]:
    return {k: x for k, x in manifest.used().items() if not k.startswith("@")}


def _check_shape(path: str, shape: Any, stored: Any) -> None:
    if list(shape) != list(stored):
        raise invalid(
            f"{path} has shape {list(shape)}, but the cluster has "
            f"{list(stored)}",
            _HINT,
        )
