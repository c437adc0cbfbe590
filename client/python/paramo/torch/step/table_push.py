"""Turns the gradients of an optimizer's tables into the parts of one push."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import numpy as np
import torch
from torch import Tensor
from torch.optim import Optimizer

from paramo.torch.step.translate import Group, Scales, key_array
from paramo.torch.table.rows import Rows
from paramo.torch.tensor import gradient


def parts(optimizer: Optimizer, tables: Mapping[Rows, Group]) -> list[Any]:
    """Takes tables of one connection. Downloads their gradients in one copy."""
    found = gradient.on_host([rows.gradient for rows in tables])
    grads = {rows: x for rows, x in zip(tables, found, strict=True) if x}
    weights = _pull(
        {x: keys for x, (keys, _) in grads.items() if x.decays(tables[x])}
    )
    scales = Scales()
    return [
        part
        for rows, grad in grads.items()
        for part in rows.push_parts(
            optimizer, tables[rows], grad, weights.get(rows), scales
        )
    ]


def _pull(keys: Mapping[Rows, Tensor]) -> dict[Rows, Tensor]:
    """Returns the exact rows that weight decay needs, from one pull."""
    outs = {x: np.empty((len(keys[x]), x.dim), np.float32) for x in keys}
    if keys:
        pulls = [(x.source()._core, key_array(keys[x]), outs[x]) for x in keys]
        next(iter(keys)).cluster._pull(pulls, None, codec="f32")
    return {x: x.overlay(keys[x], torch.from_numpy(outs[x])) for x in keys}
