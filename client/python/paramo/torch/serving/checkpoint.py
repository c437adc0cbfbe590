"""Serves a program's checkpoint from a private local cluster."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Any

from torch import nn

from paramo.cluster import Cluster, connect
from paramo.local import LocalCluster
from paramo.rules import Normal
from paramo.torch import private
from paramo.torch.model import extra_state, values
from paramo.torch.model.bound import describe
from paramo.torch.model.manifest import Entry
from paramo.torch.model.parts import Parts
from paramo.torch.model.store import VALUE, ModelStore
from paramo.torch.serving.erasures import follow_erasures
from paramo.torch.serving.source import refusal
from paramo.torch.table import selection
from paramo.torch.table.checkpoints import checkpoint_files
from paramo.torch.table.checkpoints.checkpoint import ENTRIES, inline_rows
from paramo.torch.table.checkpoints.saved_table import SavedTable
from paramo.torch.table.rows import Rows
from paramo.torch.table.rules.translate import array, key_array
from paramo.torch.table.target import decode_initializer

MODEL = "checkpoint"
_WRAPPERS = {private.COMPILED, private.RECOMPUTED}

Saved = Mapping[str, checkpoint_files.Entry]


def load_locally(
    module: nn.Module, checkpoint: Any, prefix: str, strict: bool
) -> Cluster:
    """Returns a private cluster whose model MODEL has the checkpoint's weights.

    Args:
        prefix: the path of `module` within the trained module.

    Raises:
        InvalidArgument: the checkpoint has no weights of this module, or
            several sets of them; with `strict`, also if it has further weights.
    """
    layout = _Layout(module)
    saved = layout.select(checkpoint_files.open_checkpoint(checkpoint), prefix)
    known = {*layout.parts.tensors, *layout.names}
    for path in selection.embedding_names(module).values():  # shared ones too
        known.update(f"{path}.{key}".lstrip(".") for key in ENTRIES)
    known |= set(filter(extra_state.is_key, saved))
    if strict and (extra := sorted(saved.keys() - known)):
        raise refusal(
            f"the model lacks {', '.join(extra[:5])} of the checkpoint",
            "build the model as the trainer does, or pass strict=False",
        )
    cluster = connect(LocalCluster())
    try:
        _store_model(cluster, layout, saved)
    except BaseException:
        cluster.close()
        raise
    return cluster


class _Layout:
    """The keys under which a checkpoint may have each weight of a module.

    Attributes:
        shapes: of the embeddings and tables, by the name of their weight. The
            first extent is None for hashed keys.
    """

    def __init__(self, module: nn.Module) -> None:
        self.parts = Parts(module)
        plain = selection.plain_names(module)
        self.shapes: dict[str, list[int | None]] = {
            f"{plain[path]}.weight".lstrip("."): list(x.weight.shape)
            for path, x in selection.embeddings(module)
        }
        for name, rows in self.parts.tables.items():
            count = rows.count if rows.spec.is_bounded else None
            self.shapes[name] = [count, rows.dim]
        self.names = [*dict(self.parts.dense()), *self.parts.tables]

    def keys_of(self, name: str) -> Iterator[str]:
        yield name
        if name in self.shapes:
            stem = name.removesuffix("weight")
            yield from (stem + key for key in ENTRIES)

    def select(self, entries: Saved, prefix: str) -> Saved:
        """Returns the checkpoint's entries that belong to the module, by their
        keys within the module."""
        entries = {_unwrapped(key): x for key, x in entries.items()}
        inner = prefix and prefix.removesuffix(".") + "."
        roots = {
            key.removesuffix(own)
            for name in self.names[:1] + self.names[-1:]
            for own in self.keys_of(name)
            for key in entries
            if f".{key}".endswith(f".{inner}{own}")
        }
        lacking = {root: self._lacking(entries, root) for root in sorted(roots)}
        whole = [root for root, names in lacking.items() if not names]
        if not whole:
            names = min(lacking.values(), key=len, default=self.names)
            raise refusal(
                f"the checkpoint has no {', '.join(names[:5]) or 'weights'}",
                "build the model as the trainer does, and pass a checkpoint "
                "that has the model's state",
            )
        if len(whole) > 1:
            raise refusal(
                "the checkpoint has the model's weights under "
                + " and ".join(repr(x[:-1]) for x in whole[:5]),
                "choose one with prefix=, or pass that state dict",
            )
        return {
            key.removeprefix(whole[0]): x
            for key, x in entries.items()
            if key.startswith(whole[0])
        }

    def _lacking(self, keys: Collection[str], root: str) -> list[str]:
        return [
            name
            for name in self.names
            if not any(root + key in keys for key in self.keys_of(name))
        ]


def _unwrapped(key: str) -> str:
    return ".".join(x for x in key.split(".") if x not in _WRAPPERS)


def _store_model(cluster: Cluster, layout: _Layout, saved: Saved) -> None:
    parts = layout.parts
    entries = {}
    records = {}
    restored: dict[tuple[str, str], dict[str, str]] = {}  # by snapshot and URL
    for index, name in enumerate(layout.names):
        found: dict[str, Any] = {}
        for key in filter(
            saved.__contains__, dict.fromkeys(layout.keys_of(name))
        ):
            value = saved[key].read()
            is_pairs = isinstance(value, tuple)
            found |= dict(value) if is_pairs else {key.split(".")[-1]: value}
        rows = parts.tables.get(name)
        if rows or (name in layout.shapes and "weight" not in found):
            table = f"{MODEL}.rows.{index}"
            if source := SavedTable.decode(found.get("snapshot", ())):
                source.restore(cluster, table)
                place = source.snapshot, source.url
                restored.setdefault(place, {})[source.table] = table
            else:
                _store_inline_table(cluster, table, found, rows)
            entries[name] = Entry(
                "parameter",
                layout.shapes[name],
                "float32",
                "table",
                table,
            )
        else:
            [tensor] = found.values()
            is_parameter = parts.tensors[name] in parts.names
            kind = "parameter" if is_parameter else "buffer"
            entries[name] = describe(tensor, kind, "stored")
            records[VALUE + name] = values.encode_tensor(tensor)
    for name in parts.extra.modules.keys() & saved.keys():
        packed = extra_state.pack(name, saved[name].read())
        records[VALUE + name] = values.encode_tensor(packed)
    ModelStore(cluster, MODEL).write(records, entries=lambda _: entries)
    for (snapshot, url), tables in restored.items():
        follow_erasures(cluster, snapshot, url, tables)


def _store_inline_table(
    cluster: Cluster, name: str, entries: Mapping[str, Any], rows: Rows | None
) -> None:
    keys, weight = inline_rows(dict(entries))
    default: Mapping[str, Any] = {"init": Normal(1), "seed": 0}
    options = rows.target.options if rows else default
    seed = int(entries.get("seed", options["seed"]))
    init = options["init"]
    if "init" in entries:
        init = decode_initializer(entries["init"].tolist())
    table = cluster.table(name, weight.shape[1], init=init, seed=seed)
    if len(keys):
        table.assign(key_array(keys), array(weight.cpu().float()))
