"""Matches a module with a stored model, and reads the values that it needs."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn

from paramo.cluster import Cluster
from paramo.errors import NotFound
from paramo.torch.embedding import to_table
from paramo.torch.messages import warn
from paramo.torch.model import extra_state, values
from paramo.torch.model.manifest import Entry
from paramo.torch.model.parts import Parts, module_of, shape_of
from paramo.torch.serving.source import T, View, refusal
from paramo.torch.table import selection
from paramo.torch.table.initial import meta
from paramo.torch.table.initial.built import released
from paramo.torch.table.rows import Rows

_HINT = "build the model as the trainer does"


class BoundTable(NamedTuple):
    """`size` is the end of the valid ids, or None if any id is valid."""

    table: Any
    size: int | None


class Weights(NamedTuple):
    """What was read from a view, by the module's own names.

    Attributes:
        values: all its dense ones, on the host. Nothing writes to them.
        records: the version of each stored value.
        extra: the modules' extra states, as `ExtraState.load` takes them.
    """

    view: View
    values: dict[str, Tensor]
    tables: dict[str, BoundTable]
    records: dict[str, int]
    extra: dict[str, Tensor]


class _FollowedTable:
    """Stands for a table in the version of the caller's request."""

    def __init__(self, name: str, weights: Callable[[], Weights]) -> None:
        self._key = name
        self._weights = weights

    def __getattr__(self, name: str) -> Any:
        return getattr(self._weights().tables[self._key].table, name)


