"""Binds a program's module to the model of the same name in the cluster."""

from __future__ import annotations

import contextlib
import dataclasses
import difflib
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Any, cast

import torch
from torch import Tensor, nn

from paramo.cluster import Cluster
from paramo.errors import FailedPrecondition, ParamoError, SchemaMismatch
from paramo.internal import Link
from paramo.torch.messages import OTHER_TABLE, REPLACED, say
from paramo.torch.model import values
from paramo.torch.model.later_runs import LaterRuns
from paramo.torch.model.losses import ReportedLosses
from paramo.torch.model.manifest import Entry, Manifest, retire
from paramo.torch.model.parts import Parts, fits, shape_of
from paramo.torch.model.publisher import Publisher
from paramo.torch.model.store import VALUE, Check, ModelStore
from paramo.torch.model.writer import Writer
from paramo.torch.names import digest, step_count_name, table_name
from paramo.torch.registry import registry
from paramo.torch.table.rows import Rows
from paramo.torch.table.sharing import Sharing
from paramo.torch.table.spec import Winner

_NUMBERED = re.compile(r"embedding(-\d+)?")


class BoundModel:
    """All optimizers of one module share it, under the first one's name.

    Attributes:
        dense: the placement of the dense layers.
        stored: the manifest as last read or written.
        trained: the parameters that open optimizers keep on the servers.
        foreign: the names of the entries that other pipeline stages have.
        may_finish: an optimizer has closed at what may be the run's end.
        has_stepped: one that keeps dense layers on the servers has stepped.
    """

    may_finish = False
    has_stepped = False

    def __init__(
        self, cluster: Cluster, name: str, module: nn.Module, dense: str
    ) -> None:
        self.cluster = cluster
        self.module = module
        self.dense = dense
        self.parts = Parts(module)
        self.store = ModelStore(cluster, name)
        self.stored = self.store.manifest()
        if self.stored and self.stored.name != name:
            listed = {*self.parts.names.values(), *self.parts.tables}
            if listed <= self.stored.entries.keys():
                self.store = ModelStore(cluster, self.stored.name)
            else:  # the name was that of another model's second optimizer
                self.stored = None
        self.name = self.store.name
        self.is_copy = bool(self.stored and self.stored.origin != self.name)
        self.values = values.Values(self.store)
        self.publisher = Publisher(self.store)
        self.writer = Writer()
        self.losses = ReportedLosses()
        self.later_runs = LaterRuns(self.store)
        self.trained: set[Tensor] = set()
        self.foreign: frozenset[str] = frozenset()
        self.sharing = Sharing(cluster, self.name)
        self._own_tables: dict[str, str] = {}  # by the weight's name
        self._left: set[str] = set()  # the tables that these have replaced

    @property
    def is_in_use(self) -> bool:
        """Whether an open optimizer keeps dense layers of it on the servers."""
        return self in registry(self.cluster).models

    @staticmethod
    def of(
        cluster: Cluster,
        name: str,
        module: nn.Module,
        dense: str,
        existing: str | None = None,
    ) -> BoundModel:
        """Returns that of an open optimizer of the module, or a new one.

        Raises:
            FailedPrecondition: `existing` would discard values of a model that
                has another name, and that the program has not opened.
        """
        parts = Parts(module)
        converted = registry(cluster).converted
        if converted and converted.module is module:
            converted.parts = parts
            return cast(BoundModel, converted)
        parameters = parts.all_parameters()
        for model in registry(cluster).models if dense == "servers" else ():
            if Parts(model.module).all_parameters() == parameters:
                return cast(BoundModel, model)
        model = BoundModel(cluster, name, module, dense)
        if model.name != name and existing in ("reset", "adapt"):
            raise FailedPrecondition(
                f"{name!r} names a further optimizer of model {model.name!r}, "
                f'so existing="{existing}" would change that model',
                action=f"start a run of {name}",
                hint="pass another name= for a model of its own. To change "
                f"that model, start with name={model.name!r}",
            )
        return model

    @contextlib.contextmanager
    def offered(self) -> Iterator[None]:
        """Makes `of` return this model, without reading the manifest again."""
        shared = registry(self.cluster)
        shared.converted = None if self.is_in_use else self
        try:
            yield
        finally:
            shared.converted = None

    def note_start(self) -> None:
        """Says that there is nothing to resume, which may be a misspelling."""
        tables = {table["name"] for table in self.cluster.tables()}
        own = {rows.name for rows in self.parts.tables.values()}
        users = {x: self.sharing.user_of(x) for x in sorted(tables & own)}
        shared = ", ".join(
            f"{x} of model {user!r}" if user else x for x, user in users.items()
        )
        names = [x[:-6] for x in tables if x.endswith(".model")]
        similar = difflib.get_close_matches(self.name, set(names) - {self.name})
        say(
            f"there is no model {self.name!r} to resume, so it starts "
            "anew"
            + (f", but trains the existing table(s) {shared}" if shared else "")
            + (f"; the cluster has {', '.join(similar)}" if similar else "")
        )

    @property
    def entries(self) -> dict[str, Entry]:
        return self.stored.entries if self.stored else {}

    def reload(self) -> None:
        """Reads the manifest, and points the module's tables at its tables."""
        found = self.store.manifest()
        self.stored = found if found and found.name == self.name else None
        self.parts = Parts(self.module)
        for name, rows in self.parts.tables.items():
            target = self._table_of(name, rows)
            if target != rows.name or (rows.is_closed and rows.is_replaced()):
                rows.redirect(target)

    def leave_table(self, name: str, table: str) -> None:
        """Points a weight at `table`, and leaves its present table to the other
        models that use it. The next `record` writes that."""
        rows = self.parts.tables[name]
        self._left = (self._left | {rows.name}) - {table}
        self._own_tables[name] = table
        rows.redirect(table)

    def note_load(self) -> None:
        """Called before a load replaces rows. Until the dense layers are saved
        again, the cluster refuses to publish them with those rows."""
        self.writer.wait()
        run = self.store.run() if self.dense != "servers" else {}
        if self.dense == "external" and "step" in run:
            self.store.write(run={"step": None})
        elif self.dense == "allreduce" and not run.get("unsaved_load"):
            self.store.write(run={"unsaved_load": True})

    def resume_tables(self) -> None:
        """Takes the seeds of existing tables, which a copy has from its source,
        and the values of embeddings that were stored as frozen parameters."""
        seeds = {x["name"]: x["seed"] for x in self.cluster.tables()}
        for name, rows in self.parts.tables.items():
            entry = self.entries.get(name)
            if entry and rows.name == entry.table and rows.name in seeds:
                rows.target.options["seed"] = seeds[rows.name]
            elif entry and rows.spec.is_bounded and rows.name not in seeds:
                for weight in values.read(self.store, {}, [name]).values():
                    if weight.shape[1:] == (rows.dim,):
                        rows.stage_first(weight)

    def take_shared_seeds(self) -> None:
        """Gives a module without `seed=` the seed of the existing table that it
        names. A table that was copied has the seed of another name."""
        tables = [
            rows
            for rows in self.parts.tables.values()
            if not rows.spec.is_bounded
            and rows.winner is not Winner.LOCAL
            and rows.target.options["seed"] == digest(f"0 {rows.name}")
        ]
        listed = self.cluster.tables() if tables else ()
        seeds = {x["name"]: x["seed"] for x in listed}
        for rows in (x for x in tables if x.name in seeds):
            rows.target.options["seed"] = seeds[rows.name]

    def record(
        self,
        tensors: Mapping[str, Entry] | None = None,
        forget: Collection[str] = (),
        **others: Any,
    ) -> None:
        """Writes the manifest, if the module or `tensors` change it.

        Args:
            tensors: the entries of parameters that are on the servers.
            forget: entries to start anew. Their tables stay until
                `drop_unused`.
            others: arguments of `ModelStore.write`.
        """

        def merge(old: Manifest | None) -> dict[str, Entry]:
            entries = dict(old.entries if old else {})
            for name in entries.keys() & forget:
                retire(entries, name)
            merged = self._merged(entries, tensors or {})
            self.stored = Manifest(self.name, self.name, self.dense, merged)
            return merged

        self.store.write(entries=merge, dense=self.dense, **others)

    def save(
        self,
        run: Mapping[str, Any],
        *,
        has_stepped: bool = True,
        withheld: Iterable[Tensor] = (),
        check: Check | None = None,
    ) -> None:
        """Saves the changed values that no optimizer trains, and `run`.

        Args:
            has_stepped: before that, parameters that need a gradient may still
                get an optimizer, and are left out.
            withheld: further tensors to leave out.
            check: as for `ModelStore.write`.
        """
        self.writer.wait()
        skipped = self.trained.union(withheld)
        if not has_stepped:
            skipped |= {p for p in self.parts.names if p.requires_grad}
        copies = self.values.copy(self.parts, skipped, True)
        self._store_values(copies, run, check=check)
        if has_stepped:
            self._drop_outdated_values()

    def prepare_save(
        self,
        run: Mapping[str, Any],
        check: Check | None = None,
        if_changed: bool = False,
    ) -> Callable[[], None]:
        """Copies the values, and returns a task that does the rest of `save`.

        It assigns those that have a tensor on the servers at once, because an
        optimizer may train that tensor again from the next step on.

        Args:
            check: as for `ModelStore.write`.
            if_changed: `run` alone is not worth a request.
        """
        copies = dict(self.values.copy(self.parts, self.trained, False))
        held = [k for k, x in self.entries.items() if x.table and k in copies]
        self._store_values([(k, copies.pop(k)) for k in held], {}, True)
        write = self.values.write
        return lambda: write(copies, not if_changed, run=run, check=check)

    def reset(self, names: Collection[str], with_state: bool) -> None:
        """Drops the tables of these entries, except the module's own tables.

        Args:
            with_state: also deletes the stored values, the saves and the step.
        """
        if self.stored:
            self.record(forget=names)
            self.drop_unused()
        if with_state:
            self.store.discard_state()

    def drop_unused(self, keep_names: bool = False) -> None:
        """Drops the tables of unused entries, unless the program named them or
        another model uses them.

        Args:
            keep_names: no later table gets one of their names. A rollback
                could not replace such a table if it had another shape.
        """

        def remaining(old: Manifest | None) -> dict[str, Entry]:
            entries = dict(old.entries if old else {})
            for name in entries.keys() & unused.keys():
                if keep_names and entries[name].table not in shared:
                    retire(entries, name)
                else:
                    del entries[name]
            return entries

        unused = {k: x for k, x in self.entries.items() if x.unused}
        used = {x.table for x in self.entries.values() if not x.unused}
        used |= {rows.name for rows in self.parts.tables.values()}
        dropped = []
        named = []
        for entry in unused.values():
            if (table := entry.table) is None or table in used:
                continue
            is_inside = table.startswith(f"{self.name}.")
            if entry.placement == "servers" or (
                is_inside and table != entry.declared
            ):
                dropped += [step_count_name(table), table]
            else:
                named.append(table)
        shared = self.sharing.drop(dropped)
        shared |= set(filter(self.sharing.user_of, named if keep_names else ()))
        if unused:
            self.store.write(
                dict.fromkeys(VALUE + name for name in unused),
                entries=remaining,
            )
            self.stored = self.store.manifest()

    def explain(self, error: ParamoError) -> None:
        """Gives an error about a table the program's name for that table, and
        a remedy in the terms of `distribute`."""
        names = {x.table: name for name, x in self.entries.items() if x.table}
        names |= {rows.name: name for name, rows in self.parts.tables.items()}
        error.parameter = names.get(error.table, "")
        if error.reason == "unknown_table":
            error.hint = REPLACED
        elif isinstance(error, SchemaMismatch) and error.table:
            error.hint = OTHER_TABLE
            if error.parameter not in self.parts.tables:
                error.hint += '. For another block=, pass block="auto"'

    def _table_of(self, name: str, rows: Rows) -> str:
        if name in self._own_tables:
            return self._own_tables[name]
        entry = self.entries.get(name)
        declared = rows.spec.declared
        if entry and entry.table and entry.placement == "table":
            if rows.spec.is_bounded or entry.declared == declared:
                return entry.table
            # A default name's number can differ between two runs of a model.
            was_numbered = _NUMBERED.fullmatch(entry.declared or "")
            if rows.spec.is_numbered and was_numbered:
                return entry.table
            # A converted layout does not say what the program called the table.
            if not entry.declared and entry.table.endswith(declared):
                return entry.table
        # Another model may have the table of a closed module, or may choose the
        # same default name at the same time.
        declared = rows.target.declared_table
        is_open = rows.table is not None and rows.name == declared
        if rows.is_closed or (rows.spec.is_numbered and not is_open):
            path = name.removesuffix("weight").rstrip(".")
            return table_name(f"{self.name}.rows.{path}")
        return rows.name if rows.spec.is_bounded else declared

    def _merged(
        self, old: Mapping[str, Entry], tensors: Mapping[str, Entry]
    ) -> dict[str, Entry]:
        new: dict[str, Entry] = {}
        local = "workers" if self.dense == "allreduce" else "stored"
        for name, tensor in self.parts.dense():
            if (entry := old.get(name)) and entry.table:
                new[name] = dataclasses.replace(entry, unused=False)
            else:
                kind = "parameter" if tensor in self.parts.names else "buffer"
                new[name] = describe(tensor, kind, local)
                if entry and entry.kind == kind == "buffer":
                    new[name] = _with_first_shape(new[name], entry)
        new |= tensors
        for name, rows in self.parts.tables.items():
            new[name] = Entry(
                "parameter",
                [rows.count if rows.spec.is_bounded else None, rows.dim],
                "float32",
                "table",
                rows.name,
                None if rows.spec.is_bounded else rows.spec.declared,
            )
        taken = {entry.table for entry in new.values()} | self._left
        for name, entry in old.items():
            if name[0] == "@" or name in self.foreign:  # outside the module
                new.setdefault(name, entry)
            elif entry.table and entry.table not in taken:
                key = f"~{entry.table}" if name in new else name
                new[key] = dataclasses.replace(entry, unused=True)
            elif entry.placement == "stored" and name not in new:
                new[name] = dataclasses.replace(entry, unused=True)
        return new

    def _store_values(
        self,
        copies: Iterable[tuple[str, values.Copy]],
        run: Mapping[str, Any],
        if_changed: bool = False,
        check: Check | None = None,
    ) -> None:
        changed = self.values.changed(copies)
        records = {}
        tensors = {}
        replaced = []
        for name, (data, _) in changed.items():
            if (entry := self.entries.get(name)) and entry.table:
                tensor = self.parts.tensors[name]
                if entry.placement == "servers" and fits(entry.shape, tensor):
                    tensors[entry.table] = data
                    continue
                replaced.append(name)
            records[VALUE + name] = data
        if changed or not if_changed:
            self.store.write(records, run=run, check=check)
        for table, data in tensors.items():
            value = torch.atleast_1d(values.decode(data)).float()
            Link(self.cluster).open_tensor(table).assign({"": value})
        for name, stored in changed.items():
            self.values.mark_stored(name, *stored)
        if replaced:
            self.record(forget=replaced)

    def _drop_outdated_values(self) -> None:
        """Deletes the records of values that have since got a table."""
        live = {self.parts.names.get(p) for p in self.trained}
        live |= {k for k, x in self.parts.tables.items() if x.table is not None}
        if outdated := live & self.store.versions().keys():
            self.store.write({f"{VALUE}{name}": None for name in outdated})


def _with_first_shape(entry: Entry, old: Entry) -> Entry:
    """A buffer may grow as it trains. Its entry keeps the shape that the
    program builds, so that a resume can tell it from another buffer."""
    is_known = None not in old.shape and not old.unused
    return dataclasses.replace(entry, shape=old.shape) if is_known else entry


def describe(
    tensor: Tensor,
    kind: str,
    placement: str,
    table: str | None = None,
    optimizer: str | None = None,
) -> Entry:
    dtype = str(tensor.dtype).removeprefix("torch.")
    shape = shape_of(tensor)
    return Entry(kind, shape, dtype, placement, table, optimizer=optimizer)
