"""Refuses to resume a stored model that the program no longer matches."""

from __future__ import annotations

import sys
from collections.abc import Collection

from torch import Tensor, nn

from paramo.errors import SchemaMismatch
from paramo.torch.messages import ADAPT, OTHER_TABLE, RESTORE, invalid
from paramo.torch.model.manifest import Manifest
from paramo.torch.model.parts import Parts, fits, module_of, shape_of


def check_fit(
    stored: Manifest, parts: Parts, dense: str, held: Collection[Tensor]
) -> None:
    """Raises if resuming would omit trained values.

    Args:
        held: the parameters of the optimizer that is starting.
    """
    model = f"the cluster's {stored.name!r}"
    entries = stored.entries
    if stored.dense != dense:
        raise invalid(f'{model} was trained with dense="{stored.dense}"', ADAPT)
    for name, rows in parts.tables.items():
        if (entry := entries.get(name)) is None:
            continue
        if entry.placement in ("servers", "workers"):
            raise invalid(
                f"{model} has {name} as a dense parameter, and this run makes "
                "it a table",
                ADAPT,
            )
        size = entry.shape[0] or 0
        if entry.table and rows.spec.is_bounded and (rows.count or 0) < size:
            raise invalid(
                f"{module_of(name)} has {rows.count} rows, but {model} has "
                f"{size}",
                f"give it at least that size, or {ADAPT}",
            )
    for parameter, name in parts.names.items():
        if (entry := entries.get(name)) is None or entry.table is None:
            continue
        if entry.placement == "table":
            if parameter in held or dense != "servers":
                raise invalid(
                    f"{model} has {name} as a table, and this run keeps it "
                    "dense",
                    ADAPT
                    if parameter.requires_grad
                    else "give the optimizer its weight, although it is frozen",
                )
        else:
            _check_shape(stored, name, parameter)


def check_complete(
    stored: Manifest,
    parts: Parts,
    held: Collection[Tensor],
    present: Collection[str],
) -> None:
    """Raises if the cluster has only a part of the model, or other shapes.

    Args:
        present: the cluster's tables.
    """
    for parameter, name in parts.names.items():
        entry = stored.entries.get(name)
        if entry and entry.placement == "stored" and not stored.released:
            _check_shape(stored, name, parameter)
    labels = {
        name: module_of(name) if entry.placement == "table" else name
        for name, entry in stored.used().items()
        if entry.table in present
    }

    def lacks(name: str) -> bool:
        entry = stored.entries.get(name)
        return entry is None or bool(entry.table and entry.table not in present)

    absent = {k: x for k, x in parts.tables.items() if x.name not in present}
    missing = [module_of(name) for name in absent if lacks(name)]
    for name, rows in absent.items():
        if not lacks(name) and (table := stored.entries[name].table):
            raise invalid(
                f"{module_of(name)} would start the new table {rows.name!r}, "
                f"but the cluster's {stored.name!r} has its rows in {table!r}",
                f"give the module its earlier name=, or {ADAPT}",
            )
    missing += [
        name
        for parameter, name in parts.names.items()
        if parameter in held and parameter.requires_grad and lacks(name)
    ]
    if missing:
        is_dropped = any(map(lacks, stored.used()))
        remedy = "resume the same model,"
        if is_dropped:
            remedy = f"after a drop, {RESTORE};"
        raise invalid(
            f"the cluster's {stored.name!r} has no {', '.join(missing)}; it "
            f"has {', '.join(labels.values()) or 'nothing'}",
            f"{remedy} or {ADAPT}",
        )


def check_shareable(module: nn.Module) -> None:
    """Raises if several workers cannot train the module together."""
    torchrec = sys.modules.get("torchrec.modules.mc_modules")
    mapper = getattr(torchrec, "ManagedCollisionModule", ())
    if any(x.training and isinstance(x, mapper) for x in module.modules()):
        raise invalid(
            "with managed collisions, each worker would map ids to the shared "
            "rows in its own way",
            "pass the raw ids as hashed keys to paramo.torch.Embedding(None, "
            "dim) or EmbeddingBag(None, dim), with max_rows= as a bound",
        )


def _check_shape(stored: Manifest, name: str, parameter: Tensor) -> None:
    entry = stored.entries[name]
    shape = shape_of(parameter)
    if entry.shape != [None] and not fits(entry.shape, parameter):
        raise SchemaMismatch(
            f"{name} has shape {shape}, but the cluster's {stored.name!r} has "
            f"{entry.shape}",
            action=f"resume {stored.name}",
            hint=OTHER_TABLE,
        )
