"""Removes from a repeated batch's gradients what some shards already have."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import Tensor

from paramo.torch.data.ledger import Cover
from paramo.torch.data.receipts import Keys, shards_of
from paramo.torch.step.pipeline import Pipeline
from paramo.torch.table.rows import Rows

_BLOCK = 4096  # of the tensors for which a layout names none


class Piece(NamedTuple):
    """One shard of one optimizer's tables, under a layout in JSON."""

    part: int
    shard: int
    layout: str


Mask = frozenset[Piece]


def mask_of(covers: Iterable[Cover]) -> Mask:
    return frozenset(
        Piece(cover.part, shard, json.dumps(cover.layout, sort_keys=True))
        for cover in covers
        for shard in cover.shards
    )


def table_ids(pipeline: Pipeline, part: int) -> dict[str, int]:
    """Returns the ids of its tables, by names that a copy shares."""
    return {name: info["id"] for name, info, _ in _targets(pipeline, part)}


def tensor_blocks(pipeline: Pipeline, part: int) -> dict[str, int]:
    """Returns the block widths that differ from the default."""
    return {
        name: info["dim"]
        for name, info, x in _targets(pipeline, part)
        if isinstance(x, Tensor) and info["dim"] != min(x.numel(), _BLOCK)
    }


def apply(mask: Mask, pipeline: Pipeline, part: int) -> None:
    for text in {piece.layout for piece in mask if piece.part == part}:
        shards = [x.shard for x in mask if (x.part, x.layout) == (part, text)]
        _remove(pipeline, part, json.loads(text), shards)


def _remove(
    pipeline: Pipeline, part: int, layout: dict[str, Any], shards: list[int]
) -> None:
    def is_covered(name: str, table: int, keys: Keys) -> Tensor:
        table = layout["tables"].get(name, table)
        found = shards_of(table, keys, layout["shards"])
        return torch.from_numpy(np.isin(found, shards))

    for name, info, target in _targets(pipeline, part):
        if isinstance(target, Rows):
            if held := target.gradient.get():
                keys = held[0].contiguous().numpy().view(np.uint64)
                kept = ~is_covered(name, info["id"], keys)
                target.gradient.set((held[0][kept], held[1][kept]))
        elif target.grad is not None:
            size = target.numel()
            width = layout.get("blocks", {}).get(name, _BLOCK)
            blocks = np.arange(-(-size // width), dtype=np.uint64)
            covered = is_covered(name, info["id"], blocks)
            elements = covered.repeat_interleave(width)[:size].view(
                target.shape
            )
            grad = target.grad.to_dense()
            masked = grad.masked_fill(elements.to(grad.device), 0)
            target.grad = None if covered.all() else masked


def _targets(
    pipeline: Pipeline, part: int
) -> Iterator[tuple[str, dict[str, Any], Rows | Tensor]]:
    tables = pipeline.tables
    dense = pipeline.dense
    for rows in tables.groups():
        if rows.table is not None:
            name = tables.names.get(rows, rows.spec.declared)
            yield f"{part}/{name}", rows.table._core.info, rows
    for parameter, remote in dense.remotes.items() if dense else ():
        name = dense.naming.key(parameter) or remote.name
        yield f"{part}/{name}", remote.info, parameter