class Binding:
    """A module that stands for the entries under `prefix`.

    Threads: `load` from any; the other methods one at a time.
    """

    def __init__(
        self, module: nn.Module, cluster: Cluster, strict: bool, prefix: str
    ) -> None:
        self._module = module
        self._cluster = cluster
        self._strict = strict
        self._prefix = prefix and prefix.removesuffix(".") + "."
        self._parts = Parts(module)
        plain = selection.plain_names(module)
        self._convertible = {
            f"{plain[path]}.weight".lstrip("."): x
            for path, x in selection.embeddings(module)
        }
        self._parameters = {*self._parts.names.values(), *self._parts.tables}

    @property
    def rows(self) -> dict[str, Rows]:
        return self._parts.tables

    def load(self, view: View, known: Weights | None) -> Weights:
        """Reads what differs from `known`, without changing the module.

        Raises:
            NotFound: the stored model lacks its dense layers.
            InvalidArgument: the module has other names or shapes.
        """
        if known and view.number and view.snapshot_id == known.view.snapshot_id:
            return known
        used = view.manifest.used()
        entries = self._own({k: used[k] for k in used if not k.startswith("@")})
        self._check_names(view.manifest.name, entries)
        tables = self._open_tables(view, entries)
        records = self._own(view.records)
        found = self._saved_by_workers(view)
        if found is None:
            dense = [key for key, _ in self._parts.dense() if key not in tables]
            found = self._pull(view, entries, dense)
            records = {k: x for k, x in records.items() if k not in found}
            stored = {k: records[k] for k in dense if k in records}
            found |= self._read_records(view, stored, known)
            self._check_shapes(found)
            keys = self._parts.extra.modules.keys() & records.keys()
            found |= self._read_records(view, {k: records[k] for k in keys})
        extra = {k: found.pop(k) for k in list(found) if extra_state.is_key(k)}
        return Weights(view, found, tables, records, extra)

    def convert(self, first: Weights) -> None:
        """Turns embeddings into tables, and allocates the other parameters."""
        if local := [
            name
            for name, _ in self._parts.dense()
            if name not in first.values
            and name not in first.tables
            and (name in self._parameters or name.endswith("running_mean"))
        ]:
            warn(
                f"the cluster does not hold {', '.join(local)}; load frozen "
                "parameters and running statistics from a checkpoint"
            )
        chosen = {
            k: x for k, x in self._convertible.items() if k in first.tables
        }
        weights = {x.weight for x in chosen.values()}
        weights |= {x.gradient.handle for x in self.rows.values()}
        meta.materialize(self._module, weights)
        meta.allocate_built(self._module, weights)
        sharers = selection.sharers(self._module)
        for key, module in chosen.items():
            name = first.tables[key].table.name
            with released(module.weight):
                to_table(
                    module,
                    sharers=sharers[module],
                    cluster=self._cluster,
                    name=name,
                )
        self._parts = Parts(self._module)
        self._convertible = {}

    def serve(self, weights: Weights, current: Callable[[], Weights]) -> None:
        """Redirects the tables' `weight`; `current` gives the caller's view."""
        for name, (table, _) in weights.tables.items():
            followed: Any = _FollowedTable(name, current)
            reader = followed if weights.view.number else table
            self.rows[name].serve(table, reader)

    def _own(self, stored: Mapping[str, T]) -> dict[str, T]:
        return {
            name.removeprefix(self._prefix): value
            for name, value in stored.items()
            if name.startswith(self._prefix)
        }

    def _check_names(self, model: str, entries: Mapping[str, Entry]) -> None:
        listed = {key for key, x in entries.items() if x.kind == "parameter"}
        if not (listed or self._prefix):
            return  # `replicate` of release 0.3.0 listed no entries
        if not self._strict:
            listed &= self._parameters
        tables = {key for key in listed if entries[key].placement == "table"}
        own = self.rows.keys()
        if differing := (
            self._parameters ^ listed or tables - self._convertible.keys() ^ own
        ):
            raise refusal(
                f"the model differs from the stored {model!r} in "
                + ", ".join(self._prefix + x for x in sorted(differing)),
                f"{_HINT}; for a part of it, pass strict=False or prefix=",
            )

    def _open_tables(
        self, view: View, entries: Mapping[str, Entry]
    ) -> dict[str, BoundTable]:
        tables = {}
        for key in (*self._convertible, *self.rows):
            entry = entries.get(key)
            rows = self.rows.get(key)
            if entry is None or entry.placement != "table" or not entry.table:
                if rows:
                    raise refusal(f"the stored model has no table {key}", _HINT)
                continue
            count, dim = (
                (rows.count if rows.spec.is_bounded else None, rows.dim)
                if rows
                else self._convertible[key].weight.shape
            )
            table = view.table(entry.table)
            stored = count and entry.shape[0]
            needed = stored if self._strict and stored else count
            _check_shape(module_of(key), (count, dim), (needed, table.dim))
            tables[key] = BoundTable(table, stored and max(stored, count or 0))
        return tables

    def _saved_by_workers(self, view: View) -> dict[str, Tensor] | None:
        if view.manifest.dense == "servers":
            return None
        if (saved := view.replica()) is None:
            if view.records:
                return None
            raise NotFound(
                f"model {view.manifest.name!r} has no saved dense layers",
                action="attach a model",
                hint="call optimizer.checkpoint() in its trainers",
            )
        found: dict[str, Tensor] = self._own(values.decode(saved))
        extra = {k: found.pop(k) for k in list(found) if extra_state.is_key(k)}
        missing = sorted(found.keys() - self._parts.tensors.keys())
        if missing and self._strict:
            raise refusal(f"the model lacks {', '.join(missing)}", _HINT)
        found = {k: x for k, x in found.items() if k not in missing}
        self._check_shapes(found)
        return found | extra

    def _pull(
        self, view: View, entries: Mapping[str, Entry], names: list[str]
    ) -> dict[str, Tensor]:
        tables = {
            name: entry.table
            for name in names
            if (entry := entries.get(name))
            and entry.table
            and entry.placement == "servers"
        }
        pulled = view.tensors(list(tables.values())) if tables else {}
        return {name: torch.from_numpy(pulled[x]) for name, x in tables.items()}

    def _read_records(
        self,
        view: View,
        records: Mapping[str, int],
        known: Weights | None = None,
    ) -> dict[str, Tensor]:
        """Shares the values that are unchanged since `known`."""
        held, kept = (known.records, known.values) if known else ({}, {})
        changed = [k for k, x in records.items() if x != held.get(k)]
        found = {k: kept[k] for k in records if k in kept}
        if changed:
            stored = self._own(view.values([self._prefix + x for x in changed]))
            found |= {k: values.decode(x) for k, x in stored.items()}
        return found

    def _check_shapes(self, found: Mapping[str, Tensor]) -> None:
        for name, tensor in found.items():
            if (shape := shape_of(self._parts.tensors[name])) != [None]:
                _check_shape(name, shape or [1], tensor.shape or [1])


def _check_shape(path: str, shape: Any, stored: Any) -> None:
    if list(shape) != list(stored):
        raise refusal(
            f"{path} has shape {list(shape)}, but the stored model has "
            f"{list(stored)}",
            _HINT,
        )
