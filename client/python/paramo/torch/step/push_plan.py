"""Turns the gradients of an optimizer's tables into the parts of one push."""

from __future__ import annotations

import copy
import functools
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import Tensor
from torch.optim import Optimizer

from paramo.internal import Link
from paramo.table import Table
from paramo.torch.messages import warn
from paramo.torch.table import decay, gradient, translate
from paramo.torch.table.accumulate import Sparse
from paramo.torch.table.pusher import push_part
from paramo.torch.table.rows import Rows
from paramo.torch.table.sparse_adam import StepCount
from paramo.torch.table.translate import Group, key_array
from paramo.torch.table.twins import Twins
from paramo.torch.tensor import transfer


class _Decision(NamedTuple):
    """Describes how each step pushes one table.

    Attributes:
        rate: the key of the function that gives the factor on the table's rate.
        adjust: applies the options that the servers' rule lacks. The function
            takes the gradient, and the rows if `decays` is true.
        decays: the worker must add weight decay to the gradient.
        counts: the table needs the step count of SparseAdam.
    """

    table: Table
    rate: Any
    adjust: Callable[[Tensor, Any], Tensor] | None
    decays: bool
    counts: bool


class PushPlan:
    """Decides how a table is pushed when the table gets its first gradient.

    The plan decides again if an option of a parameter group changes, unless
    that option is the rate.

    Args:
        tables: maps tables of one connection to their parameter groups. The
            caller makes a new plan if the tables, rules or moments change.
    """

    def __init__(
        self, optimizer: Optimizer, tables: Mapping[Rows, Group]
    ) -> None:
        self._optimizer = optimizer
        self._groups = tables
        self._tables = list(tables)
        self._gradients = [rows.gradient for rows in tables]
        rulers = [x.pusher.ruled_by(optimizer, tables[x]) for x in tables]
        self._watched = list({id(x[1]): x[1] for x in rulers if x}.values())
        # These tables have their own optimizers, which the caller does not see.
        self._followers = {
            i for i, x in enumerate(rulers) if x and x[0] is not optimizer
        }
        self._counting = {
            i for i, x in enumerate(tables) if x.pusher.has_sparse_adam
        }
        self._twins = Twins(optimizer, tables)
        self._options: list[list[Any]] | None = None
        self._decisions: dict[int, _Decision] = {}
        self._rates: dict[Any, Callable[[], float]] = {}
        self._scales = translate.Scales()

    def parts(self) -> list[Any]:
        """Returns the push's parts, after one download of all gradients."""
        self._check_options()
        for rows in self._twins.merge():
            rows.note_push()
        self._separate()
        groups, singles = gradient.collect(self._gradients)
        grouped = [i for _, positions in groups for i in positions]
        factors, counters = self._begin_step([*grouped, *singles])
        if skipped := self._counting - factors.keys():
            counters += self._count_zero_gradients(sorted(skipped))
        hosts = transfer.download_all(
            [x.values for x, _ in groups] + [x[1] for x in singles.values()]
        )
        parts = [
            (None, x.plans, x.lend(host), [factors[i] for i in own])
            for (x, own), host in zip(groups, hosts, strict=False)
        ]
        pairs = zip(singles.items(), hosts[len(groups) :], strict=True)
        own_grads = {i: (keys, host) for (i, (keys, _)), host in pairs}
        return parts + self._single_parts(own_grads, factors) + counters

    def _check_options(self) -> None:
        names = translate.RULE_OPTIONS
        options = [list(map(group.get, names)) for group in self._watched]
        if options != self._options:
            for rows in self._tables:  # a frozen table never gets a push
                rows.write_check.check_step()
            self._options = copy.deepcopy(options)
            self._decisions = {}
            self._rates = {}
            self._scales = translate.Scales()

    def _separate(self) -> None:
        """Takes a table out of its group if the table needs its own part."""
        decisions = self._decisions
        for i, own in enumerate(self._gradients):
            if share := own.handle.share:
                decision = decisions[i] if i in decisions else self._decide(i)
                is_routed = share[0].tables[share[1]] is decision.table
                if decision.adjust or not is_routed:
                    own.handle.gradient()

    def _begin_step(
        self, positions: list[int]
    ) -> tuple[dict[int, float], list[Any]]:
        """Returns the factor on each table's rate, and the parts that count
        the steps of SparseAdam."""
        decisions = self._decisions
        tables = self._tables
        for i in positions:
            if i not in decisions:
                self._decide(i)
            elif i in self._followers:
                self._check_state(tables[i])
            tables[i].note_push()
        rates = {key: rate() for key, rate in self._rates.items()}
        factors = {i: rates[decisions[i].rate] for i in positions}
        counts = {
            i: tables[i].pusher.step_count
            for i in positions
            if decisions[i].counts
        }
        counters = []
        if counts:
            StepCount.refresh(list(counts.values()))
        for i, count in counts.items():
            correction, part = count.advance(decisions[i].table)
            factors[i] *= correction
            counters.append(part)
        return factors, counters

    def _count_zero_gradients(self, positions: list[int]) -> list[Any]:
        """SparseAdam also counts a step in which a gradient is zero but not
        None, as after `zero_grad(set_to_none=False)`."""
        parts = []
        for i in positions:
            held = self._gradients[i].handle.gradient()
            if held is not None and not held.is_sent:
                rows = self._tables[i]
                parts.append(rows.pusher.step_count.advance(rows.source())[1])
        return parts

    def _single_parts(
        self, grads: Mapping[int, Sparse], factors: Mapping[int, float]
    ) -> list[Any]:
        decisions = self._decisions
        tables = self._tables
        weights = _pull(
            {tables[i]: x[0] for i, x in grads.items() if decisions[i].decays}
        )
        parts = []
        for i, (keys, grad) in grads.items():
            rows = tables[i]
            decision = decisions[i]
            if decision.adjust:
                grad = decision.adjust(grad, weights.get(rows))
            planned = rows.gradient.handle.planned
            parts.append(
                push_part(decision.table, keys, grad, planned, factors[i])
            )
        return parts

    def _decide(self, position: int) -> _Decision:
        rows = self._tables[position]
        table = rows.source()
        pusher = rows.pusher
        group = self._groups[rows]
        ruler = pusher.ruled_by(self._optimizer, group)
        rule = pusher.rule
        adjust = None
        decays = pusher.decays(table, self._optimizer, group)
        key: Any
        if rule and ruler:
            self._check_state(rows)
            self._scales.of(rule, *ruler)  # raises if the rule has changed
            group = ruler[1]
            rate = rule.params()["lr"]
            key = id(group), rate
            self._rates[key] = lambda: float(group["lr"]) / rate
            if (stored := decay.stored(table)) and decays:
                _warn_of_partial_decay(rows, stored)
            if decays or group.get("maximize"):
                adjust = functools.partial(
                    translate.effective_gradient,
                    rule=rule,
                    group=group,
                    stored_decay=stored,
                )
        else:
            key = id(group), pusher.first_lr, "own"
            own_scale = functools.partial(pusher.own_scale, rows.name, group)
            self._rates.setdefault(key, own_scale)
        decision = _Decision(table, key, adjust, decays, pusher.has_sparse_adam)
        self._decisions[position] = decision
        return decision

    def _check_state(self, rows: Rows) -> None:
        ruler = rows.pusher.ruled_by(self._optimizer, self._groups[rows])
        assert ruler and rows.pusher.rule
        state = ruler[0].state.setdefault(rows.gradient.handle, {})
        rows.checks.check_step(state, rows.pusher.rule, ruler[1])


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
