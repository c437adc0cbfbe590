"""Changes a stored model to fit a changed program: `existing="adapt"`.

New tables are filled first, and one commit then switches the model to them. A
worker that is killed before that commit leaves the model as it was.
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Callable, Mapping
from typing import Any

from torch import Tensor

from paramo.errors import SchemaMismatch
from paramo.internal import Link
from paramo.rules import Rule
from paramo.table import Table
from paramo.torch.model import values
from paramo.torch.model.bound import BoundModel
from paramo.torch.model.parts import fits, shape_of
from paramo.torch.model.store import REPLICA, VALUE
from paramo.torch.names import find_table, step_count_name, table_name
from paramo.torch.table import row_ages, selection
from paramo.torch.table.rows import Rows
from paramo.torch.table.rules import translate
from paramo.torch.table.rules.sparse_adam import StepCount
from paramo.torch.table.target import initializer_of, limits_of


class Adaptation:
    """One worker runs it, while no worker trains.

    Args:
        keeps_moments: the caller moves those of tensors that keep their rule.
    """

    def __init__(self, model: BoundModel, keeps_moments: bool) -> None:
        self._keeps_moments = keeps_moments
        self._model = model
        self._cluster = model.cluster
        self._entries = dict(model.entries)
        self._embeddings = {
            module.weight for _, module in selection.embeddings(model.module)
        }
        self._saved: dict[str, Tensor] = {}  # by workers, and no longer usable
        self._records: dict[str, bytes | None] = {}
        self._replaced: set[str] = set()  # entries
        self._report: dict[str, list[str]] = {
            outcome: []
            for outcome in ("kept", "converted", "initialized", "removed")
        }

    def run(
        self,
        dense: Mapping[Tensor, Rule],
        tables: Mapping[Rows, Rule],
        save_fits: Callable[[Any], bool],
    ) -> None:
        """Adapts the model, and prints what happened to each parameter.

        Args:
            dense, tables: the rules of what the optimizer trains on servers.
            save_fits: whether the workers can load a save's training state.
        """
        model = self._model
        parts = self._model.parts
        run: dict[str, Any] = {"adapted": True}
        kept: set[str] = set()
        if saved := model.store.replica():
            tensors, training = map(values.decode, saved[0])
            if save_fits(training):
                kept = set(tensors)
            else:
                self._saved = tensors
                self._records |= dict.fromkeys(REPLICA)
                for key in parts.extra.modules.keys() & tensors.keys():
                    data = values.encode_weights(tensors[key])
                    self._records[VALUE + key] = data
                run |= {"clock": None, "progress": training["progress"]}
                run["step"] = training["progress"]["steps"]
        if model.dense == "servers":
            run |= {"phase": None, "progress": None}
        for name, tensor in parts.dense():
            if name in kept:
                self._note("kept", name)
            else:
                self._adapt_dense(name, tensor, dense.get(tensor))
        model.resume_tables()
        for name, rows in parts.tables.items():
            self._adapt_table(name, rows, tables.get(rows))
        own = {*parts.tensors, *parts.tables, *model.foreign}
        for name in self._entries.keys() - own:
            if name[0] not in "@~":
                self._note("removed", name)
        model.record(forget=self._replaced, values=self._records, run=run)
        model.drop_unused(keep_names=True)
        print(f"paramo: adapted the cluster's {model.name!r} to this model")
        for outcome, names in self._report.items():
            if names:
                print(f"  {outcome}: {', '.join(names)}", flush=True)

    def _adapt_dense(self, name: str, tensor: Any, rule: Rule | None) -> None:
        entry = self._entries.get(name)
        model = self._model
        table = entry and entry.table and find_table(self._cluster, entry.table)
        if entry and table and model.dense == "servers":
            if fits(entry.shape, tensor) and (
                rule is None
                or (entry.placement == "servers" and has_rule(table, rule))
            ):
                return self._note("kept", name)
        self._replaced.add(name)
        self._records[VALUE + name] = None
        old = self._read(name)
        if old is None:
            return self._note("initialized", name)
        can_grow = model.dense != "allreduce"  # a group's shapes are fixed
        is_grown = can_grow and values.may_have_grown(tensor, entry)
        if not (fits(old.shape, tensor) or is_grown):
            change = f"{list(old.shape)} to {shape_of(tensor)}"
            if tensor in self._embeddings and old.shape[1:] == tensor.shape[1:]:
                rows = tensor.detach().cpu().clone()
                rows[: len(old)] = old[: len(rows)]
                self._records[VALUE + name] = values.encode_tensor(rows)
                return self._note("converted", name, f"{change}, new moments")
            return self._note("initialized", name, change)
        self._records[VALUE + name] = values.encode_tensor(old)
        if self._keeps_moments and table and rule and table.rule == rule.name:
            return self._note("converted", name, "other options")
        had_moments = table or name in self._saved
        if had_moments and tensor in model.parts.names:
            return self._note("converted", name, "new moments")
        return self._note("kept", name)

    def _adapt_table(self, name: str, rows: Rows, rule: Rule | None) -> None:
        entry = self._entries.get(name)
        is_table = entry is not None and entry.placement == "table"
        is_own = rows.name.startswith(f"{self._model.name}.rows.")
        if rows.spec.is_bounded and is_own and not is_table:
            self._model.sharing.drop([rows.name])  # a rollback has left it
        old = find_table(self._cluster, rows.name)
        weight = None if is_table else self._read(name)
        if old is None and weight is None:
            self._replaced.add(name)
            return self._note("initialized", name)
        if rule is None:  # another optimizer trains it
            return self._note("kept", name)
        rows.pusher.rule = rule
        shrinks = rows.spec.is_bounded and (rows.count or 0) < (
            (entry and entry.shape[0]) or 0
        )
        is_same = old and not shrinks and translate.has_options(old, rule)
        if is_same and weight is None and _opens(rows):
            return self._note("kept", name)
        self._replaced.add(name)
        self._records[VALUE + name] = None
        if old is not None:  # it keeps the limits that the program does not set
            rows.target.options = limits_of(old) | rows.target.options
        rows.redirect(self._free_name(rows))
        if weight is not None and weight.shape[1:] == (rows.dim,):
            rows.stage_first(weight)
            rows.create()
            self._note("converted", name, "to a table, new moments")
        elif old is not None and weight is None and old.dim == rows.dim:
            self._note("converted", name, copy_rows(old, rows))
        else:
            self._note("initialized", name, f"now {rows.dim} wide")
        rows.redirect(rows.name)  # the optimizer opens it

    def _read(self, name: str) -> Tensor | None:
        if name in self._saved:
            return self._saved[name]
        return values.read(self._model.store, self._entries, [name]).get(name)

    def _free_name(self, rows: Rows) -> str:
        """An interrupted adaptation may have left a table of that name."""
        taken = {entry.table for entry in self._entries.values()} | {rows.name}
        stem = re.sub(r"--\d+$", "", rows.name)
        if not rows.spec.is_bounded and not stem.startswith(
            f"{self._model.name}."
        ):
            stem = f"{self._model.name}.{stem}"
        names = (table_name(f"{stem}--{i}") for i in itertools.count(2))
        sharing = self._model.sharing
        name = next(x for x in names if not (x in taken or sharing.user_of(x)))
        Link(self._cluster).drop_tables([name, step_count_name(name)])
        return name

    def _note(self, outcome: str, name: str, detail: str = "") -> None:
        self._report[outcome].append(f"{name} ({detail})" if detail else name)


def changes_only_options(
    model: BoundModel, dense: Mapping[Tensor, Rule], tables: Mapping[Rows, Rule]
) -> bool:
    """Whether the stored rules are the program's, but with other options."""
    names = model.parts.names
    entries = [
        (model.entries.get(names.get(p, "")), x) for p, x in dense.items()
    ]
    rules = {x.table: rule for x, rule in entries if x and x.table}
    rules |= {rows.name: rule for rows, rule in tables.items()}
    found = [
        (model.cluster.table(x["name"]), rules[x["name"]])
        for x in model.cluster.tables()
        if x["name"] in rules
    ]
    is_same_kind = all(table.rule == rule.name for table, rule in found)
    return is_same_kind and not all(itertools.starmap(has_rule, found))


