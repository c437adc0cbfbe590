"""Saves and loads the state of a `DistributedOptimizer`."""

from __future__ import annotations

import contextlib
from collections import defaultdict
from itertools import chain
from typing import Any

import torch

from paramo.errors import InvalidArgument
from paramo.torch import callers
from paramo.torch.messages import RESET_MOMENTS, invalid, warn
from paramo.torch.step.pipeline import Pipeline
from paramo.torch.table.checkpoints import moments as table_moments
from paramo.torch.table.checkpoints import templates
from paramo.torch.table.rows import by_handle
from paramo.torch.table.rules import translate
from paramo.torch.team import team_of

_IS_EMPTY = "optimizer.state is empty, because the servers have the moments"
_USE_STATE_DICT = f"read them with state_dict(); {RESET_MOMENTS}"


class _Absent(defaultdict[Any, Any]):
    """An empty dict that refuses changes, which would not reach the moments."""

    def __init__(self, optimizer: torch.optim.Optimizer) -> None:
        super().__init__()
        self._optimizer = optimizer

    def _has_moments(self) -> bool:
        return any(
            translate.rule_of(self._optimizer, group).name != "sgd"
            for group in self._optimizer.param_groups
        )

    def _refuse(self, *_: Any, **__: Any) -> Any:
        if self._has_moments():
            raise invalid(_IS_EMPTY, _USE_STATE_DICT)

    __setitem__ = __delitem__ = clear = pop = setdefault = update = _refuse

    def __reduce__(self) -> Any:
        return defaultdict, (dict,)


class AbsentState(_Absent):
    """`optimizer.state`. Listing it only warns, because Lightning does that.

    It is true, because `torch.distributed.checkpoint` would otherwise take a
    step to create the moments.
    """

    def __bool__(self) -> bool:
        return True

    def __missing__(self, key: Any) -> dict[str, Any]:
        return _Absent(self._optimizer)

    def __iter__(self) -> Any:
        if self._has_moments():
            warn(f"{_IS_EMPTY}; {_USE_STATE_DICT}")
        return iter(())

    def keys(self) -> Any:
        return list(self)

    items = values = keys


def save(pipeline: Pipeline) -> dict[str, Any]:
    """Returns PyTorch's format, with further keys where that has no place."""
    dense = pipeline.dense
    tables = pipeline.tables
    pipeline.steps.drain()
    tables.bind()
    # torch.distributed.checkpoint drops those keys.
    plain = callers.in_distributed_checkpoint()
    saved: dict[str, Any] = {"state": {}, "param_groups": []}
    moments = dense.moments() if dense else {}
    first = 0
    table_numbers = []
    for group in pipeline.optimizer.param_groups:
        listed = group["params"] if plain else tables.given(group)
        for index, parameter in enumerate(listed, first):
            if rows := by_handle.get(id(parameter)):
                table_numbers.append(index)
                state = (
                    table_moments.save_in_fixed_keys(rows)
                    if plain
                    else table_moments.save(rows)
                )
            elif parameter in moments:
                state = moments[parameter]
            else:
                state = pipeline.optimizer.state.get(parameter, {})
                if plain:
                    state = dict(state)
                    templates.mark_optional(state.values())
            if state or plain:
                saved["state"][index] = state
        saved["param_groups"].append(
            {**group, "params": list(range(first, first + len(listed)))}
        )
        first += len(listed)
    if not plain:
        templates.mark_optimizer(saved, table_numbers)
    if tables.adopted and not plain:
        saved["tables"] = {
            rows.name: table_moments.save(rows) for rows in tables.adopted
        }
    if compressed := dense.compressed() if dense else {}:
        saved["residuals"] = {
            "rank": team_of(pipeline.cluster).rank,
            "values": {
                index: remote.residual() for index, remote in compressed.items()
            },
        }
    if plain and compressed:
        warn(
            "get_state_dict omits the residuals of compress=; save "
            "optimizer.state_dict()"
        )
    return saved


def states_by_key(state_dict: dict[str, Any]) -> dict[Any, dict[str, Any]]:
    """`torch.distributed.checkpoint` can turn the key 0 into "0"."""
    states = {key: dict(x) for key, x in state_dict["state"].items()}
    for group in state_dict["param_groups"]:
        for key in group["params"]:
            if isinstance(key, int) and str(key) in states:
                states[key] = states.get(key, {}) | states.pop(str(key))
    return states


def saved_keys(state_dict: Any, *layouts: Any) -> dict[torch.Tensor, Any]:
    """Returns each parameter's key, for the first list of groups that fits."""
    saved = [group["params"] for group in state_dict["param_groups"]]
    for groups in layouts:
        own = [group["params"] for group in groups]
        if list(map(len, own)) == list(map(len, saved)):
            return dict(zip(chain(*own), chain(*saved), strict=True))
    raise invalid(
        "the saved parameter groups have other sizes",
        "build the optimizer as it was when it was saved",
    )


def check_dense(optimizer: Any, state_dict: Any, keys: Any = None) -> None:
    """Refuses dense moments that do not fit, if the optimizer has a rule. As
    the last pre-hook of a load, it sees the changes of the program's hooks."""
    groups = optimizer.param_groups
    keys = saved_keys(state_dict, groups) if keys is None else keys
    for group in groups:
        rule = ""
        with contextlib.suppress(InvalidArgument):
            rule = translate.rule_of(optimizer, group).name
        for p in (p for p in group["params"] if id(p) not in by_handle):
            if rule and (own := state_dict["state"].get(keys[p])):
                shapes = translate.state_shapes(rule, p.shape)
                table_moments.check_shapes(f"parameter {keys[p]}", own, shapes)


def load(pipeline: Pipeline, state_dict: Any, takes_moments: bool) -> None:
    """Accepts both forms of `save`, and the wrapped optimizer's own."""
    dense = pipeline.dense
    tables = pipeline.tables
    groups = pipeline.optimizer.param_groups
    states = states_by_key(state_dict)
    given = [{"params": tables.given(group)} for group in groups]
    keys = saved_keys(state_dict, groups, given)
    check_dense(pipeline.optimizer, {"state": states}, keys)
    others = state_dict.get("tables", {})
    names = [rows.name for rows in tables.adopted]
    if len(names) == len(others) and others.keys().isdisjoint(names):
        names = list(others)  # the run was saved under another name
    if unused := others.keys() - names:
        raise invalid(
            f"the saved moments of {', '.join(sorted(unused))} match no table",
            'give the tables their saved names, or remove them from "tables" '
            "in the state",
        )
    left = {parameter: states.get(key, {}) for parameter, key in keys.items()}
    loaded = {x: left.pop(p) for p in keys if (x := by_handle.get(id(p)))}
    adopted = zip(tables.adopted, names, strict=True)
    loaded |= {rows: others[name] for rows, name in adopted if name in others}
    for rows, state in loaded.items():
        table_moments.check(rows, state)
    for group, options in zip(groups, state_dict["param_groups"], strict=True):
        group.update(options, params=group["params"])
    if not takes_moments:
        return
    for rows, state in loaded.items():
        table_moments.load(rows, state)
    if held := [p for p in left if dense and p in dense.remotes]:
        dense.upload_moments([(dense.remotes[p], left.pop(p)) for p in held])
    pipeline.optimizer.state.update(left)
    # If all workers load one checkpoint, its residuals must count once.
    residuals = state_dict.get("residuals", {"rank": None, "values": {}})
    own = team_of(pipeline.cluster).rank in (None, residuals["rank"] or 0)
    for index, remote in dense.compressed().items() if dense else ():
        remote.set_residual(residuals["values"].get(index) if own else None)
