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
from paramo.torch.table.gradients import gradient
from paramo.torch.table.gradients.accumulate import Sparse
from paramo.torch.table.gradients.group_gradient import GroupGradient
from paramo.torch.table.gradients.twins import Twins
from paramo.torch.table.rows import Rows
from paramo.torch.table.rules import decay, translate
from paramo.torch.table.rules.sparse_adam import StepCount
from paramo.torch.table.rules.translate import Group, array, key_array
from paramo.torch.tensor.download import Download


class OptionWatch:
    """Notices a change of any option of some parameter groups but the rate."""

    def __init__(self, groups: list[Group]) -> None:
        self._groups = groups
        self._accepted: list[list[Any]] | None = None

    def have_changed(self) -> bool:
        return self._read() != self._accepted

    def accept(self) -> None:
        self._accepted = copy.deepcopy(self._read())

    def _read(self) -> list[list[Any]]:
        names = translate.RULE_OPTIONS
        return [list(map(group.get, names)) for group in self._groups]


class RowGradients(NamedTuple):
    """Holds the tables' arguments of the native `StepPlan.add_gradients`.

    Attributes:
        are_finite: a device has checked them, or there are none.
    """

    groups: list[Any]
    rates: list[float]
    parts: list[Any]
    are_finite: bool


class _Decision(NamedTuple):
    """Describes how each step pushes one table.

    Attributes:
        rate: the index of the factor on the table's rate.
        adjust: applies the options that the servers' rule lacks. The function
            takes the gradient, and the rows if `decays` is true.
        decays: the worker must add weight decay to the gradient.
    """

    table: Table
    rate: int
    adjust: Callable[[Tensor, Any], Tensor] | None
    decays: bool