def has_rule(table: Table, rule: Rule) -> bool:
    return table.rule == rule.name and translate.has_options(table, rule)


def _opens(rows: Rows) -> bool:
    try:
        rows.open()
    except SchemaMismatch:
        return False
    rows.redirect(rows.name)
    return True


def copy_rows(old: Table, rows: Rows) -> str:
    """Fills the new table of `rows`, and describes the change."""
    if rows.target.keeps_init(old):
        rows.target.options["init"] = initializer_of(old)
    new = rows.open()
    keeps_moments = old.rule == new.rule
    count = rows.count if rows.spec.is_bounded else None
    for keys, stored, state in row_ages.scan_for_copy(old, new):
        inside = keys < count if count else slice(None)
        counters = row_ages.counters_of(new, state)
        if keeps_moments:
            state |= counters
        else:
            state = counters | {"step": 0 * state["step"]}
        if len(keys[inside]):
            kept = {key: x[inside] for key, x in state.items()}
            new.assign(keys[inside], stored[inside], kept)
    if keeps_moments and rows.pusher.has_sparse_adam:
        steps = StepCount(rows.cluster, lambda: old.name).read()
        rows.pusher.step_count.load({"step": steps})
    changes = [f"{old.storage} to {new.storage}"] * (old.storage != new.storage)
    changes += [f"{old.rule} to {new.rule}, new moments"] * (not keeps_moments)
    return ", ".join(changes) or "other size or options"
