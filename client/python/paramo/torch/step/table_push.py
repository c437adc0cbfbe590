"""Turns the gradients of an optimizer's tables into the parts of one push."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import numpy as np
import torch
from torch import Tensor
from torch.optim import Optimizer

from paramo.internal import Link
from paramo.torch.messages import warn
from paramo.torch.table import decay, gradient, translate
from paramo.torch.table.rows import Rows
from paramo.torch.table.sparse_adam import StepCount
from paramo.torch.table.translate import Group, key_array


def parts(optimizer: Optimizer, tables: Mapping[Rows, Group]) -> list[Any]:
    """Takes tables of one connection. Downloads their gradients in one copy."""
    found = gradient.on_host([rows.gradient for rows in tables])
    grads = {rows: x for rows, x in zip(tables, found, strict=True) if x}
    weights = _pull(
        {
            rows: keys
            for rows, (keys, _) in grads.items()
            if rows.pusher.decays(rows.source(), optimizer, tables[rows])
        }
    )
    StepCount.refresh(
        [x.pusher.step_count for x in grads if x.pusher.has_sparse_adam]
    )
    scales, result = translate.Scales(), []
    for rows, (keys, grad) in grads.items():
        rows.note_push()
        rows.checks.saved_rows.check_step()
        pusher, rule = rows.pusher, rows.pusher.rule
        if rule and (ruler := pusher.ruled_by(optimizer, tables[rows])):
            state = ruler[0].state.setdefault(rows.gradient.handle, {})
            rows.checks.check_step(state, rule, ruler[1])
            scale = scales.of(rule, *ruler)
            if (stored := decay.stored(rows.source())) and rows in weights:
                _warn_of_partial_decay(rows, stored)
            grad = translate.effective_gradient(
                grad, weights.get(rows), rule, ruler[1], stored
            )
        else:
            scale = pusher.own_scale(rows.name, tables[rows])
        result += pusher.parts(rows.source(), keys, grad, scale)
    return result


def _warn_of_partial_decay(rows: Rows, stored: float) -> None:
    if (member := Link(rows.cluster).shared) and member.is_bsp:
        warn(
            f"the servers apply weight_decay={stored:g} to {rows.name}, and "
            "the optimizer has another. A row that only some workers use gets "
            "only their share of the difference. To change the table, start a "
            'new run= or pass existing="adapt"'
        )


def _pull(keys: Mapping[Rows, Tensor]) -> dict[Rows, Tensor]:
    """Returns the exact rows that weight decay needs, from one pull."""
    outs = {x: np.empty((len(keys[x]), x.dim), np.float32) for x in keys}
    if keys:
        pulls = [(x.source()._core, key_array(keys[x]), outs[x]) for x in keys]
        Link(next(iter(keys)).cluster).pull(pulls, codec="f32")
    return {x: x.overlay(keys[x], torch.from_numpy(outs[x])) for x in keys}