class PushPlan:
    """Decides how a table is pushed when the table gets its first gradient.

    The plan decides again if an option of a parameter group changes, unless
    that option is the rate.

    Args:
        tables: maps tables of one connection to their parameter groups. The
            caller makes a new plan if the tables, rules or moments change.

    Attributes:
        rates_of: the argument of the native `StepPlan`. A change replaces it.
    """

    def __init__(
        self, optimizer: Optimizer, tables: Mapping[Rows, Group]
    ) -> None:
        self._optimizer = optimizer
        self._groups = tables
        self._tables = list(tables)
        self._gradients = [rows.gradient for rows in tables]
        rulers = [x.pusher.ruled_by(optimizer, tables[x]) for x in tables]
        watched = {id(x[1]): x[1] for x in rulers if x}
        self._options = OptionWatch(list(watched.values()))
        # These tables have their own optimizers, which the caller does not see.
        self._followers = {
            i for i, x in enumerate(rulers) if x and x[0] is not optimizer
        }
        self._counting = {
            i for i, x in enumerate(tables) if x.pusher.has_sparse_adam
        }
        self.twins = Twins(optimizer, tables)
        for rows in tables:
            rows.may_have_twin = rows in self.twins.members
        self._download: Download | None = None
        self._forget_decisions()

    def start_download(self) -> None:
        """Lets the step's first wait for a device also cover `collect`."""
        self.twins.merge()
        self._download = Download(gradient.flat(self._gradients), checks=True)

    def forget_download(self) -> None:
        self._download = None

    def collect(self) -> RowGradients:
        """Downloads all gradients in one copy."""
        if self._options.have_changed():
            for rows in self._tables:  # a frozen table never gets a push
                rows.write_check.check_step()
            self._options.accept()
            self._forget_decisions()
        for rows in self.twins.merge():
            rows.note_push()
        groups, singles = gradient.collect(self._gradients)
        if self._separate(groups):
            groups, singles = gradient.collect(self._gradients)
        positions = [i for _, own in groups for i in own] + list(singles)
        rates, counters = self._begin_step(positions)
        if self._counting:
            skipped = self._counting.difference(positions)
            counters += self._count_zero_gradients(sorted(skipped))
        hosts, are_finite = self._on_host(
            [x.values for x, _ in groups] + [x[1] for x in singles.values()]
        )
        pairs = zip(groups, hosts, strict=False)
        planned = [(x.plans, x.lend(host)) for (x, _), host in pairs]
        result = RowGradients(planned, rates, [], are_finite and not singles)
        if singles:
            own = zip(singles.items(), hosts[len(groups) :], strict=True)
            self._add_singles({i: (x[0], y) for (i, x), y in own}, result)
        result.parts.extend(counters)
        return result

    def _forget_decisions(self) -> None:
        self._decisions: dict[int, _Decision] = {}
        self.rates_of: dict[int, int] = {}
        self._rates: list[Callable[[], float]] = []
        self._rate_indices: dict[Any, int] = {}
        self._scales = translate.Scales()

    def _on_host(self, tensors: list[Tensor]) -> tuple[list[Tensor], bool]:
        """Also returns whether a device has found all values finite."""
        if not [x for x in tensors if not x.is_cpu]:
            return tensors, not tensors
        download = self._download
        if not (download and download.is_of(tensors)):
            download = Download(tensors, checks=True)
        return download.wait(), download.are_finite()

    def _separate(self, groups: list[tuple[GroupGradient, list[int]]]) -> bool:
        """Takes each table that needs its own part out of its group. Returns
        whether there was one."""
        decisions = self._decisions
        apart = []
        for group, positions in groups:
            for table, i in zip(group.tables, positions, strict=True):
                decision = decisions[i] if i in decisions else self._decide(i)
                if decision.adjust or table is not decision.table:
                    apart.append(self._gradients[i].handle.held)
        for held in filter(None, apart):
            held.leave_group()
        return bool(apart)

    def _begin_step(
        self, positions: list[int]
    ) -> tuple[list[float], list[Any]]:
        """Returns the factors on the tables' rates, and the parts that count
        the steps of SparseAdam."""
        decisions = self._decisions
        tables = self._tables
        for i in positions:
            if i not in decisions:
                self._decide(i)
            elif i in self._followers:
                self._check_state(tables[i])
            tables[i].note_push()
        rates = [rate() for rate in self._rates]
        counters = []
        if self._counting:
            own = [i for i in positions if i in self._counting]
            counts = [tables[i].pusher.step_count for i in own]
            StepCount.refresh(counts)
            for i, count in zip(own, counts, strict=True):
                correction, part = count.advance(decisions[i].table)
                rates[decisions[i].rate] *= correction
                counters.append(part)
        return rates, counters

    def _count_zero_gradients(self, positions: list[int]) -> list[Any]:
        """SparseAdam also counts a step in which a gradient is zero but not
        None, as after `zero_grad(set_to_none=False)`."""
        parts = []
        for i in positions:
            held = self._gradients[i].handle.held
            if held is not None and not held.is_sent:
                rows = self._tables[i]
                parts.append(rows.pusher.step_count.advance(rows.source())[1])
        return parts

    def _add_singles(
        self, grads: Mapping[int, Sparse], result: RowGradients
    ) -> None:
        """Adds the tables that are in no group."""
        decisions = self._decisions
        tables = self._tables
        weights = _pull(
            {tables[i]: x[0] for i, x in grads.items() if decisions[i].decays}
        )
        for i, (keys, grad) in grads.items():
            rows = tables[i]
            table, rate, adjust, _ = decisions[i]
            values = array(adjust(grad, weights.get(rows)) if adjust else grad)
            part = table._push_part(key_array(keys), values, result.rates[rate])
            result.parts.append(part)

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
        factor: Callable[[], float]
        if rule and ruler:
            self._check_state(rows)
            self._scales.of(rule, *ruler)  # raises if the rule has changed
            group = ruler[1]
            rate = rule.params()["lr"]
            key = id(group), rate
            factor = functools.partial(_rate_over, group, rate)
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
            factor = functools.partial(pusher.own_scale, rows.name, group)
        if position in self._counting:  # its correction changes the factor
            key = position
        index = self._rate_indices.setdefault(key, len(self._rates))
        if index == len(self._rates):
            self._rates.append(factor)
        self.rates_of = self.rates_of | {rows.number: index}
        decision = _Decision(table, index, adjust, decays)
        self._decisions[position] = decision
        return decision

    def _check_state(self, rows: Rows) -> None:
        ruler = rows.pusher.ruled_by(self._optimizer, self._groups[rows])
        assert ruler and rows.pusher.rule
        state = ruler[0].state.setdefault(rows.gradient.handle, {})
        rows.checks.check_step(state, rows.pusher.rule, ruler[1])


def _rate_over(group: Group, rate: float) -> float:
    return float(group["lr"]) / rate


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
